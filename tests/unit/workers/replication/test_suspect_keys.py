"""Keys whose replicas may differ are looked at again: none is forgotten, and none holds up the others."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from dynomite_mp.cluster.replicas.comparison import KeyState
from dynomite_mp.workers.replication.repair import suspect_keys
from dynomite_mp.workers.replication.repair.key_repair import Found
from dynomite_mp.workers.replication.repair.suspect_keys import Rests, SuspectKeys
from tests.unit.workers.replication.compared_nodes import Cluster, own_keys, token_of


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Cluster:
    return Cluster(monkeypatch)


def queue_of(
    cluster: Cluster, on_mended: Callable[[list[bytes], Found], None], *, settle_s: float, needs_proof: bool = False
) -> SuspectKeys:
    return SuspectKeys(
        cluster.own, cluster, token_of, cluster.mend, lambda _topology: (cluster.local, cluster.peers), on_mended,
        settle_s=settle_s, needs_proof=needs_proof,
    )  # fmt: skip


async def test_bundles_are_compared_side_by_side(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each rests for a while between its looks."""
    monkeypatch.setattr(suspect_keys, "BUNDLE", 2)
    monkeypatch.setattr(suspect_keys, "COMPARED_MAX", 8)
    keys = own_keys(cluster, 11)
    seen: list[int] = []
    mended: list[bytes] = []
    done = asyncio.Event()

    def on_mended(keys_of_one: list[bytes], _found: Found) -> None:
        mended.extend(keys_of_one)
        if len(mended) == len(keys):
            done.set()

    suspects = queue_of(cluster, on_mended, settle_s=0.01, needs_proof=True)
    for key in keys:
        cluster.put(key, KeyState(1, stamp=0))
    cluster.own.on_look = lambda _look: seen.append(len(suspects._compared))
    suspects.swap(cluster.topology)
    suspects.want_all(keys)
    assert len(suspects) == len(keys)
    async with asyncio.timeout(10):
        await done.wait()
    assert sorted(mended) == sorted(keys)
    assert max(seen) == 8
    suspects.close()


