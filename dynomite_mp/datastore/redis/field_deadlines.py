"""Lets a follower notice that a hash field had expired before an entry reached it.

    HINCRBY h f 1   -->   HINCRBY h f 1, and at the end of the entry: HPEXPIRETIME h FIELDS 1 f, with the leader's reply

A late follower would create that field anew without a deadline, and would find no field to persist or renew. If its
deadlines differ from the leader's, it reloads those fields.

Invariant: the checks cover all that the entry derives from such a field, also in the target of a RENAME or COPY.

The leader reads the deadlines right after the transaction, and only while its datastore has such fields.

A transaction or script counts a relative expiry from the datastore's clock, and its logged effect from the node's. So
the checks first correct the deadlines that the entry has set. They add no deadline to a field without one. Like
PFCOUNT, a correction has the kind EXPECT, so that it aborts no WATCH and conflicts with no write.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from copy import deepcopy
from dataclasses import dataclass, field
from itertools import chain, pairwise
from typing import Final

from dynomite_mp.datastore.interface import Job
from dynomite_mp.datastore.redis.existing_databases import Step
from dynomite_mp.datastore.redis.field_rewrites import with_rewrites
from dynomite_mp.datastore.redis.steps import split_name
from dynomite_mp.datastore.redis.transactions import Transactions
from dynomite_mp.protocol.log.entries import COMMAND, EXPECT, OVERWRITE, Write
from dynomite_mp.protocol.redis.replies import elements_of, is_error
from dynomite_mp.protocol.redis.requests import integer_of, request
from dynomite_mp.protocol.redis.transaction_commands import words_in

CONCERNED: Final = re.compile(
    rb"(?i)\*\d+\r\n\$\d+\r\n(?:(hincrby|hincrbyfloat)|(hsetex|hgetex|hpersist|hp?expire(?:at)?)|(hdel|hgetdel)"
    rb"|restore)\r\n"
)
CARRYING: Final = re.compile(rb"(?i)\*\d+\r\n\$\d+\r\n(?:rename|renamenx|copy|move)\r\n")
CREATING: Final = re.compile(rb"(?i)\*\d+\r\n\$\d+\r\n(?:hm?set|hincrby|set\r)")
"""The writes that create a key, and keep the deadline of a hash in its place. A SET does so with KEEPTTL."""
EXPIRING_HASHES: Final = re.compile(rb"(?:subexpiry|keys_with_volatile_items)=(\d+)")

Present = Iterable[tuple[bytes, int]]
"""The items of Entry.present."""


class FieldDeadlines:
    def __init__(self, transactions: Transactions) -> None:
        self._transactions = transactions
        self._are_in_use = False
        self._is_outdated = True  # `_are_in_use`
        self.may_be_in_use = True
        """Otherwise `checks` need not see HSET, HINCRBY and HDEL, until another write of a hash comes."""

    def forget_old(self) -> None:
        self._is_outdated |= self._are_in_use

    def _refresh(self) -> Job[None]:
        (sizes,) = yield from self._transactions.one_by_one([(0, request(b"INFO", b"keyspace"))], 2)
        self._are_in_use, self._is_outdated = any(map(int, EXPIRING_HASHES.findall(sizes))), False

    def sizes_if_in_use(self, names: Sequence[bytes]) -> Job[dict[bytes, bytes]]:
        if self._is_outdated:
            yield from self._refresh()
            self.may_be_in_use = self._are_in_use
        return (yield from self.sizes(names)) if self._are_in_use else {}

    def sizes(self, names: Sequence[bytes]) -> Job[dict[bytes, bytes]]:
        """Return the reply to HLEN for each key that has no other type."""
        steps = [(database, request(b"HLEN", key)) for database, key in map(split_name, names)]
        replies = yield from self._transactions.one_by_one(steps, 2)
        return {name: reply for name, reply in zip(names, replies, strict=True) if not is_error(reply)}

    def checks(
        self, writes: Sequence[Write], operations: Iterable[Sequence[Write]], present: Present = ()
    ) -> Job[list[Write]]:
        """Return the checks for the end of an entry. `writes` has at least those of its writes that are CONCERNED."""
        matches = [(found, write) for write in writes if (found := CONCERNED.match(write[COMMAND]))]
        were_in_use = self._are_in_use = self._are_in_use or any(found[2] for found, _ in matches)
        self._is_outdated |= any(not found.lastindex for found, _ in matches)  # a value may bring such fields
        if self._is_outdated and (not matches or any(found.lastindex for found, _ in matches)):
            yield from self._refresh()
        self.may_be_in_use = self._are_in_use or self._is_outdated
        if not (were_in_use or self._are_in_use):
            return []
        hashes = _written_hashes(chain.from_iterable(operations), present)
        asked = [(name, step) for name, written in hashes.items() for step in written.questions(*split_name(name))]
        steps, rewrites = [step for _, step in asked], self._transactions.rewrites_fields
        replies = yield from self._transactions.one_by_one(with_rewrites(steps) if rewrites else steps, 2)
        checks: list[Write] = []
        for (name, (db, question)), reply in zip(asked, replies, strict=True):
            if not is_error(reply):
                checks += [(EXPECT, db, (name,), one, b"", 0) for one in hashes[name].corrections(question, reply)]
                checks.append((EXPECT, db, (name,), question, reply, 0))
        return checks


@dataclass(slots=True)
class WrittenHash:
    """The parts of a hash that a late follower may get wrong."""

    fields: set[bytes] = field(default_factory=set)
    sums: set[bytes] = field(default_factory=set)
    """Fields of HINCRBYFLOAT, which has no expected reply. After HPERSIST, only their values differ."""
    deadlines: dict[bytes, int] = field(default_factory=dict)
    """Those that the entry gives to fields, in ms."""
    may_be_empty: bool = False
    may_miss_deadline: bool = False
    """Only one replica may have deleted the key with its last field, and then created it anew."""

    def questions(self, database: int, key: bytes) -> Iterator[Step]:
        if self.fields:
            yield database, request(b"HPEXPIRETIME", key, b"FIELDS", len(self.fields), *sorted(self.fields))
        if self.sums:
            yield database, request(b"HMGET", key, *sorted(self.sums))
        if self.may_miss_deadline:
            yield database, request(b"PEXPIRETIME", key)

    def corrections(self, question: bytes, reply: bytes) -> Iterator[bytes]:
        """Yield the commands that replace the logged deadlines by those in the leader's reply."""
        if not self.deadlines or (words := words_in(question))[0] != b"HPEXPIRETIME":
            return
        differing = defaultdict(list)
        for name, element in zip(words[4:], elements_of(reply), strict=False):
            if (deadline := int(element[1:])) > 0 and deadline != self.deadlines.get(name, deadline):
                differing[deadline].append(name)
        for deadline, names in differing.items():
            yield request(b"HPEXPIREAT", words[1], deadline, b"XX", b"FIELDS", len(names), *names)


