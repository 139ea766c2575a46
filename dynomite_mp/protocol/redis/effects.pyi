def conflict(request: bytes) -> int:
    """Class of a write, its options considered: a place in commands.CONFLICTS."""

def conflict_of_effect(request: bytes) -> int:
    """Return the class of an effect, which is never lead."""

def effect(request: bytes, reply: bytes) -> bytes:
    """The requests that the other replicas are sent, joined; empty when nothing has changed."""
