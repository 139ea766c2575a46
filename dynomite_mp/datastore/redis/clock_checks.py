"""Finds the keys and hash fields that have expired at another datacenter, but not yet here, because its clock is ahead.

Invariant: a merged write builds on nothing that its sender has lost to an expiry. So an entry whose timestamp is ahead
of this clock gets checks in front of its writes. If a deadline is not later than that timestamp, the key is
outdated, and the sender's whole value follows.

    the sender has found no key, or has just removed fields    PTTL; if the key exists, HPTTL of all fields afterwards
    the same, or the write may have found no field             HPTTL of the write's fields
"""

from collections.abc import Sequence
from typing import Final

from dynomite_mp.datastore.interface import Job
from dynomite_mp.datastore.redis.merge import name_of
from dynomite_mp.datastore.redis.partial_values import FIELDS_OF, about_fields, times_left
from dynomite_mp.datastore.redis.steps import split_name
from dynomite_mp.datastore.redis.transactions import Transactions
from dynomite_mp.protocol.log.entries import COMMAND, CREATE, EXPECT, EXPECTED, KEYS, MODIFY, Write
from dynomite_mp.protocol.redis.replies import elements_of
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.transaction_commands import words_in

OUTLASTS: Final = b"outlasts "
"""Begins the expected reply of such a check. The rest says how many ms the entry's timestamp is ahead."""
MISSING, DELETED = b":-2\r\n", b":2\r\n"


def checks_before(write: Write, earlier: Write | None, ahead_ms: int, *, is_new: bool, has_fields: bool) -> list[Write]:
    """See Conflicts.clock_checks. `has_fields`: the datastore knows deadlines of hash fields."""
    kind, database, keys, command, _, _ = write
    if kind not in (MODIFY, CREATE):
        return []
    key, name = split_name(keys[0])[1], name_of(write)
    is_new = is_new if earlier is None else has_fields and _removes_fields(earlier)
    questions = [request(b"PTTL", key)] if is_new else []
    if has_fields and name in FIELDS_OF:
        words = words_in(command)
        if is_new or kind == CREATE or _may_have_found_no_field(name, words, write[EXPECTED]):
            questions.append(about_fields(keys[0], FIELDS_OF[name](words))[1])
    return [(EXPECT, database, keys, one, b"%b%d" % (OUTLASTS, ahead_ms), 0) for one in questions]


def _removes_fields(write: Write) -> bool:
    name = name_of(write)
    return name in (b"hdel", b"hgetdel") or (name in (b"hexpireat", b"hpexpireat") and DELETED in write[EXPECTED])


def _may_have_found_no_field(name: bytes, words: Sequence[bytes], expected: bytes) -> bool:
    """Only the writes whose effect depends on the field matter."""
    if name == b"hincrby":
        return not expected or expected.endswith(b":%b\r\n" % words[3])
    if name in (b"hpersist", b"hexpireat", b"hpexpireat"):
        return not expected or MISSING in expected
    if name == b"hsetex":
        return not {b"keepttl", b"fnx", b"nx"}.isdisjoint(map(bytes.lower, words[2:]))
    return name in (b"hincrbyfloat", b"hgetex")


def _ahead_ms(check: Write) -> int:
    return int(check[EXPECTED].removeprefix(OUTLASTS))


def has_passed(check: Write, reply: bytes) -> bool:
    """Return whether the reply of PTTL or HPTTL has a deadline that has passed at the check's sender."""
    replies = elements_of(reply) if reply.startswith(b"*") else [reply]
    return any(one.startswith(b":") and 0 <= int(one[1:]) <= _ahead_ms(check) for one in replies)


def has_found_key(check: Write, reply: bytes) -> bool:
    return check[COMMAND].startswith(b"*2\r") and reply != MISSING


def with_passed_fields(transactions: Transactions, checks: Sequence[Write]) -> Job[list[bytes]]:
    """Return the keys of these checks that the sender may have lost with their last field."""
    found = yield from times_left(transactions, [one[KEYS][0] for one in checks])
    ahead = ((one[KEYS][0], _ahead_ms(one)) for one in checks)
    return [key for key, ahead_ms in ahead if any(left <= ahead_ms for left in found.get(key, {}).values())]
