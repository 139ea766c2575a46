# Only Python code uses this module; see executor.pyx.
