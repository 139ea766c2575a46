# Only Python code uses this module; see folding.pyx.
