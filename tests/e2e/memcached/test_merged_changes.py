"""A merge repeats changes on another item, and does not log that whole item for each append."""

import shutil

import pytest

from dynomite_mp.protocol.log.entries import COMMAND, SENT_VALUE, WRITES, Entry
from tests.kit.load.memcache_client import BareMemcached
from tests.kit.memcached_replica import Replica, now_ms

pytestmark = pytest.mark.skipif(shutil.which("memcached") is None, reason="needs memcached")
LARGE = b"x" * 200_000


@pytest.mark.parametrize(
    ("text", "item"), [(b"incr k 3", b"t-1\r\n8"), (b"append k 0 0 1\r\nc", b"t-1\r\n5c"), (b"touch k 9500", b"t9")]
)
def test_a_merged_change_that_has_found_no_item_is_repeated_on_an_earlier_set(text, item):
    with BareMemcached("") as server, server.connect() as client:
        replica = Replica(client, b"")
        _, entry = replica.execute(b"set k 0 0 1\r\n5", text, b"delete k")
        stored, changed, _ = (one[WRITES][0] for one in entry.operations)
        rules, executor = replica.store.conflicts(), replica.store.executor()
        for timestamp, write in ((2, changed), (1, stored)):
            work = executor.prepare_writes(rules.merge(timestamp, write, 0, now_ms()))
            replica.run(executor.run([work], b"record", now_ms))
            rules.note(timestamp, work.writes[0], False)
        assert item in client.call(b"mg k v t")


@pytest.mark.parametrize("is_set_late", [False, True])
def test_many_appends_to_a_large_item_log_it_once(is_set_late):
    parts = [b"%03d" % number for number in range(100)]
    texts = [b"%b k 0 0 3\r\n%b" % (name, part) for part in parts for name in (b"append", b"prepend")]
    with BareMemcached("") as server, server.connect() as client:
        replica = Replica(client, b"")
        client.set(b"k", b"small")
        _, entry = replica.execute(*texts, b"set k 0 0 200000\r\n" + LARGE)
        *appends, stored = (one[WRITES][0] for one in entry.operations)
        if is_set_late:
            merged = replica.store.merge_late(list(enumerate([stored, *appends])), now_ms())
        else:
            merged = [one for write in appends for one in replica.store.conflicts().merge(1, write, 0, now_ms())]
        executor = replica.store.executor()
        replica.run(executor.run([work := executor.prepare_writes(merged)], b"record", now_ms))
        assert sum(LARGE in one[COMMAND] for one in work.writes) == 1 + is_set_late
        client.set(b"k", b"as at a follower")
        replica.apply(Entry(1, 1, 0, [(0, 0, 0, None, work.writes, 0)]))
        assert client.get([b"k"]) == {b"k": b"".join([*parts[::-1], LARGE, *parts])}


@pytest.mark.parametrize("text", [b"touch k 900", b"incr k 1", b"mg k N0"])
def test_a_merged_miss_does_not_undo_a_late_set(text):
    with BareMemcached("") as server, server.connect() as client:
        replica = Replica(client, b"")
        missed, (stored,) = (one[WRITES] for one in replica.execute(text, b"set k 0 0 1\r\n5")[1].operations)
        rules, executor = replica.store.conflicts(), replica.store.executor()
        work = executor.prepare_writes([one for write in missed for one in rules.merge(2, write, 0, now_ms())])
        replica.run(executor.run([work], b"record", now_ms))
        assert replica.store.merge_late([(1, stored), *((2, one) for one in work.writes)], now_ms())[:1] == [stored]


def test_a_value_for_another_datacenter_does_not_affect_a_late_set():
    with BareMemcached("") as server, server.connect() as client:
        replica = Replica(client, b"")
        (stored,) = replica.execute(b"set k 0 0 1\r\n5")[1].operations[0][WRITES]
        assert replica.store.merge_late([(1, stored), (2, (SENT_VALUE, 0, (b"k",), b"", b"", 0))], now_ms()) == [stored]
