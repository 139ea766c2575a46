# busy_store.py is compiled without C types.
