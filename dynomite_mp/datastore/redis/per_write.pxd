# The face of per_write.pyx: nothing is cimported from it.
