# cas_ids.py is compiled without C types.
