# replies.py is compiled without C types.
