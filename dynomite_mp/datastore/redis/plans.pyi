"""Only executor.pyx uses this module."""
