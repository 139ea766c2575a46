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


def with_lanes(path: Path, steps: Steps) -> None:
    async def main() -> None:
        lanes = HintQueues(path, cast(PeerCalls, AbsentReplica()), Bounds(1 << 20))
        lanes.start()
        try:
            steps(lanes)
        finally:
            lanes.close()

    asyncio.run(main())


def keep(lanes: HintQueues, host: str, *payloads: bytes) -> None:
    for payload in payloads:
        assert lanes.queue(f"{host}:8101").log.append(payload, 1)


def kept(lanes: HintQueues) -> dict[str, list[bytes]]:
    """By host, of those that lack something."""
    found = {
        address.rpartition(":")[0]: [payload for *_, payload in one.read(one.acked)[0]]
        for address, one in lanes.logs().items()
    }
    return {host: payloads for host, payloads in found.items() if payloads}


def test_two_nodes_that_have_changed_places(tmp_path: Path) -> None:
    def steps(lanes: HintQueues) -> None:
        lanes.swap(at(a="10.0.0.2", b="10.0.0.3"))
        keep(lanes, "10.0.0.2", b"for a")
        keep(lanes, "10.0.0.3", b"for b", b"for b too")
        lanes.swap(at(a="10.0.0.3", b="10.0.0.2"))
        assert kept(lanes) == {"10.0.0.3": [b"for a"], "10.0.0.2": [b"for b", b"for b too"]}

    with_lanes(tmp_path, steps)


@pytest.mark.parametrize("payloads", [(), (b"unread",)])
def test_a_node_that_is_back_where_it_was_once(tmp_path: Path, payloads: tuple[bytes, ...]) -> None:
    def steps(lanes: HintQueues) -> None:
        lanes.swap(at(a="10.0.0.2"))
        lanes.swap(at(a="10.0.0.3"))
        keep(lanes, "10.0.0.3", b"missed")
        keep(lanes, "10.0.0.2", *payloads)
        lanes.swap(at(a="10.0.0.2"))
        assert kept(lanes) == {"10.0.0.2": [*payloads, b"missed"]}
        assert lanes.queue("10.0.0.2:8101").log.records == 1 + len(payloads)

    with_lanes(tmp_path, steps)


def test_a_node_that_moved_while_this_one_was_down(tmp_path: Path) -> None:
    def before(lanes: HintQueues) -> None:
        lanes.swap(at(a="10.0.0.2"))
        keep(lanes, "10.0.0.2", b"missed")

    def after(lanes: HintQueues) -> None:
        lanes.swap(at(a="10.0.0.3"))
        assert kept(lanes) == {"10.0.0.3": [b"missed"]}

    with_lanes(tmp_path, before)
    with_lanes(tmp_path, after)


def test_a_log_that_had_left_when_the_process_ended(tmp_path: Path) -> None:
    def before(lanes: HintQueues) -> None:
        keep(lanes, "10.0.0.2", b"missed")

    with_lanes(tmp_path, before)
    (tmp_path / "node.10.0.0.2%3A8101").rename(tmp_path / "moving.10.0.0.3%3A8101")
    with_lanes(tmp_path, lambda lanes: assert_kept(lanes, {"10.0.0.3": [b"missed"]}))


def assert_kept(lanes: HintQueues, expected: dict[str, list[bytes]]) -> None:
    assert kept(lanes) == expected


def test_a_node_whose_address_another_took_is_compared(tmp_path: Path) -> None:
    """The other may have got its writes."""

    def steps(lanes: HintQueues) -> None:
        lanes.swap(at(a="10.0.0.2"))
        keep(lanes, "10.0.0.2", b"for a")
        lanes.swap(at(b="10.0.0.2"))
        lanes.swap(at(a="10.0.0.3", b="10.0.0.2"))
        assert lanes.queue("10.0.0.3:8101").log.dirty_reason == DirtyReason.MOVED
        assert not lanes.queue("10.0.0.2:8101").log.dirty_reason

    with_lanes(tmp_path, steps)


def test_a_node_that_is_out_of_sight_for_a_while_keeps_its_log(tmp_path: Path) -> None:
    def steps(lanes: HintQueues) -> None:
        lanes.swap(at(a="10.0.0.2"))
        keep(lanes, "10.0.0.2", b"missed")
        lanes.swap(at())
        lanes.swap(at(a="10.0.0.3"))
        assert kept(lanes) == {"10.0.0.3": [b"missed"]}

    with_lanes(tmp_path, steps)
