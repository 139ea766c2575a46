# context.py is compiled without C types.
