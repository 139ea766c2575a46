"""A node takes the lead only when it has all that it missed, and when the nodes of the other racks know of it."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from dynomite_mp.cluster.topology import Node, Topology
from dynomite_mp.workers.replication import leader_handover as subject
from dynomite_mp.workers.replication.calls import CallError
from dynomite_mp.workers.replication.leader_handover import Leadership

HERE, OTHER = "127.0.0.1:8101", "127.0.0.2:8101"
NEIGHBOUR = "127.0.0.9:8101"
Handler = Callable[..., Awaitable[Any]]


class Calls:
    """The node of the other rack."""

    def __init__(self) -> None:
        self.handlers: dict[str, Handler] = {}
        self.hints = 0
        self.is_dead = False
        self.is_late = False  # it does what it is told, but its answers do not come in time
        self.sees = False
        self.refuses = ""  # address of a node that does not agree
        self.told: list[bool] = []
        self.neighbour_told: list[bool] = []
        self.addresses: list[str] = []

    def hurry(self, address: str) -> None:
        pass

    async def call(self, address: str, verb: str, *args: Any, timeout_ms: int) -> Any:
        await asyncio.sleep(0)
        if self.is_dead:
            raise CallError(f"no answer within {timeout_ms} ms")
        if verb == "hints":
            return self.hints, 0
        if verb == "sees":
            return self.sees
        if address == NEIGHBOUR:
            self.neighbour_told.append(bool(args[1]))
            raise CallError("it is busy")
        self.told.append(bool(args[1]))
        self.addresses.append(address)
        if self.is_late:
            raise CallError(f"no answer within {timeout_ms} ms")
        return address != self.refuses


def three_racks() -> Topology:
    hosts = enumerate(("127.0.0.1", "127.0.0.2", "127.0.0.3"), 1)
    nodes = [Node("dc", f"r{place}", host, 8101, (0,), is_local=place == 1) for place, host in hosts]
    return Topology.build(nodes, version=2)


class Stage:
    """One io worker, which says that it is ready and confirms whatever it is told."""

    def __init__(self) -> None:
        self.calls = Calls()
        self.is_lacking = False
        self.is_busy = False  # with a command that it was given as the lead
        self.led: list[bool] = []
        self.given_up: list[str] = []  # other nodes that lead no longer, as the io worker has heard
        self.leadership = Leadership(self.calls, 1, self._tell, lambda: self.is_lacking)  # type: ignore[arg-type]
        nodes = [
            Node("dc", "r1", "127.0.0.1", 8101, (0,), is_local=True),
            Node("dc", "r2", "127.0.0.2", 8101, (0,)),
        ]
        self.leadership.swap(Topology.build(nodes, version=1))
        self.leadership.note_ready(0, True)
        self.leadership.start()

    def _tell(self, _worker: int, nonce: int, address: str, is_leading: bool) -> None:
        if address == HERE:
            self.led.append(is_leading)
        elif not is_leading:
            self.given_up.append(address)
        if not self.is_busy:
            self.leadership.note_seen(nonce, True)

    async def leads(self, within_s: float) -> bool:
        end_s = asyncio.get_running_loop().time() + within_s
        while not self.leadership.is_leading and asyncio.get_running_loop().time() < end_s:
            await asyncio.sleep(0)
        return self.leadership.is_leading


async def test_who_lacks_writes_does_not_let_others_wait_for_its_lead() -> None:
    stage = Stage()
    stage.calls.hints = 3
    assert not await stage.leads(0.25)
    stage.calls.hints, stage.is_lacking = 0, True
    assert not await stage.leads(0.25)
    assert stage.calls.told == stage.led == [False]  # once, as the process before this one may have led
    stage.is_lacking = False
    assert await stage.leads(5)
    assert stage.calls.told[1] and stage.led[1]
    stage.leadership.close()


async def test_a_node_of_the_same_rack_hears_who_leads_and_is_not_asked() -> None:
    stage = Stage()
    nodes = [
        Node("dc", "r1", "127.0.0.1", 8101, (0,), is_local=True),
        Node("dc", "r1", NEIGHBOUR.split(":")[0], 8101, (7,)),
        Node("dc", "r2", "127.0.0.2", 8101, (0,)),
    ]
    stage.leadership.swap(Topology.build(nodes, version=2))
    assert await stage.leads(5)
    async with asyncio.timeout(5):
        while not stage.calls.neighbour_told:
            await asyncio.sleep(0)
    assert all(stage.calls.neighbour_told) and stage.leadership.is_leading
    stage.leadership.note_ready(0, 0)  # its datastore is silent
    async with asyncio.timeout(5):
        while all(stage.calls.neighbour_told):
            await asyncio.sleep(0)
    stage.leadership.close()


async def test_who_does_not_answer_for_long_is_not_waited_for() -> None:
    stage = Stage()
    stage.calls.is_dead = True
    assert not await stage.leads(0.25)
    assert await stage.leads(5)
    stage.leadership.close()


async def test_who_did_not_answer_during_a_cut_is_asked_again_after_it() -> None:
    """It holds what this node has missed."""
    stage = Stage()
    stage.calls.is_dead = True
    assert await stage.leads(5)
    stage.leadership.note_ready(0, 2)
    async with asyncio.timeout(5):
        while stage.leadership.is_leading:
            await asyncio.sleep(0)
    assert not await stage.leads(0.25)
    stage.leadership.close()


async def test_a_lead_that_says_so_again_does_not_wait_for_its_datastore(monkeypatch: pytest.MonkeyPatch) -> None:
    """Else it would give up the lead long after the datastore has stopped."""
    monkeypatch.setattr(subject, "REPEAT_S", 0.01)
    monkeypatch.setattr(subject, "SEEN_S", 60.0)
    stage = Stage()
    assert await stage.leads(5)
    stage.is_busy = True
    before = len(stage.led)
    async with asyncio.timeout(10):
        while len(stage.led) < before + 2:
            await asyncio.sleep(0)
        stage.leadership.note_ready(0, False)
        while stage.leadership.is_leading:
            await asyncio.sleep(0)
    stage.leadership.close()


async def test_a_lead_out_of_sight_goes_on_leading_while_another_node_sees_it() -> None:
    stage = Stage()
    stage.leadership.swap(three_racks())
    stage.calls.sees = True
    stage.leadership.note_doubt(OTHER)
    assert await stage.leads(5)
    assert stage.given_up == []
    stage.calls.sees = False
    async with asyncio.timeout(10):
        while not stage.given_up:
            await asyncio.sleep(0)
    assert stage.given_up == [OTHER]
    stage.leadership.close()


async def test_all_hear_when_one_has_not_agreed() -> None:
    """Else they would ask a node that does not lead; the one that has not agreed may do so too."""
    stage = Stage()
    stage.leadership.swap(three_racks())
    stage.calls.refuses = "127.0.0.3:8101"
    assert not await stage.leads(0.25)
    assert stage.calls.told[:4] == [True, True, False, False]
    stage.calls.refuses = ""
    assert await stage.leads(5)
    stage.leadership.close()


@pytest.mark.parametrize("why", ["late", "refused by its own io worker"])
async def test_who_does_not_take_the_lead_after_all_says_so(why: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """An answer that comes too late was a yes all the same. What the node lacks then keeps it from asking again."""
    monkeypatch.setattr(subject, "SEEN_S", 0.01)
    stage = Stage()
    stage.calls.is_late = why == "late"
    stage.is_busy = why != "late"
    async with asyncio.timeout(10):
        while True not in stage.calls.told:
            await asyncio.sleep(0)
        stage.is_lacking = True
        while stage.calls.told[-1]:
            await asyncio.sleep(0)
    stage.leadership.close()


async def test_to_say_it_again_costs_the_same_in_a_large_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(subject, "REPEAT_S", 0.001)
    stage = Stage()
    far = [Node("dc", "r2", f"127.0.1.{place}", 8101, (place * 100,)) for place in range(13)]
    near = [Node("dc", "r1", f"127.0.2.{place}", 8101, (place * 100,), is_local=not place) for place in range(13)]
    stage.leadership.swap(Topology.build(near + far, version=2))
    assert await stage.leads(5)
    async with asyncio.timeout(10):
        while len(stage.calls.addresses) < 200:
            await asyncio.sleep(0)
    stage.leadership.close()
    lately = stage.calls.addresses[-64:]
    assert lately.count(far[0].address) == 16 and len(set(lately)) == 25
