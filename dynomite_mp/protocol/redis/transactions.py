"""Transactions between nodes: one request with commands that a datastore executes atomically.

    DYNO:UNIT  numkeys key.. how watch request..    to the keys' leader; each request is one argument, in the form
                                                    that the datastore takes
    DYNO:APPLY numkeys key.. request..              the writes of a transaction or script, for the followers

The keys name the database (protocol.key_names). A replica applies all of a transaction's writes or none, under one id.

This module sends nothing: see workers.io.commands.transactions and execution.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from dynomite_mp.errors import Fate
from dynomite_mp.protocol.redis import blocking, group_claims
from dynomite_mp.protocol.redis.commands import Command, command_of
from dynomite_mp.protocol.redis.databases import addressed
from dynomite_mp.protocol.redis.refusals import BECAUSE, fate
from dynomite_mp.protocol.redis.replies import array_of, elements_of, error_line, is_error
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.transaction_commands import note_write, words_in

# How a transaction is executed
TOGETHER: Final = b"exec"  # between MULTI and EXEC, unless a watched key has changed
PLAIN: Final = b"plain"  # the same for keyed commands without a watch; the client gets the reply, even a refusal
SINGLE: Final = b"one"
READ: Final = b"read"  # a command that is not replicated; under the log also several, whose replies form an array
WATCH: Final = b"watch"  # the requests start or extend the watch
UNWATCH: Final = b"unwatch"
EVICTED: Final = b"evicted"  # no requests: the followers delete those of the keys that the leader does not have

ORDERED: Final = b"ordered"
"""In place of the watch of a READ: its reply is stored like a write's, so a failover does not move it behind others."""

TWO_DATABASES: Final = b"two-databases"
"""In place of the watch of a SINGLE: it is a MOVE or a COPY with DB, and each key names its own database. A leader of
0.3.0 would log the wrong keys. It takes this for a failed watch, so it executes nothing and replies with a null."""

MOVED_AWAY: Final = request(b"PING", b"dyno:moved-away")
"""Begins the transaction with the UNLINK of a MOVE. That is no overwrite, because it deletes only the copied value."""

MESSAGES: Final = frozenset({"publish", "spublish"})


def wrap(keys: Sequence[bytes], how: bytes, requests: Sequence[bytes] = (), watch: bytes = b"") -> bytes:
    return request(b"DYNO:UNIT", len(keys), *keys, how, watch, *requests)


def words_of(frame: bytes) -> list[bytes]:
    return words_in(frame)


def aborted(refusal: bytes) -> bytes:
    """Format a refusal as Redis does for EXEC. LOADING and READONLY stay unchanged, because clients retry on them."""
    is_wrapped = refusal.startswith((b"-OOM ", b"-BUSY ", b"-NOREPLICAS ", b"-MASTERDOWN "))
    return BECAUSE + refusal[1:] if is_wrapped else refusal


def by_key(row: Command, words: Sequence[bytes]) -> list[bytes]:
    """Split a command into one request per key. Return [] if it cannot be split."""
    step = 2 if row.split == "pairs" else 1
    if row.split == "none" or (len(words) - 1) % step:
        return []
    return [request(words[0], *words[at : at + step]) for at in range(1, len(words), step)]


def error_of_parts(replies: Sequence[bytes]) -> bytes:
    """Return the error of a write that was executed in parts, or b"". It is a refusal only if all were refused."""
    error = next(filter(is_error, replies), b"")
    is_untrue = fate(error) & Fate.UNDONE and not all(fate(reply) & Fate.UNDONE for reply in replies)
    return error_line("partly_executed") if is_untrue else error


def joined(row: Command, replies: Sequence[bytes]) -> bytes:
    """Merge the replies to the requests of `by_key`."""
    if row.access == "write" and (error := error_of_parts(replies)):
        return error
    if len(replies) == 1 or row.merge == "ok" or any(map(is_error, replies)):
        return next(filter(is_error, replies), replies[0])
    if row.merge == "sum":
        return b":%d\r\n" % sum(int(reply[1:]) for reply in replies)
    return array_of([elements_of(reply)[0] for reply in replies])


@dataclass(slots=True)
class Done:
    """The reply and the writes of a transaction or script that has run."""

    reply: bytes
    database: int = 0
    keys: dict[bytes, None] = field(default_factory=dict)
    """The keys that were written, with their database prefix."""
    writes: list[bytes] = field(default_factory=list)
    """The effects that bring an equal datastore to the same state."""
    messages: list[Sequence[bytes]] = field(default_factory=list)
    """The PUBLISH and SPUBLISH requests."""
    by_value: Sequence[bytes] = ()
    """Keys computed from undeclared keys, whose writes may reach a replica later. These keys are resynced by value."""
    is_unsure: bool = False
    """A command is not in the table. It may have written any declared key, and differently at each replica."""
    is_plain: bool = True
    """Each write is a command that nodes also accept outside a transaction."""
    has_returned: bool = False
    """A script has run to its end."""
    _selected: int | None = None

    def note(self, words: Sequence[bytes], reply: bytes, now_ms: int) -> None:
        """Record one executed command."""
        row = command_of(words)
        if is_error(reply) and not (row and row.resp3_shape == "script" and not reply.startswith(b"-NOSCRIPT")):
            return
        if row is None:  # of a module, or newer than the table: it may have written
            self.is_unsure = True
            self._add(request(*words))
        elif row.name in MESSAGES:
            self.messages.append(words)
        elif row.name == "select":
            self.select(int(words[1]))
        elif row.name in blocking.POPS:
            if reply not in blocking.NOTHING:
                self.note(*blocking.POPS[row.name](words).as_attempt(reply), now_ms)
        elif row.name == "xreadgroup" and group_claims.has_claim(words):
            for step, step_reply in group_claims.steps_of(words, reply):
                note_write(self, self.selected, request(*step), step_reply, now_ms)
        elif row.access == "write":
            note_write(self, self.selected, request(*words), reply, now_ms)

    @property
    def selected(self) -> int:
        return self.database if self._selected is None else self._selected

    def select(self, database: int) -> None:
        if database != self.selected:
            self._selected = database
            self._add(request(b"SELECT", database))

    def _add(self, write: bytes) -> None:
        self.writes.append(write)
        self.is_plain = False

    def effect(self, keys: Sequence[bytes]) -> bytes:
        """Return the request that applies the writes at the followers, routed by these keys."""
        if self.is_plain and len(self.writes) == 1 and list(self.keys) == keys:
            return addressed(self.writes[0], self.database)
        return request(b"DYNO:APPLY", len(keys), *keys, *self.writes)
