# command_lines.py is compiled without C types.
