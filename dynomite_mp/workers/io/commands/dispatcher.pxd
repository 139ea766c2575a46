# dispatcher.py is compiled without C types.
