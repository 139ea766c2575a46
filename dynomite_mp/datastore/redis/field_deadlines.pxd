# field_deadlines.py is compiled without C types.
