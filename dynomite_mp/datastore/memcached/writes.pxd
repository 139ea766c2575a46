# The types with which writes.py is compiled.
cimport cython

cdef object absolute_request, words_in


@cython.locals(name=bytes)
cpdef list keys_in(list words)


@cython.locals(line=bytes)
cpdef list flags_in(list words)
cpdef stored_item(list words)
