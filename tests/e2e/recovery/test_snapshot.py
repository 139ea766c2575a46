"""Every kind of value comes out of a datastore's snapshot as the commands that put it into another one."""

import contextlib
import random
import re
import socket
import string
from collections.abc import Iterator

import pytest

from dynomite_mp.config.reading import Address
from dynomite_mp.errors import StoreError
from dynomite_mp.proto.redis.snapshot import Snapshot
from dynomite_mp.store.redis import Redis
from dynomite_mp.store.redis_asking import MARK
from dynomite_mp.store.redis_replication import RedisReplication
from dynomite_mp.workers.base import DatastoreAddress
from dynomite_mp.workers.replication.calls import CallError
from dynomite_mp.workers.replication.catch_up.snapshot_copy import SnapshotCopy
from dynomite_mp.workers.replication.store_client import StoreClient
from tests.kit.cluster import many
from tests.kit.load.bare_store import BareStore
from tests.kit.nodes import Resp

SMALL, LARGE = 5, 2000
WORD = "a text that repeats itself, repeats itself, repeats itself "
FAR_MS = 4102444800000


def fill(store: Resp) -> int:
    """With each kind in each of its forms; how many keys."""
    rng = random.Random(7)
    words = ["".join(rng.choices(string.printable, k=rng.randrange(1, 90))) for _ in range(LARGE)]
    calls = [
        *(("SET", *pair) for pair in (("text", "value"), ("", "no name"), ("empty", ""), ("number", "-70000"))),
        *(("SET", str(number), number) for number in (0, -1, 127, -128, 300, -32768, 70000, -(2**31), 2**31)),
        *(("SET", WORD * times, WORD * times) for times in (1, 3, 50)),
        ("SET", "large", "x" * 300_000 + "y" * 70_000),
        ("SET", "expires", "later", "PXAT", FAR_MS),
        ("SETBIT", "bits", 99999, 1),
        ("PFADD", "log", *words),
    ]
    for size in (SMALL, LARGE):
        some = words[:size]
        calls += [
            ("RPUSH", f"list:{size}", *some),
            ("SADD", f"set:{size}", *some),
            ("SADD", f"numbers:{size}", *range(0, size * 70000, 70000)),
            ("ZADD", f"zset:{size}", *(part for place, word in enumerate(some) for part in (place / 7, word))),
            ("HSET", f"hash:{size}", *(part for word in some for part in (word, word[::-1]))),
            ("PEXPIREAT", f"hash:{size}", FAR_MS + size),
        ]
        calls += [("XADD", f"stream:{size}", f"{place + 1}-1", "field", word) for place, word in enumerate(some)]
        for group in ("one", "other"):
            calls.append(("XGROUP", "CREATE", f"stream:{size}", group, 0))
            calls.append(("XREADGROUP", "GROUP", group, "reader", "COUNT", size // 2, "STREAMS", f"stream:{size}", ">"))
        calls += [("XACK", f"stream:{size}", "one", "1-1"), ("XDEL", f"stream:{size}", "2-1")]
    calls += [("RPUSH", "list:long", "z" * 20_000, "short"), ("ZADD", "ends", "inf", "most", "-inf", "least")]
    for reply in many(store, [tuple(str(word).encode() for word in call) for call in calls]):
        assert not isinstance(reply, Exception), reply
    return int(store.call("DBSIZE"))


def snapshot_of(host: str, port: int) -> bytes:
    """As a replica gets it, without what is said before."""
    with socket.create_connection((host, port), timeout=20) as link:
        link.sendall(b"SYNC\r\n")
        said = b""
        while not (head := re.match(rb"\n*\$(\d+)\r\n", said)):
            said += link.recv(65536)
        while len(said) < head.end() + int(head[1]):
            said += link.recv(1 << 20)
        return said[head.end() : head.end() + int(head[1])]


@pytest.fixture(scope="module")
def stores() -> Iterator[list[Resp]]:
    """One that has keys, and one that is to get them."""
    options = ("--enable-debug-command", "yes", "--repl-diskless-sync", "no")
    with contextlib.ExitStack() as stack:
        made = [stack.enter_context(BareStore(options=options)) for _ in range(2)]
        yield [stack.enter_context(Resp(one.host, one.port, timeout_s=20)) for one in made]


@pytest.fixture(scope="module")
def content(stores: list[Resp]) -> tuple[int, bytes]:
    """How many keys, and their snapshot."""
    return fill(stores[0]), snapshot_of(*stores[0].sock.getpeername())


@pytest.mark.parametrize("seed", range(4))
def test_all_values_arrive_whole(stores: list[Resp], content: tuple[int, bytes], seed: int) -> None:
    """However the bytes of the snapshot come in."""
    source, target = stores
    target.call("FLUSHALL")
    count, data = content
    rng = random.Random(seed)
    snapshot = Snapshot(lambda key: True)
    at = restored = 0
    while at < len(data):
        piece = data[at : at + rng.randrange(1, rng.choice((3, 300, 100_000)))]
        at += len(piece)
        keys, commands = snapshot.feed(piece)
        target.send_raw(commands)
        assert [target.reply() for _ in keys] == [b"OK"] * len(keys)
        restored += len(keys)
    assert snapshot.is_over
    assert restored == count
    assert target.call("DEBUG", "DIGEST") == source.call("DEBUG", "DIGEST")


def test_only_the_keys_that_are_wanted(content: tuple[int, bytes]) -> None:
    wanted = {b"text", b"", b"-32768", (3 * WORD).encode()}
    keys, commands = Snapshot(wanted.__contains__).feed(content[1])
    assert set(keys) == wanted
    assert commands.count(b"RESTORE") == len(wanted)


@pytest.mark.parametrize(
    ("data", "what"),
    [
        (b"SQLite fo", "not an RDB file"),
        (b"REDIS0011\x63\x01k\x01v", "unknown RDB type 99"),
        (b"REDIS0010\x00\x01k\xc9", "type 0 at byte 9 is damaged"),
        (b"REDIS0010\x00\xc3\x02\x05\x20\x09\x01v", "compressed string"),
    ],
)
def test_what_cannot_be_read_is_refused(data: bytes, what: str) -> None:
    with pytest.raises(StoreError, match=what):
        Snapshot(lambda key: True).feed(data)


class Lender:
    """The node that has the keys; its connection ends after so many bytes of them."""

    def __init__(self, data: bytes, most: int) -> None:
        self.said = [b"+OK\r\n", b"+FULLRESYNC id 7\r\n\n", b"$%d\r\n" % len(data)]
        self.said += [data[at : at + 65536] for at in range(0, most, 65536)]

    async def call(self, _address: str, verb: str, *args: object, **_limits: int) -> object:
        if verb == "store_offset":
            return 7
        if not self.said:
            raise CallError("the node is gone")
        return b"" if True in args else self.said.pop(0)


@pytest.mark.parametrize("is_whole", [True, False])
async def test_a_datastore_keeps_what_it_has_until_all_keys_are_there(
    stores: list[Resp], content: tuple[int, bytes], *, is_whole: bool
) -> None:
    """And nobody's other database is touched, nor is anything left of a copy that was killed."""
    target = stores[1]
    target.call("FLUSHALL")
    target.call("SET", "old", "value")
    for number, key in ((1, "of somebody else"), (2, MARK)):
        target.call("SELECT", number)
        target.call("SET", key, "value")
    target.call("SELECT", 0)
    count, data = content
    store = StoreClient(DatastoreAddress(Address(*target.sock.getpeername()), managed=False), Redis())
    lender = Lender(data, len(data) if is_whole else len(data) // 2)
    copy = SnapshotCopy(lender, store, RedisReplication(), lambda: None)
    if is_whole:
        await copy.take({"a:1": lambda _key: True})
        assert target.call("DBSIZE") == count
    else:
        with pytest.raises(CallError, match="the node is gone"):
            await copy.take({"a:1": lambda _key: True})
        assert target.call("KEYS", "*") == [b"old"]
    store.close()
    assert re.findall(rb"db(\d+):keys=(\d+)", target.call("INFO", "keyspace"))[1:] == [(b"1", b"1")]
    target.call("FLUSHALL")
