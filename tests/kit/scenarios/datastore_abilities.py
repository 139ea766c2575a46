"""Checks what a node does with a datastore that may be missing a feature."""

from tests.kit.cluster import many


def databases_of(node):
    """Return whether databases from 1 up are "served" or "refused". Fail if using one changes database 0."""
    with node.connect(30) as first, node.connect(30) as second:
        assert first.call("SET", "kept", "zero") == b"OK"
        selected = second.call("SELECT", 1)
        if selected == b"OK":
            assert many(second, [("SET", "kept", "one"), ("GET", "kept"), ("FLUSHDB",)]) == [b"OK", b"one", b"OK"]
        else:
            refused = [("SELECT", 1), ("MOVE", "kept", 1), ("COPY", "kept", "copy", "DB", 1)]
            replies = [*many(second, refused), many(second, [("MULTI",), ("SELECT", 1), ("EXEC",)])[-1][0]]
            assert all("ignores SELECT" in str(reply) for reply in replies), replies
            assert isinstance(second.call("SWAPDB", 0, 1), Exception) and second.call("SELECT", 0) == b"OK"
        assert first.call("GET", "kept") == b"zero" and first.call("EXISTS", "copy") == 0
        return "served" if selected == b"OK" else "refused"
