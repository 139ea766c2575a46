"""Scans a large hash, set and sorted set page by page, each page at another node."""

import itertools

ELEMENTS = {b"%d" % number + b"x" for number in range(3000)}
SCANS = {"HSCAN": ("HSET", 2), "SSCAN": ("SADD", 1), "ZSCAN": ("ZADD", 2)}
"""The command that fills the key, and how many words of a page belong to one element."""


def fill(client, command):
    """Create the key, which is named like the command."""
    write, width = SCANS[command]
    rows = ((1, one) if write == "ZADD" else (one, 1)[:width] for one in ELEMENTS)
    assert client.call(write, command, *itertools.chain.from_iterable(rows)) == len(ELEMENTS)


def scanned(callers, command, cursor=b"0"):
    """Return all elements from the cursor on. The functions in `callers` take turns at sending the command."""
    found = []
    for call in itertools.islice(itertools.cycle(callers), 500):
        reply = call(command, command, cursor, "COUNT", 200)
        assert isinstance(reply, list), reply
        cursor, page = reply
        found += page[:: SCANS[command][1]]
        if cursor == b"0":
            return found
    raise AssertionError(f"{command} does not end")
