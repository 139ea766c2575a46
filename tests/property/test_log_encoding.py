"""The log's compiled encoding gives the bytes and the values of the msgpack library."""

import contextlib

import msgpack
from hypothesis import example, given
from hypothesis import strategies as st

from dynomite_mp.protocol.log.entries import Entry, unpack
from dynomite_mp.protocol.log.framing import frame_of, opened
from dynomite_mp.protocol.log.messages import BLIND, WRITE, Requests, Touch
from dynomite_mp.protocol.log.packing import pack
from dynomite_mp.protocol.log.records import Request
from dynomite_mp.protocol.log.slices import Keys, Writes, as_strings, as_writes
from dynomite_mp.protocol.log.unpacking import sliced_entry
from dynomite_mp.replication.log.outbox_tokens import OutboxTokens

SIGNED, TEXT = st.integers(-(2**63), 2**63 - 1), st.binary(max_size=40)
LEAVES = st.none() | st.booleans() | st.integers(-(2**63), 2**64 - 1) | st.floats(allow_nan=False) | st.text() | TEXT
VALUES = st.recursive(LEAVES, lambda inner: st.lists(inner) | st.dictionaries(SIGNED | TEXT, inner), max_leaves=20)
KEYS = st.lists(TEXT, max_size=3).map(tuple)
WRITES = st.lists(st.tuples(st.integers(0, 9), st.integers(0, 15), KEYS, TEXT, TEXT, SIGNED), max_size=5)
OPERATIONS = st.lists(st.tuples(SIGNED, SIGNED, SIGNED, st.none() | TEXT, WRITES, SIGNED), max_size=2)
ENTRIES = st.tuples(SIGNED, SIGNED, SIGNED, OPERATIONS, KEYS, st.dictionaries(TEXT, SIGNED, max_size=3), KEYS)
SIZES = 15, 16, 31, 32, 255, 256, 65535, 65536, 300_000


@given(VALUES)
@example([sign * (1 << bits) + step for bits in range(63) for sign in (1, -1) for step in (-1, 0, 1)])
@example([(bytes(size), "é" * size, [0] * size, dict.fromkeys(range(size)), memoryview(bytes(size))) for size in SIZES])
def test_values(value):
    assert pack(value) == msgpack.packb(value)
    frame = frame_of("node", [("shard", Touch(value))])
    assert opened(frame) == opened(bytearray(frame)) == ("node", [("shard", Touch(unpack(pack(value))))])


@given(ENTRIES)
def test_an_entry_in_slices_is_the_same_entry(fields):
    entry = Entry(*fields)
    sliced = sliced_entry(msgpack.packb(entry), Entry)
    assert sliced._replace(present=dict(sliced.present.items())) == entry
    assert pack(sliced) == msgpack.packb(entry)


@given(WRITES, KEYS)
def test_requests_keep_their_payloads(writes, commands):
    sent = [Request(1, BLIND, 1, 0, as_writes(writes), 2, 3), Request(2, WRITE, 1, 0, as_strings(commands), 2, 0)]
    frame = frame_of("node", [("shard", Requests(1, 2, 0, sent))])
    for form in frame, bytearray(frame):
        ((_, message),) = opened(form)[1]
        assert [list(one.payload) for one in message.requests] == [writes, list(commands)]


@given(ENTRIES, st.integers(0, 1000), st.binary(max_size=5))
def test_a_damaged_entry_is_refused_or_read_as_the_library_reads_it(fields, at, damage):
    packed = pack(Entry(*fields))
    packed = packed[: at % len(packed)] + damage + packed[at % len(packed) + 1 :]
    with contextlib.suppress(ValueError, TypeError):
        assert repr(sliced_entry(packed, Entry)[:3]) == repr(unpack(packed)[:3])


@given(st.lists(st.lists(st.binary(max_size=2), max_size=60), max_size=6))
@example([[b"%d" % key for key in range(start, 5000)] for start in (2000, 0, 4000)])
def test_keys_are_an_ordered_map(updates):
    keys, model = Keys(), {}
    for number, names in enumerate(updates):
        assert keys.among(names) == [(name, model[name]) for name in names if name in model]
        keys.update(names, number)
        model |= dict.fromkeys(names, number)
    assert keys.among(keys) == list(model.items())


@given(st.lists(st.lists(st.integers(0, 2**32 - 1) | st.integers(0, 3), min_size=1), max_size=4))
def test_an_outbox_finds_the_newest_write_of_each_token(turns):
    tokens, runs, newest = OutboxTokens(), [Writes() for _ in turns], {}
    for turn, run in enumerate(runs):
        for at, token in enumerate(turns[turn]):
            writes, newest[token] = Writes(), (1, 0, (b"key",), b"%d" % at, b"", turn)
            writes.append(newest[token], token)
            tokens.add(run, writes)
    for turn, run in enumerate(runs):
        assert list(map(tokens.newest, newest)) == [one if one[5] >= turn else None for one in newest.values()]
        tokens.remove(run)
    assert not tokens and not any(map(tokens.has, newest))
