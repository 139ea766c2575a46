# writes.py is compiled without C types.
