# Only Python code uses the parser; see write_parser.pyx.
