# auth.py is compiled without C types.
