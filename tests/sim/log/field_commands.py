"""The simulated datastore's commands for the deadlines of hash fields. Runs enable them by Keys.has_field_deadlines."""

from .store_commands import COMMANDS, Keys, command, deadline_of, number, until

FIELD_COMMANDS = frozenset({b"HPEXPIRETIME", b"HPTTL"})
NO_DEADLINE, NO_FIELD = -1, -2


def expiring_hashes(keys: Keys) -> int:
    return sum(isinstance(value, dict) and any(map(deadline_of, value.values())) for value in keys.values.values())


def _numbers(values: list[int]) -> bytes:
    return b"*%d\r\n%b" % (len(values), b"".join(map(number, values)))


def _deadlines(keys: Keys, key: bytes, fields: tuple[bytes, ...]) -> list[int]:
    value = keys.get(key, dict) or {}
    return [deadline_of(value[field]) or NO_DEADLINE if field in value else NO_FIELD for field in fields]


def _change(keys: Keys, key: bytes, field: bytes, deadline_ms: int) -> None:
    value = keys.get(key, dict)
    keys.set(key, value | {field: until(value[field], deadline_ms)})


@command("HPEXPIRETIME")
def _hpexpiretime(keys: Keys, key: bytes, _word: bytes, _count: bytes, *fields: bytes) -> bytes:
    return _numbers(_deadlines(keys, key, fields))


@command("HPTTL")
def _hpttl(keys: Keys, key: bytes, _word: bytes, _count: bytes, *fields: bytes) -> bytes:
    return _numbers([one - keys.now_ms if one > 0 else one for one in _deadlines(keys, key, fields)])


@command("HPEXPIREAT")
def _hpexpireat(keys: Keys, key: bytes, at_ms: bytes, *words: bytes) -> bytes:
    at, replies = words.index(b"FIELDS"), []
    for field in words[at + 2 :]:
        (before,) = _deadlines(keys, key, (field,))
        if before == NO_FIELD or words[:at] == (b"XX" if before == NO_DEADLINE else b"NX",):
            replies.append(NO_FIELD if before == NO_FIELD else 0)
        else:
            _change(keys, key, field, int(at_ms))
            replies.append(1 if int(at_ms) > keys.now_ms else 2)
    return _numbers(replies)


@command("HPERSIST")
def _hpersist(keys: Keys, key: bytes, _word: bytes, _count: bytes, *fields: bytes) -> bytes:
    before = _deadlines(keys, key, fields)
    for field in (one for one, deadline in zip(fields, before, strict=True) if deadline > 0):
        _change(keys, key, field, 0)
    return _numbers([min(deadline, 1) for deadline in before])


@command("HSETEX")
def _hsetex(keys: Keys, key: bytes, unit: bytes, at_ms: bytes, _word: bytes, _count: bytes, *pairs: bytes) -> bytes:
    assert unit == b"PXAT"
    fields = zip(pairs[::2], pairs[1::2], strict=True)
    reply = COMMANDS[b"HSET"](keys, key, *(word for field, one in fields for word in (field, until(one, int(at_ms)))))
    return reply and number(1)