def _written_hashes(writes: Iterable[Write], present: Present) -> dict[bytes, WrittenHash]:
    hashes: dict[bytes, WrittenHash] = defaultdict(WrittenHash)
    dated = {name for name, deadline in present if deadline > 0}
    for kind, _, names, command, _, deadline in writes:
        if deadline > 0:
            dated.update(names)
        elif kind == OVERWRITE:
            dated.difference_update(names)
        elif names and names[0] in dated and CREATING.match(command):
            hashes[names[0]].may_be_empty = True  # a read just before may have deleted an expired last field
        if names and (written := hashes.get(names[0])):
            if CARRYING.match(command):
                hashes[names[-1]] = deepcopy(written)
            elif CREATING.match(command) and not (deadline or kind == OVERWRITE):
                written.may_miss_deadline |= written.may_be_empty
            elif deadline:
                written.may_miss_deadline = False
        if (found := CONCERNED.match(command)) and found[3]:
            hashes[names[0]].may_be_empty = True
        elif found and found.lastindex:
            written, words = hashes[names[0]], words_in(command)
            written.fields.update(words[2:3] if found[1] else fields_in(words))
            written.may_be_empty |= bool(found[2])  # the new deadline may have passed at a follower
            if found[2] and (logged := _deadline_in(words)):
                written.deadlines.update(dict.fromkeys(fields_in(words), logged))
            if words[0].lower() == b"hincrbyfloat":
                written.sums.add(words[2])
    return hashes


def _deadline_in(words: Sequence[bytes]) -> int:
    """Return the deadline in ms that may stand for a relative expiry, or 0."""
    if words[0].lower() == b"hpexpireat":
        return integer_of(words[2]) or 0
    return next((integer_of(value) or 0 for option, value in pairwise(words[2:]) if option == b"PXAT"), 0)


def fields_in(words: Sequence[bytes]) -> Sequence[bytes]:
    at = [word.lower() for word in words].index(b"fields", 2)
    step = 2 if words[0].lower() == b"hsetex" else 1
    return words[at + 2 : at + 2 + step * int(words[at + 1]) : step]
