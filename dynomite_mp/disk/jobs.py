"""What the workbench is sent for a command: which keys it has to be lent, and what stands around the command.

Invariants: it never blocks, and never looks at a key that was not named here.
"""

import itertools
import re
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from dynomite_mp.disk import layout
from dynomite_mp.disk.loans import Job, Name, Versions
from dynomite_mp.disk.workbench import Line
from dynomite_mp.proto.redis.blocking import FORMS
from dynomite_mp.proto.redis.commands import CONTAINERS, Command
from dynomite_mp.proto.redis.framer import frame_keys
from dynomite_mp.proto.redis.plain_values import plain_value
from dynomite_mp.proto.redis.replies import NULLS, array_of, elements_of, encode_reply, is_error, text_of
from dynomite_mp.proto.redis.requests import integer_of, request

SCRIPTS: Final = frozenset({"eval", "evalsha", "eval_ro", "evalsha_ro", "fcall", "fcall_ro"})
OF_CONSUMERS: Final = frozenset({"xclaim", "xautoclaim", "xreadgroup"})
NOT_FOR_SCRIPTS: Final = "-select -move -swapdb -flushdb -flushall -keys -scan -randomkey -dbsize -migrate"
SCRIPT_USER: Final = request("ACL", "SETUSER", "script", "on", "nopass", "&*", "+@all", *NOT_FOR_SCRIPTS.split())
AS_SCRIPT, AS_STORE = request("AUTH", "script", "-"), request("AUTH", "default", "-")
MULTI, EXEC = request("MULTI"), request("EXEC")
SPECIAL: Final = re.compile(rb"[*?\[\\]")
BLANK: Final = re.compile(rb"[\s\0]")
ANY_BLANK: Final = b"[^\x01-\x08\x0e-\x1f!-\x7f\x80-\xff]"  # no pattern of a user may hold one
DENIED: Final = re.compile(
    rb"(ACL failure in script: (No permissions to access|User script has no permissions to run)|The user executing the"
    rb" script can't (access at least|run this))[^\r\n]*?(?= script: |\r\n)"
)
UNDECLARED: Final = (
    b"on disk a script has only the keys that it declares, and no command for a whole database;"
    b" datastore_engine: valkey has no such limit"
)


class Order(NamedTuple):
    job: Job
    finish: Callable[[bytes], bytes] | None = None


class Jobs:
    def __init__(self, line: Line, versions: Versions) -> None:
        self._line = line
        self._versions = versions
        line.must([SCRIPT_USER])

    def of_known(self, row: Command, database: int, words: Sequence[bytes], frame: bytes) -> Order | None:
        """None: nobody can say which keys it reads."""
        is_write = row.access == "write"
        if row.key_spec == "1:1:1" and row.name not in ("dump", "restore", "move"):
            return Order(Job((frame,), 0, ((database, words[1]),), is_write, row.name in OF_CONSUMERS))
        found = frame_keys(frame)
        names = [(database, key) for key in found.keys]
        if found.refusal == "sort_by_other_keys":
            return None
        if row.name in SCRIPTS:
            rights = request(b"ACL", b"SETUSER", b"script", b"resetkeys", *map(_pattern, found.keys))
            return Order(Job((rights, AS_SCRIPT, frame, AS_STORE), 2, names, is_write), _explained)
        if row.name in FORMS:
            return Order(Job((MULTI, frame, EXEC), 2, names, is_write, row.name in OF_CONSUMERS), _only)
        if row.name == "restore":
            frame = request(*words[:3], self._versions.fitted(words[3]), *words[4:])
        names += _elsewhere(row.name, words)
        return Order(Job((frame,), 0, names, is_write), _plain if row.name == "dump" else None)

    def unknown(self, words: Sequence[bytes], frame: bytes) -> bytes | None:
        """Of a command that is not in the table: the error, unless the workbench is newer and has it."""
        name = b"|".join(words[: 1 + (words[0].lower().decode("latin-1") in CONTAINERS)])
        (known,) = elements_of(self._line.must([request(b"COMMAND", b"INFO", name)])[0])
        return self._line.ask([frame])[0] if known in NULLS else None

    def of_newer(self, database: int, words: Sequence[bytes], frame: bytes) -> Order | None:
        """None: it names no keys."""
        (said,) = self._line.ask([request(b"COMMAND", b"GETKEYS", *words)])
        if is_error(said):
            return None
        names = [(database, text_of(key)) for key in elements_of(said)]
        return Order(Job((MULTI, frame, EXEC), 2, names, True), _only)


def _elsewhere(name: str, words: Sequence[bytes]) -> list[Name]:
    """Keys of other databases."""
    if name == "move":
        key, numbers = words[1], words[2:]
    elif name == "copy":
        key, numbers = (
            words[2],
            [after for word, after in itertools.pairwise(words[3:]) if word.lower() == b"db"],
        )
    else:
        return []
    return [
        (number, key) for number in map(integer_of, numbers) if number is not None and 0 <= number < layout.DATABASES
    ]


def _pattern(key: bytes) -> bytes:
    return b"~" + BLANK.sub(ANY_BLANK, SPECIAL.sub(rb"\\\g<0>", key))


def _only(reply: bytes) -> bytes:
    return reply if is_error(reply) else elements_of(reply)[0]


def _plain(reply: bytes) -> bytes:
    return (
        encode_reply(plain_value(text_of(reply)) or text_of(reply), 2)
        if reply[0] == ord("$") and reply not in NULLS
        else reply
    )


def _explained(reply: bytes) -> bytes:
    """A node has its scripts return an error as text, in an array."""
    if b"script" not in reply or not DENIED.search(reply):
        return reply
    if is_error(reply):
        return DENIED.sub(UNDECLARED, reply)
    if reply[:4] != b"*3\r\n" or not (parts := elements_of(reply))[1].startswith(b"$"):
        return reply
    return array_of([parts[0], encode_reply(text_of(DENIED.sub(UNDECLARED, parts[1])), 2), parts[2]])
