# watches.py is compiled without C types.