async def test_keys_that_were_compared_before_do_not_hold_up_new_ones(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(suspect_keys, "COMPARED_MAX", 1)
    monkeypatch.setattr(suspect_keys, "STILL_S", 0)
    new, *known = own_keys(cluster, 3)
    for key in (new, *known):
        cluster.put(key, KeyState(1, stamp=1))
    rests, done = asyncio.Event(), asyncio.Event()
    looks = cluster.own.verbs()["key_looks"]

    async def look(keys: list[bytes]) -> Any:
        """The keys of before are looked at for as long as any other is in doubt."""
        if keys[0] in known and len(keys) == 1:
            rests.set()
            await done.wait()
        return await looks(keys)

    monkeypatch.setattr(cluster.own, "verbs", lambda: {"key_looks": look})
    suspects = queue_of(cluster, lambda keys, _found: done.set() if keys == [new] else None, settle_s=0)
    suspects.swap(cluster.topology)
    suspects.want_when_still(known, 3600)
    async with asyncio.timeout(10):
        await rests.wait()
        suspects.want(new)
        await done.wait()
    suspects.close()


async def test_what_looked_equal_while_this_node_lacked_writes_is_looked_at_again(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(suspect_keys, "AGAIN_S", 0)
    (key,) = own_keys(cluster, 1)
    cluster.put(key, KeyState(1, stamp=1))
    mended: list[bytes] = []
    done = asyncio.Event()

    def on_mended(keys: list[bytes], _found: Found) -> None:
        mended.extend(keys)
        done.set()

    suspects = queue_of(cluster, on_mended, settle_s=0, needs_proof=True)
    answers = iter([False, True])  # known only when the first comparison ends
    suspects.is_early = lambda: next(answers, False)
    suspects.swap(cluster.topology)
    suspects.want(key)
    async with asyncio.timeout(10):
        await done.wait()
    assert mended == [key]
    assert cluster.own.looks >= 2
    suspects.close()


async def test_keys_that_were_compared_too_early_stay_before_those_that_wait(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first ones are the likeliest to differ."""
    monkeypatch.setattr(suspect_keys, "AGAIN_S", 0)
    monkeypatch.setattr(suspect_keys, "BUNDLE", 1)
    monkeypatch.setattr(suspect_keys, "COMPARED_MAX", 1)
    keys = own_keys(cluster, 3)
    for key in keys:
        cluster.put(key, KeyState(1, stamp=1))
    mended: list[bytes] = []
    done = asyncio.Event()

    def on_mended(some: list[bytes], _found: Found) -> None:
        mended.extend(some)
        if len(mended) == len(keys):
            done.set()

    suspects = queue_of(cluster, on_mended, settle_s=0)
    answers = iter([False, True])
    suspects.is_early = lambda: next(answers, False)
    suspects.swap(cluster.topology)
    suspects.want_all(keys)
    async with asyncio.timeout(10):
        await done.wait()
    assert mended == keys
    assert list(suspects) == []
    suspects.close()


async def test_keys_that_were_written_all_the_time_are_compared_as_soon_as_they_are_not(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(suspect_keys, "STILL_S", 0.001)
    (key,) = own_keys(cluster, 1)
    cluster.own.on_look = lambda look: cluster.put(key, KeyState(min(look, 5), stamp=min(look, 5)))
    done = asyncio.Event()
    suspects = queue_of(cluster, lambda _keys, _found: done.set(), settle_s=0)
    suspects.swap(cluster.topology)
    suspects.want_when_still([key], 3600)
    assert len(suspects) == 1
    async with asyncio.timeout(10):
        await done.wait()
    assert cluster.own.looks > 5
    suspects.close()


async def test_keys_of_a_silent_node_are_compared_as_soon_as_it_answers(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(suspect_keys, "BACK_S", 0.001)
    (key,) = own_keys(cluster, 1)
    cluster.put(key, KeyState(1, stamp=1))
    away = cluster.peers[0].address
    found: list[Found] = []
    done = asyncio.Event()
    ask = cluster.call

    async def call(address: str, verb: str, *args: Any, timeout_ms: int = 0) -> Any:
        """Back when it has been seen to be away."""
        try:
            return await ask(address, verb, *args, timeout_ms=timeout_ms)
        finally:
            if verb == "ping":
                cluster.dead.clear()

    def on_mended(keys: list[bytes], of_bundle: Found) -> None:
        found.append(of_bundle)
        if of_bundle.silent:
            suspects.want_when_back(keys, of_bundle.silent, 3600)
        else:
            done.set()

    suspects = queue_of(cluster, on_mended, settle_s=0)
    monkeypatch.setattr(cluster, "call", call)
    cluster.dead.add(away)
    suspects.swap(cluster.topology)
    suspects.want(key)
    async with asyncio.timeout(10):
        await done.wait()
    assert [of_bundle.silent for of_bundle in found] == [{away}, set()]
    suspects.close()


def test_bundles_of_one_time_rest_equally_long() -> None:
    rests = Rests(0.5, 3)
    assert [rests.next(now_s) for now_s in (10, 10.1, 10.6, 10.7, 12, 15, 20)] == [0.5, 0.5, 1, 1, 2, 3, 3]
    rests.end()
    assert rests.next(20) == 0.5


async def test_keys_whose_comparison_fails_stay_in_doubt_and_cost_others_nothing(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(suspect_keys, "BUNDLE", 2)
    monkeypatch.setattr(suspect_keys, "FAILED_S", 0)
    keys = own_keys(cluster, 6)
    for key in keys:
        cluster.put(key, KeyState(1, stamp=1))
    mended: list[bytes] = []
    done = asyncio.Event()

    def on_look(look: int) -> None:
        if look == 2:
            raise ZeroDivisionError("a defect")

    def on_mended(some: list[bytes], _found: Found) -> None:
        mended.extend(some)
        if len(mended) == len(keys):
            done.set()

    cluster.own.on_look = on_look
    suspects = queue_of(cluster, on_mended, settle_s=0)
    suspects.swap(cluster.topology)
    suspects.want_all(keys)
    async with asyncio.timeout(10):
        await done.wait()
    assert sorted(mended) == sorted(keys)
    assert "a defect" in caplog.text
    suspects.close()
