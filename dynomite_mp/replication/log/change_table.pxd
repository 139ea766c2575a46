# The types with which change_table.py is compiled. While a log overflows, every entry passes through it.
cdef bint _is_merged(operation) except -1
