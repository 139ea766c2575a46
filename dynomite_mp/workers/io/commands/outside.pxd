# outside.py is compiled without C types.
