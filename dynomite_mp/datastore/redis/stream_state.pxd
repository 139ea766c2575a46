# stream_state.py is compiled without C types.
