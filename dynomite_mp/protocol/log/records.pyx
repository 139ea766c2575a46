"""The records that are made for every request, and a compiled constructor for the named tuples of every entry."""

cdef extern from *:
    """
    static PyObject *fields_name;

    static PyObject *new_named_tuple(PyObject *kind, PyObject *const *args, size_t flags, PyObject *names) {
        Py_ssize_t count = PyVectorcall_NARGS(flags);
        PyObject *made, *fields = PyDict_GetItem(((PyTypeObject *)kind)->tp_dict, fields_name);
        if (names != NULL || count != PyTuple_GET_SIZE(fields)) {
            PyObject *general = PyObject_GetAttrString(kind, "__new__");
            PyObject *bound = general == NULL ? NULL : PyMethod_New(general, kind);
            made = bound == NULL ? NULL : PyObject_Vectorcall(bound, args, flags, names);
            Py_XDECREF(general);
            Py_XDECREF(bound);
            return made;
        }
        made = PyType_GenericAlloc((PyTypeObject *)kind, count);
        #if PY_VERSION_HEX >= 0x030E0000
        if (made != NULL) ((PyTupleObject *)made)->ob_hash = -1;
        #endif
        for (Py_ssize_t at = 0; made != NULL && at < count; at++)
            PyTuple_SET_ITEM(made, at, Py_NewRef(args[at]));
        return made;
    }

    static void set_constructor(PyObject *kind, PyObject *name) {
        fields_name = Py_NewRef(name);
        ((PyTypeObject *)kind)->tp_vectorcall = new_named_tuple;
    }
    """
    void set_constructor(object kind, object name)


def compile_constructors(*kinds):
    """Speed up the constructors of these named tuples. A named tuple's constructor is interpreted. From now on, a call
    with all fields by position skips it."""
    for kind in kinds:
        if not (issubclass(kind, tuple) and type(vars(kind).get("_fields")) is tuple):
            raise TypeError(f"{kind} is no named tuple")
        set_constructor(kind, "_fields")


cdef class Request:
    """A request to a leader. The stub explains its fields."""

    def __init__(self, number, int kind, int level, protocol, payload, since, timestamp):
        self.number, self.kind, self.level, self.protocol = number, kind, level, protocol
        self.payload, self.since, self.timestamp = payload, since, timestamp

    cdef tuple fields(self):
        return self.number, self.kind, self.level, self.protocol, self.payload, self.since, self.timestamp

    def __repr__(self):
        return f"Request{self.fields()}"


cdef class Asked:
    """A request, with the node that has sent it and its origin."""

    def __init__(self, sender, origin, Request request not None):
        self.sender, self.origin, self.request = sender, origin, request
