"""What compat.replication_mode has decided for this io worker. All parts of fan-out's data path read it."""


cdef class State:
    pass
