"""Whose wish a comparison fulfils."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from dynomite_mp.workers.replication.repair import rounds as subject
from dynomite_mp.workers.replication.repair.rounds import RepairError, RepairRounds


async def test_nodes_that_ask_for_the_same_meanwhile_share_the_next_comparison(monkeypatch: pytest.MonkeyPatch) -> None:
    begun: list[list[str]] = []
    may_end = asyncio.Event()

    async def run(rounds: Any) -> Any:
        await may_end.wait()
        rounds._task = None
        return "done", SimpleNamespace(keys_left=0, silent=()), ""

    def begin(rounds: Any, _run: str, _why: str, datacenters: Any = ()) -> Any:
        begun.append(sorted(datacenters))
        rounds._task = asyncio.get_running_loop().create_task(run(rounds))
        return rounds._task

    monkeypatch.setattr(RepairRounds, "_begin", begin)
    parts: Any = [None] * 6
    rounds = RepairRounds(*parts)
    async with asyncio.timeout(10), asyncio.TaskGroup() as asking:
        asked = [asking.create_task(rounds.compare(["dc"]))]
        while not begun:
            await asyncio.sleep(0)
        more = (["dc"], ["dc"], ["dc", "far"], ["far", "dc"])
        asked += [asking.create_task(rounds.compare(wanted)) for wanted in more]
        await asyncio.sleep(0)
        may_end.set()
    assert [task.result() for task in asked] == [[0, ""]] * 5
    assert begun == [["dc"], ["dc"], ["dc", "far"]]


async def test_who_still_gets_writes_compares_afterwards(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(subject, "WRITES_POLL_S", 0.001)
    parts: Any = [None] * 6
    rounds = RepairRounds(*parts)
    waits = [False, False, True]

    async def has_writes() -> bool:
        return waits.pop(0)

    rounds.has_writes = has_writes
    with pytest.raises(RepairError, match="does not know the cluster"):  # by then its turn has come
        await rounds.compare(["dc"])
    assert waits == []
    monkeypatch.setattr(subject, "WRITES_S", 0.0)
    waits += [False, False]
    with pytest.raises(RepairError, match="still gets writes"):
        await rounds.compare(["dc"])
