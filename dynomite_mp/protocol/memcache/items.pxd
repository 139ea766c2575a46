# items.py is compiled without C types.
