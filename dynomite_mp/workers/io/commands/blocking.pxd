# blocking.py is compiled without C types.
