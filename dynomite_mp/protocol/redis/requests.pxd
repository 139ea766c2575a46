# requests.py is compiled without C types.
