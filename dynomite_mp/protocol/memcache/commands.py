"""memcached's rows of the command table, and the form that its requests have between nodes.

Between the client's node and the datastore, a request is a RESP array like all other traffic between nodes. So logs,
ring buffers and replication need no second parser, and a key is stored unencoded even if it is binary:

    set k 0 60 2 noreply / hi  -->  mc:set, k, "set k 0 60 2", "hi"  the datastore gets the last two, line ends and all
    gat 60 a b                 -->  mc:gat, a, b, 60                 it gets a line made of these

Replies keep memcached's format, and errors of nodes keep their own. The client's node translates those errors
(replies.pyx). The columns are those of protocol.redis.commands, and the ids follow the ids of its rows. A dot in a name
marks a variant of a command.
"""

from enum import IntEnum
from typing import Final

from dynomite_mp.protocol.redis.commands import Command

_READ: Final = "read", "normal", "none", "none"
_OVERWRITE: Final = "write", "normal", "overwrite", "effect:expire_at"
_REMOVAL: Final = "write", "normal", "overwrite", "as_is"
_LED: Final = "write", "normal", "lead", "effect:expire_at"
_BY_VALUE: Final = "write", "normal", "lead", "effect:keys"
_OWN_RACK: Final = "read", "rack_owner", "none", "none"
_DISPATCHER: Final = "none", "answered", "none", "none"
_ROWS: Final = (
    # names, arity, keys, (access, routing, conflict, replicate)
    ("get", -2, "1:-1:1", _READ),
    ("gets", -2, "1:-1:1", ("write", "normal", "lead", "none")),  # only the leader's cas ids are valid
    ("gat gats", -3, "1:-2:1", _LED),
    ("set ms", 4, "1:1:1", _OVERWRITE),
    ("add replace cas ms.led", 4, "1:1:1", _LED),
    ("append prepend ms.more", 4, "1:1:1", _BY_VALUE),
    ("incr decr ma", 3, "1:1:1", _BY_VALUE),
    ("touch mg.led md.led", 3, "1:1:1", _LED),
    ("delete", 2, "1:1:1", _REMOVAL),
    ("md", 3, "1:1:1", _REMOVAL),
    ("mg", 3, "1:1:1", _READ),
    ("me", 3, "1:1:1", _OWN_RACK),
    ("stats flush_all quit gat.long", -1, "none", _DISPATCHER),
    # Internal: a reply that is already known, a request whose key is added to its reply here, a line for the local
    # datastore, writing and reading a whole item, and the resync of a key
    ("say echoing", -2, "none", _DISPATCHER),
    ("local", 2, "none", ("none", "local_node", "none", "none")),
    ("put", 4, "1:1:1", _REMOVAL),
    ("peek publish.here", -2, "1:1:1", _OWN_RACK),
    ("publish", 2, "1:1:1", _READ),
)

COMMANDS: Final = tuple(
    Command(
        f"mc:{name}", arity, keys, access, routing, *(("keys", "array") if "-" in keys else ("none", "none")), conflict,
        replicate, "handler" if routing == "answered" else "none", "never", "same", "memcache",
    )
    for names, arity, keys, (access, routing, conflict, replicate) in _ROWS
    for name in names.split()
)  # fmt: skip
WITH_IDS: Final = frozenset(
    f"mc:{name}" for name in ("gets", "gats", "cas", "ms.led", "ms.more", "ma", "mg.led", "md.led")
)
"""The commands whose requests or replies may have cas ids (cas_ids.py)."""


class Manner(IntEnum):
    """How a reply is formatted for the client. The order matches the enum in replies.pxd."""

    STORING = 0
    DELETING = 1
    META = 2
    VALUES = 3
    NO_OP = 4
    SILENT = 5
    QUIET_MISS = 6
    QUIET_SUCCESS = 7
    BINARY = 8
    BINARY_TOO_LARGE = 9


def word_of(row: Command) -> str:
    """Return the command's name as users know it."""
    return row.name.removeprefix("mc:").partition(".")[0]
