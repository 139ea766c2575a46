"""What a killed node's rings still held goes into those of its next start."""

import logging
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from dynomite_mp.enums import Role
from dynomite_mp.ipc import leftovers, messages, wiring
from dynomite_mp.ipc.proxies import Proxies
from dynomite_mp.ipc.segment import Fabric, forget, slab_name
from dynomite_mp.ipc.spill import SpillDirectory

SIZES = {"io_ring_bytes": 4096, "replication_ring_bytes": 4096, "lane_overflow_bytes": 2000}
VERSION = "1.2.3"


class Node:
    """The memory of one node, life after life; a life that is not stopped was killed."""

    def __init__(self, directory: Path) -> None:
        self.name = slab_name(directory)
        self.identity = {"version": VERSION, "runtime_dir": str(directory)}
        self.spill = SpillDirectory(directory / "spill", 50_000)

    def start(self, io_workers: int = 1, **sizes: int) -> Fabric:
        left = leftovers.collect(self.name, VERSION)
        rings = wiring.expand(io_workers, SIZES | sizes)
        fabric = Fabric.create(self.name, rings, identity=self.identity, boot_id=1)
        self.spill.prepare()
        leftovers.hand_on(left, fabric, self.spill)
        return fabric

    def send(self, fabric: Fabric, worker: int, *requests: bytes) -> None:
        proxy = Proxies(fabric.port(Role.IO, worker), self.spill).replication
        for request in requests:
            assert proxy.replicate(**dict.fromkeys(FIELDS, 1), request=request)

    def received(self, fabric: Fabric) -> list[bytes]:
        """The requests that the replication process gets."""
        found: list[bytes] = []
        for _, ring in fabric.port(Role.REPLICATION).inbound:
            for record_type, payload in ring.next_records(1000)[0]:
                if record_type & 0xFF == messages.REPLICATE:
                    whole = self.spill.read(payload) if record_type > 0xFF else payload
                    assert whole is not None
                    found.append(messages.decode(messages.REPLICATE, whole)[-1])
        return found


FIELDS = [name for name in messages.MESSAGES[messages.REPLICATE].fields if name != "request"]


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    made = Node(tmp_path)
    yield made
    forget(made.name)


def test_writes_that_nobody_had_taken_come_first(node: Node) -> None:
    killed = node.start()
    node.send(killed, 0, b"one", b"x" * 3000, b"three")
    again = node.start()
    node.send(again, 0, b"four")
    assert node.received(again) == [b"one", b"x" * 3000, b"three", b"four"]
    assert node.received(node.start()) == [b"one", b"x" * 3000, b"three", b"four"]


def test_questions_are_not_asked_again(node: Node) -> None:
    killed = node.start()
    proxies = Proxies(killed.port(Role.IO, 0), node.spill)
    assert proxies.replication.peer_call(1, "10.0.0.1:8101", b"question")
    assert all(ring.is_empty() for _, ring in node.start().port(Role.REPLICATION).inbound)


def test_fewer_io_workers_than_before(node: Node) -> None:
    killed = node.start(io_workers=2)
    node.send(killed, 1, b"a")
    node.send(killed, 0, b"b")
    assert sorted(node.received(node.start(io_workers=1))) == [b"a", b"b"]


def test_what_finds_no_room_is_said(node: Node, caplog: pytest.LogCaptureFixture) -> None:
    killed = node.start(replication_ring_bytes=65536)
    node.send(killed, 0, *[b"x" * 400] * 100)
    with caplog.at_level(logging.INFO):
        left = 100 - len(node.received(node.start()))
    assert 0 < left < 100 and f"{left} of them find no room" in caplog.text and "dynomite-mp repair" in caplog.text


def test_another_version_is_not_read(node: Node, caplog: pytest.LogCaptureFixture) -> None:
    node.identity["version"] = "1.2.2"
    node.send(node.start(), 0, b"one")
    assert node.received(node.start()) == [] and "its version was another" in caplog.text


def test_a_node_that_was_stopped_leaves_nothing(node: Node, caplog: pytest.LogCaptureFixture) -> None:
    stopped = node.start()
    node.send(stopped, 0, b"one")
    stopped.close()
    assert node.received(node.start()) == [] and not caplog.text


def test_a_damaged_ring_does_not_stop_the_start(node: Node, caplog: pytest.LogCaptureFixture) -> None:
    killed = node.start()
    node.send(killed, 0, b"one")
    ring: Any = next(ring for spec, ring in zip(killed.specs, killed.rings, strict=True) if ring.depth_bytes)
    ring.let_go(4)
    assert node.received(node.start()) == [] and "cannot be read" in caplog.text
