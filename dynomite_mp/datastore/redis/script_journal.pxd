# With this file, script_journal.py is compiled, because every transaction calls link_to.
