# The types with which items.py is compiled.
cimport cython

cpdef bint needs_base64(bytes key) except -1


@cython.locals(word=bytes, code=bytes)
cpdef item_in(bytes reply, now_s)
