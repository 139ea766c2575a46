# Only Python code uses this module; see key_conflicts.pyx.
