# effects.py is compiled without C types.
