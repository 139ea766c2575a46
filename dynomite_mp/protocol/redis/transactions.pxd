# transactions.py is compiled without C types.
