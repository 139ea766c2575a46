"""Values of two datastores are compared as clients see them: no difference that is none, and each that is one."""

from collections.abc import Iterator
from dataclasses import dataclass

import pytest

from tests.kit.load.bare_store import BareStore, StoreNotFoundError, find_store_binary
from tests.kit.nodes import Resp
from tests.kit.replica_values import differing

pytestmark = [pytest.mark.e2e]


@dataclass(frozen=True)
class Replica:
    """What `differing` needs of a node."""

    host: str
    running: BareStore

    def store(self) -> Resp:
        return Resp(self.running.host, self.running.port)


@pytest.fixture(scope="module")
def stores() -> Iterator[list[Replica]]:
    try:
        find_store_binary()
    except StoreNotFoundError as error:
        pytest.skip(str(error))
    with BareStore() as one, BareStore() as other:
        yield [Replica("one", one), Replica("other", other)]


@pytest.fixture
def replicas(stores: list[Replica]) -> list[Replica]:
    for replica in stores:
        with replica.store() as client:
            client.call("FLUSHALL")
    return stores


GROUP = "XADD k 1-0 f 1; XADD k 2-0 f 2; XGROUP CREATE k g 0"
SAME = {
    "order of a set's members": ("SADD k a b c", "SADD k c b a"),
    "encoding of a set": ("SADD k 1 2 3", "SADD k 1 2 3 a; SREM k a"),
    "order of a hash's fields": ("HSET k a 1 b 2", "HSET k b 2 a 1"),
    "expiries a second apart": ("SET k v PXAT 4102444800000", "SET k v PXAT 4102444801000"),
    "a count that PFCOUNT has left": ("PFADD k a b c", "PFADD k a b c; PFCOUNT k"),
    "times of deliveries": (
        f"{GROUP}; XREADGROUP GROUP g alice COUNT 1 STREAMS k >",
        f"{GROUP}; XREADGROUP GROUP g alice COUNT 1 STREAMS k >; XCLAIM k g alice 0 1-0 IDLE 500000 RETRYCOUNT 1",
    ),
}
OTHER = {
    "missing": ("SET k v", ""),
    "type": ("RPUSH k a", "SADD k a"),
    "value": ("RPUSH k a b", "RPUSH k b a"),
    "expiry": ("SET k v", "SET k v EX 10000"),
    "groups": (GROUP, f"{GROUP}; XREADGROUP GROUP g alice COUNT 1 STREAMS k >"),
}


def write(replicas: list[Replica], lines: tuple[str, str]) -> None:
    for replica, line in zip(replicas, lines, strict=True):
        with replica.store() as client:
            for command in filter(None, line.split("; ")):
                assert not isinstance(client.call(*command.split()), Exception), command


@pytest.mark.parametrize("lines", SAME.values(), ids=SAME)
def test_what_no_client_sees_is_no_difference(replicas: list[Replica], lines: tuple[str, str]) -> None:
    write(replicas, lines)
    assert differing(replicas, b"k") == {}


@pytest.mark.parametrize(("kind", "lines"), OTHER.items(), ids=OTHER)
def test_a_difference_is_named(replicas: list[Replica], kind: str, lines: tuple[str, str]) -> None:
    write(replicas, lines)
    assert {key: found.kind for key, found in differing(replicas, b"k").items()} == {b"k": kind}
