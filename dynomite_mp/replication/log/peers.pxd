# peers.py is compiled without C types.
