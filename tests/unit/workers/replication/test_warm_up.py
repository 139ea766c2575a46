"""When an empty datastore is filled, and from where."""

from collections.abc import Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from dynomite_mp.enums import DataStore, WarmUpMode
from dynomite_mp.proto.redis.requests import request
from dynomite_mp.store.dialect import DIALECTS
from dynomite_mp.workers.replication.calls import CallError
from dynomite_mp.workers.replication.catch_up import warm_up as subject
from dynomite_mp.workers.replication.catch_up.warm_up import MANY_MISSED, NEW, WarmUp


def made(tmp_path: Path, kept: int = 0) -> WarmUp:
    """`kept`: writes that others hold for this node."""

    async def missed() -> int:
        return kept

    sources = SimpleNamespace(far_holders=list, holders=lambda: [[]], sharing=list, local_address="a:1")
    parts: dict[str, Any] = dict.fromkeys(("from_leads", "store_copy", "store", "slab"))
    return WarmUp(
        SimpleNamespace(handlers={}), SimpleNamespace(sources=sources), *parts.values(),
        mode=WarmUpMode.AUTO, state_file=tmp_path / "warm_up", own_rack_nodes=lambda: 1, missed=missed,
    )  # fmt: skip


async def test_new_nodes_whose_first_write_comes_meanwhile_do_not_fill_each_other(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Neither would have anything before the other."""

    async def look(_self: WarmUp) -> tuple[bytes, int]:
        return b"run", 0

    warm_up = made(tmp_path)
    answers = iter([None, ((SimpleNamespace(rack="r2"),), 1)])

    async def choose(_self: WarmUp) -> Any:
        return next(answers)

    monkeypatch.setattr(WarmUp, "_look", look)
    monkeypatch.setattr(WarmUp, "_choose_source", choose)
    warm_up.mark_empty(NEW)
    await warm_up.step("")
    assert not (tmp_path / "warm_up").exists()
    assert warm_up.is_whole(b"run")


@pytest.mark.parametrize(
    ("here", "elsewhere", "kept", "is_filled"),
    [
        (50, 100, 0, False),
        (10, 100, 0, True),
        (10, 100, 90, False),  # it was cut off while most were made: they are on their way
        (10, 100, 50, True),
        (10_000, 30_000, 20_000, False),
        (10, 100_000, 200_000, True),  # its datastore takes a whole copy in less time
    ],
)
async def test_a_datastore_that_has_less_than_half_is_filled_unless_the_rest_comes_by_itself(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, here: int, elsewhere: int, kept: int, *, is_filled: bool
) -> None:
    async def look(_self: WarmUp) -> tuple[bytes, int]:
        return b"run", here

    async def size(_self: WarmUp, _nodes: object) -> int:
        return elsewhere

    filled: list[str] = []

    async def fill(_self: WarmUp, why: str) -> None:
        filled.append(why)

    for name, replaced in (("_look", look), ("_size", size), ("_fill", fill)):
        monkeypatch.setattr(WarmUp, name, replaced)
    warm_up = made(tmp_path, kept)
    await warm_up.step("")
    assert bool(filled) == is_filled
    await warm_up.step("it was cut off, and nothing else")
    assert len(filled) == is_filled * (1 + (kept >= MANY_MISSED))


class Nodes:
    """What the datastores of other nodes say; who says nothing is away."""

    def __init__(self, **said: bytes) -> None:
        self.said = said
        self.asked: list[tuple[bytes, bool]] = []
        self.handlers: dict[str, Any] = {}

    async def ask_many(
        self, address: str, payloads: Sequence[bytes], *, is_ours: bool, **_more: object
    ) -> list[tuple[bytes, None]]:
        self.asked += [(payload, is_ours) for payload in payloads]
        if address not in self.said:
            raise CallError(f"{address} is away")
        return [(self.said[address], None)] * len(payloads)


def asking(warm_up: WarmUp, nodes: Nodes) -> WarmUp:
    warm_up._calls = nodes  # type: ignore[assignment]
    warm_up._store = SimpleNamespace(dialect=DIALECTS[DataStore.REDIS])  # type: ignore[assignment]
    return warm_up


async def test_a_rack_has_the_keys_of_its_nodes_unless_one_is_away(tmp_path: Path) -> None:
    """A node whose datastore is away says so, and has none to give. A C node would close the connection."""
    nodes = Nodes(full=b":300\r\n", other=b":50\r\n", broken=b"-ERR Storage: Datastore refused connection\r\n")
    warm_up = asking(made(tmp_path), nodes)

    async def size(*names: str) -> int | None:
        rack: Any = [SimpleNamespace(address=name) for name in names]
        return await warm_up._size(rack)

    assert await size("full", "other", "broken") == 350
    assert await size("full", "gone") is None
    assert set(nodes.asked) == {(request("DBSIZE"), True)}


async def test_a_datastore_is_not_left_empty_because_a_connection_was_lost_for_a_moment(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    sizes = iter([300, None, None, 300])

    async def size(_self: WarmUp, _nodes: object) -> int | None:
        return next(sizes)

    monkeypatch.setattr(WarmUp, "_size", size)
    warm_up = made(tmp_path)
    assert await warm_up._reach_source() == ([], 300)
    assert await warm_up._reach_source() == ([], 300)


async def test_what_other_datacenters_were_still_to_get_is_there_before_it_comes_back(tmp_path: Path) -> None:
    """A write that was answered just before the node was killed is in no other datastore yet."""
    ages_ms = iter([60_000, 60_000, 60_000, 0])
    warm_up = made(tmp_path)
    warm_up._untold_ms = lambda: next(ages_ms)
    await warm_up._tell_others()
    assert not list(ages_ms)


async def test_a_node_that_cannot_be_scanned_is_asked_again_and_then_named(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(subject, "ROUND_PAUSE_S", 0)
    nodes = Nodes(full=b"*2\r\n$2\r\n17\r\n*1\r\n$1\r\nk\r\n", broken=b"-ERR Storage: Datastore refused connection\r\n")
    warm_up = asking(made(tmp_path), nodes)
    assert await warm_up._scan("full", 0) == (17, [b"k"])
    nodes.asked.clear()
    with pytest.raises(CallError, match=r"broken cannot be scanned: .*Datastore refused connection"):
        await warm_up._scan("broken", 0)
    assert len(nodes.asked) == subject.ROUNDS


async def test_only_keys_that_the_source_has_for_certain_are_not_asked_for(tmp_path: Path) -> None:
    nodes = Nodes(full=b":1\r\n", empty=b":0\r\n", broken=b"-ERR Storage: Datastore refused connection\r\n")
    warm_up = asking(made(tmp_path), nodes)
    sources: Any = warm_up._copies.sources
    sources.of = lambda key: [key.decode()]
    assert await warm_up._missing_elsewhere([b"full", b"empty", b"broken"]) == [b"empty", b"broken"]
