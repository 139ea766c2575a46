"""Numbers that the parts of the request path use; none is for Python."""
