# undelivered.py is compiled without C types.
