"""What was kept for a node reaches it wherever it returns."""

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Any, cast

import pytest

from dynomite_mp.compat.fanout.hint_delivery import HintQueues
from dynomite_mp.compat.fanout.hints import Bounds, DirtyReason
from dynomite_mp.membership.topology import Node, Topology
from dynomite_mp.workers.calls.peer_calls import CallError, PeerCalls

Steps = Callable[[HintQueues], None]


class AbsentReplica:
    local_address = "10.0.0.1:8101"

    def __init__(self) -> None:
        self.handlers: dict[str, Any] = {}

    async def ask_many(self, *_args: object, **_kwargs: object) -> None:
        raise CallError("away")

    call = ask_many


def at(**hosts: str) -> Topology:
    """This node and others, each the only one of its rack."""
    nodes = [Node("dc", "here", "10.0.0.1", 8101, (0,), is_local=True)]
    return Topology.build([*nodes, *(Node("dc", rack, host, 8101, (0,)) for rack, host in hosts.items())])


def with_queues(path: Path, steps: Steps) -> None:
    async def main() -> None:
        queues = HintQueues(path, cast(PeerCalls, AbsentReplica()), Bounds(1 << 20))
        queues.start()
        try:
            steps(queues)
        finally:
            queues.close()

    asyncio.run(main())


def keep(queues: HintQueues, host: str, *payloads: bytes) -> None:
    for payload in payloads:
        assert queues.queue(f"{host}:8101").log.append(payload, 1)


def kept(queues: HintQueues) -> dict[str, list[bytes]]:
    """By host, of those that are missing something."""
    found = {
        address.rpartition(":")[0]: [payload for *_, payload in one.read(one.acked)[0]]
        for address, one in queues.logs().items()
    }
    return {host: payloads for host, payloads in found.items() if payloads}


def test_two_nodes_that_have_changed_places(tmp_path: Path) -> None:
    def steps(queues: HintQueues) -> None:
        queues.swap(at(a="10.0.0.2", b="10.0.0.3"))
        keep(queues, "10.0.0.2", b"for a")
        keep(queues, "10.0.0.3", b"for b", b"for b too")
        queues.swap(at(a="10.0.0.3", b="10.0.0.2"))
        assert kept(queues) == {"10.0.0.3": [b"for a"], "10.0.0.2": [b"for b", b"for b too"]}

    with_queues(tmp_path, steps)


@pytest.mark.parametrize("payloads", [(), (b"unread",)])
def test_a_node_that_is_back_where_it_was_once(tmp_path: Path, payloads: tuple[bytes, ...]) -> None:
    def steps(queues: HintQueues) -> None:
        queues.swap(at(a="10.0.0.2"))
        queues.swap(at(a="10.0.0.3"))
        keep(queues, "10.0.0.3", b"missed")
        keep(queues, "10.0.0.2", *payloads)
        queues.swap(at(a="10.0.0.2"))
        assert kept(queues) == {"10.0.0.2": [*payloads, b"missed"]}
        assert queues.queue("10.0.0.2:8101").log.records == 1 + len(payloads)

    with_queues(tmp_path, steps)


def test_a_node_that_moved_while_this_one_was_down(tmp_path: Path) -> None:
    def before(queues: HintQueues) -> None:
        queues.swap(at(a="10.0.0.2"))
        keep(queues, "10.0.0.2", b"missed")

    def after(queues: HintQueues) -> None:
        queues.swap(at(a="10.0.0.3"))
        assert kept(queues) == {"10.0.0.3": [b"missed"]}

    with_queues(tmp_path, before)
    with_queues(tmp_path, after)


def test_a_log_that_had_left_when_the_process_ended(tmp_path: Path) -> None:
    def before(queues: HintQueues) -> None:
        keep(queues, "10.0.0.2", b"missed")

    with_queues(tmp_path, before)
    (tmp_path / "node.10.0.0.2%3A8101").rename(tmp_path / "moving.10.0.0.3%3A8101")
    with_queues(tmp_path, lambda queues: assert_kept(queues, {"10.0.0.3": [b"missed"]}))


def assert_kept(queues: HintQueues, expected: dict[str, list[bytes]]) -> None:
    assert kept(queues) == expected


def test_a_node_whose_address_another_took_is_compared(tmp_path: Path) -> None:
    """The other may have got its writes."""

    def steps(queues: HintQueues) -> None:
        queues.swap(at(a="10.0.0.2"))
        keep(queues, "10.0.0.2", b"for a")
        queues.swap(at(b="10.0.0.2"))
        queues.swap(at(a="10.0.0.3", b="10.0.0.2"))
        assert queues.queue("10.0.0.3:8101").log.dirty_reason == DirtyReason.MOVED
        assert not queues.queue("10.0.0.2:8101").log.dirty_reason

    with_queues(tmp_path, steps)


def test_a_node_that_is_out_of_sight_for_a_while_keeps_its_log(tmp_path: Path) -> None:
    def steps(queues: HintQueues) -> None:
        queues.swap(at(a="10.0.0.2"))
        keep(queues, "10.0.0.2", b"missed")
        queues.swap(at())
        queues.swap(at(a="10.0.0.3"))
        assert kept(queues) == {"10.0.0.3": [b"missed"]}

    with_queues(tmp_path, steps)
