# sessions.py is compiled without C types.
