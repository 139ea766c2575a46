# Declarations of budgets.pyx: enforces the memory budget of the process.
cimport cython
from dynomite_mp.workers.io.path.owners cimport Owners
from dynomite_mp.workers.io.path.write_order cimport WriteOrder
from dynomite_mp.workers.links.hooks cimport DataPath


@cython.final
cdef class Budgets:
    cdef DataPath path
    cdef WriteOrder order
    cdef Owners owners
