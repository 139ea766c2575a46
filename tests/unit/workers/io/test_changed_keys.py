"""What clients that keep values are told: once of all racks' changes, and nothing of their own values."""

import asyncio
from types import SimpleNamespace

import pytest

from dynomite_mp.protocol.redis.commands import command_of
from dynomite_mp.protocol.redis.key_specs import keys_in
from dynomite_mp.workers.io.commands import changed_keys, own_writes

NIL = b"$-1\r\n"


def after(*lines):
    own = own_writes.OwnWrites()
    for words in (line.encode().split() for line in lines):
        own.note(7, 3, command_of(words), words, keys_in(command_of(words), words))
    return own


@pytest.mark.parametrize(
    ("lines", "known"),
    [
        (["SET k v"], b"$1\r\nv\r\n"),
        (["SET k v PX 5"], b"$1\r\nv\r\n"),
        (["SETEX k 5 v"], b"$1\r\nv\r\n"),
        (["MSET k u a b k v"], b"$1\r\nv\r\n"),
        (["SET k v", "UNLINK a k"], NIL),
        (["SET k v NX"], None),
        (["SET k v", "APPEND k w"], None),
        (["SET k v", "GET k"], None),
        (["SET k " + "v" * own_writes.VALUE_BYTES], None),
    ],
)
def test_only_a_value_that_the_client_knows_is_not_reported(lines, known):
    own = after(*lines)
    assert (own.database_of(7, b"k"), own.database_of(8, b"k")) == (3 if known else None, None)
    assert own.is_update(7, b"k", known or b"$1\r\nv\r\n") == (known is None)
    assert own.is_update(7, b"k", b"$5\r\nother\r\n") and own.is_update(7, b"k", known or NIL)


def test_an_expiry_is_reported_once():
    own = after("SET k v PX 1")
    assert [own.is_update(7, b"k", NIL), own.is_update(7, b"k", NIL)] == [True, False]


def test_own_writes_are_bounded():
    own = after(*(f"DEL k{number}" for number in range(own_writes.KEPT_MOST + 1)))
    assert [own.database_of(7, b"k0"), own.database_of(7, b"k10000")] == [None, 3]


@pytest.mark.asyncio
async def test_notifications_of_all_racks_are_passed_on_behind_the_last_or_without_it():
    places, broadcasts = ("dc/a/1", "dc/b/1", "dc/b/2"), SimpleNamespace(handlers={}, place="dc/a/1")
    context, told, each = (
        SimpleNamespace(broadcasts=broadcasts, loop=asyncio.get_running_loop(), near=[]),
        asyncio.Queue(),
        [],
    )
    changes = changed_keys.ChangedKeys(
        context, None, lambda keys, _: each.append(keys), lambda keys: keys and told.put_nowait(keys)
    )
    changes.gathers = True
    changes._check(dict.fromkeys(places, 1))
    broadcasts.handlers["changes"](places[0], 2, [b"both", b"one"])
    assert told.empty() and each[-1] == [b"both", b"one"]
    broadcasts.handlers["changes"](places[2], 2, [b"both"])
    assert told.get_nowait() == [b"both"] and await asyncio.wait_for(told.get(), 30) == [b"one"]
