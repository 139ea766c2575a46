"""The merge rules: what a write of the other side of a partition does to a key that the leader's side wrote too.

RULES states them, and the manual's table is generated from it. MEANINGS says which commands each is for.
key_conflicts.pyx carries them out.
"""

from typing import Final, NamedTuple

from dynomite_mp.protocol.log.entries import COMMAND, DEADLINE, KIND, MODIFY, Write

FLOAT_STEP_AT: Final = {"incrbyfloat": 2, "hincrbyfloat": 3, "zincrby": 2}
"""The commands that may add a fraction, each with the place of that argument."""


class Meaning(NamedTuple):
    family: str
    """Writes of one family can be merged with each other."""
    action: str
    step: int = 0
    """The arguments from the third on are groups of so many."""
    field_at: int = 0
    """The place of the field or member in its group."""


OTHER: Final = Meaning("other", "none")
HASH_ASSIGNS: Final = Meaning("hash", "assign", 2), Meaning("hash", "assign", 1)
MEANINGS: Final = {
    **dict.fromkeys((b"incr", b"incrby", b"decr", b"decrby", b"incrbyfloat"), Meaning("counter", "commute")),
    b"pfadd": Meaning("hyperloglog", "commute"),
    **dict.fromkeys((b"hset", b"hmset"), Meaning("hash", "assign", 2)),
    b"hdel": Meaning("hash", "assign", 1),
    **dict.fromkeys((b"hincrby", b"hincrbyfloat"), Meaning("hash", "add", 2)),
    **dict.fromkeys((b"sadd", b"srem"), Meaning("set", "assign", 1)),
    b"zadd": Meaning("zset", "assign", 2, 1),
    b"geoadd": Meaning("zset", "assign", 3, 2),
    b"zrem": Meaning("zset", "assign", 1),
    b"zincrby": Meaning("zset", "add", 2, 1),
    **dict.fromkeys((b"lpush", b"rpush", b"lpushx", b"rpushx"), Meaning("list", "push")),
    **dict.fromkeys((b"lpop", b"rpop", b"lrem"), Meaning("list", "pop")),
    **dict.fromkeys((b"pexpireat", b"expireat", b"persist"), Meaning("expiry", "expire")),
    b"xadd": Meaning("stream", "append"),
    **dict.fromkeys(
        (b"xack", b"xclaim", b"xdel", b"xgroup", b"xreadgroup", b"xsetid", b"xtrim"), Meaning("stream", "repeat")
    ),
    **dict.fromkeys((b"xackdel", b"xcfgset", b"xdelex", b"xidmprecord", b"xnack"), Meaning("stream", "repeat")),
    **dict.fromkeys((b"linsert", b"lset", b"ltrim"), Meaning("list", "other")),
    **dict.fromkeys((b"zremrangebylex", b"zremrangebyrank", b"zremrangebyscore"), Meaning("zset", "other")),
    **dict.fromkeys((b"hexpireat", b"hpexpireat", b"hpersist"), Meaning("hash", "other")),
}
TRIMS: Final = frozenset({b"ltrim", b"zremrangebylex", b"zremrangebyrank", b"zremrangebyscore"})
WRITTEN_KEYS: Final = {
    **dict.fromkeys((b"copy", b"sort", b"georadius", b"georadiusbymember"), slice(1, None)),
    **dict.fromkeys(
        (b"bitop", b"pfmerge", b"sdiffstore", b"sinterstore", b"sunionstore", b"zdiffstore", b"zinterstore",
         b"zunionstore", b"zrangestore", b"geosearchstore"), slice(1),
    ),
}  # fmt: skip
"""The commands that only read some of their keys, each with the keys that it writes."""
RULES: Final = {
    "overwrite": "The latest wins. Later writes of other kinds are applied on top of it, and earlier ones are dropped.",
    "create": "The earliest creates the value. The others have no effect, so increments on both sides survive.",
    "commute": "All are applied.",
    "assign": "The latest write of each field or member wins.",
    "add": "All are added. One that is earlier than the field's latest assignment is dropped.",
    "push": "All elements are kept, in the same order everywhere.",
    "pop": "The element is removed by its value. If both sides have popped it, nothing else is removed.",
    "expire": "The latest change wins. A renewal that arrives after the key has expired brings the whole key back.",
    "append": "All entries are kept. An entry of the other side may get a new id.",
    "repeat": "It affects only entries that its own side had. A consumer group may get an entry again.",
    "other": "The whole value of the side with the latest write wins. The other side's additions may be kept too.",
    "none": "The whole value of the side with the latest write wins.",
}
"""By action. `overwrite` and `create` are kinds of write, and `none` is for all other commands and for two types."""


def name_of(write: Write) -> bytes:
    return write[COMMAND][:64].split(b"\r\n")[2].lower() if write[COMMAND] else b""


def accumulates(write: Write) -> str:
    """See Datastore.accumulates."""
    meaning = MEANINGS.get(name_of(write), OTHER) if write[KIND] == MODIFY and write[DEADLINE] <= 0 else OTHER
    return meaning.family if meaning.action in ("commute", "add", "push") else ""


def needs_history(write: Write, is_earlier: bool) -> bool:
    """See Datastore.needs_history."""
    name = name_of(write)
    action = MEANINGS.get(name, OTHER).action if write[KIND] == MODIFY and name != b"set" else "assign"
    return is_earlier if action in ("assign", "add", "expire") else action not in ("commute", "push")
