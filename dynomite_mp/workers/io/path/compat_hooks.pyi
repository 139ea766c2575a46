class CompatHooks:
    """All that the request path asks of compat/."""
