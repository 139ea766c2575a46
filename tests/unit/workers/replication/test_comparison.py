"""A comparison between nodes that are dictionaries: what is divergent, whom it repairs, and what if a node fails."""

import asyncio
import random
from pathlib import Path

import pytest

from dynomite_mp.compat.fanout.incomplete_logs import stale_replicas
from dynomite_mp.config.reading import Address
from dynomite_mp.datastore.question import Detail
from dynomite_mp.errors import StoreError
from dynomite_mp.membership.topology import Node, Topology
from dynomite_mp.replication.repair.comparison import EVICTED_MS, KeyState, TokenRanges
from dynomite_mp.workers.base import DatastoreAddress
from dynomite_mp.workers.replication.repair import key_trees
from dynomite_mp.workers.replication.repair.key_repair import OWN
from dynomite_mp.workers.replication.repair.key_trees import KeyTrees
from dynomite_mp.workers.replication.store_client import StoreClient
from tests.unit.workers.replication.compared_nodes import REDIS, Cluster, own_keys, token_of


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Cluster:
    return Cluster(monkeypatch)


def test_every_own_token_has_one_peer_in_each_other_rack(cluster: Cluster) -> None:
    for key in own_keys(cluster, 200):
        racks = [peer.place for peer in cluster.peers if token_of(key) in peer.ranges]
        assert sorted(racks) == [("dc1", "r2"), ("dc1", "r3")]


def test_equal_replicas_cost_one_root_each(cluster: Cluster) -> None:
    for key in own_keys(cluster, 300):
        cluster.put(key, KeyState(7))
    found = cluster.run()
    assert (found.keys_compared, found.keys_suspected, found.keys_differing) == (600, 0, 0)
    assert found.peers_done == found.peers == len(cluster.peers)
    assert found.call_bytes < 1000


@pytest.mark.parametrize("seed", range(5))
def test_missing_changed_and_extra_keys_are_found_and_repaired(cluster: Cluster, seed: int) -> None:
    rng = random.Random(seed)
    keys = own_keys(cluster, 400)
    for key in keys[:300]:
        cluster.put(key, KeyState(rng.randint(1, 9), rng.choice([-1, 1000])))
    before = [dict(trees.held) for trees in cluster.trees.values()]
    damaged, extra = rng.sample(keys[:300], 40), rng.sample(keys[300:], 10)
    for key in (*damaged, *extra):
        victim = rng.choice(cluster.holders(key))
        if key in victim.held and rng.random() < 0.5:
            del victim.held[key]
        else:
            victim.held[key] = KeyState(100)
    found = cluster.run()
    assert found.keys_differing == found.keys_mended == len(damaged) + len(extra)
    assert sorted(key for _, key, _ in cluster.repaired) == sorted([*damaged, *extra])
    assert found.keys_left == 0
    assert [dict(trees.held) for trees in cluster.trees.values()] == before


def test_what_a_datastore_has_evicted_it_does_not_get_back(cluster: Cluster) -> None:
    evicted, changed = own_keys(cluster, 2)
    for key in (evicted, changed):
        cluster.put(key, KeyState(1))
        cluster.own.held[key] = KeyState(expires_ms=EVICTED_MS)
    cluster.holders(changed)[1].held[changed] = KeyState(2)
    found = cluster.run()
    assert (found.keys_suspected, found.keys_differing, found.keys_mended) == (2, 1, 1)
    assert [key for _, key, _ in cluster.repaired] == [changed]
    assert cluster.own.held[evicted] == KeyState(expires_ms=EVICTED_MS)


def test_a_datastore_that_evicts_is_filled_if_it_has_missed_writes(cluster: Cluster) -> None:
    (key,) = own_keys(cluster, 1)
    cluster.put(key, KeyState(1))
    cluster.own.held[key] = KeyState(expires_ms=EVICTED_MS)
    found = cluster.run(known_stale=[address for address, trees in cluster.trees.items() if trees is cluster.own])
    assert (found.keys_differing, found.keys_mended, cluster.own.held[key]) == (1, 1, KeyState(1))


def test_without_repairing_the_divergence_is_only_counted(cluster: Cluster) -> None:
    (key,) = own_keys(cluster, 1)
    cluster.put(key, KeyState(1))
    cluster.own.held[key] = KeyState(2)
    found = cluster.run(repairs=False)
    assert (found.keys_differing, found.keys_mended, found.keys_left) == (1, 0, 1)
    assert cluster.repaired == []


def test_a_write_on_its_way_is_no_divergence(cluster: Cluster) -> None:
    """The second replica has it at the second look."""
    (key,) = own_keys(cluster, 1)
    cluster.put(key, KeyState(1))
    late = cluster.holders(key)[1]
    late.held[key] = KeyState(2)

    def arrive(look: int) -> None:
        if look == 2:
            late.held[key] = KeyState(1)

    cluster.own.on_look = arrive
    found = cluster.run()
    assert (found.keys_suspected, found.keys_differing) == (1, 0)
    assert cluster.repaired == []


def test_a_key_that_keeps_changing_is_copied_only_to_a_replica_that_has_missed_writes(cluster: Cluster) -> None:
    (key,) = own_keys(cluster, 1)
    cluster.put(key, KeyState(1))
    restless = cluster.holders(key)[2]
    restless.held[key] = KeyState(2)

    def change(look: int) -> None:
        if key in restless.held and restless.held[key].digest != 1:
            restless.held[key] = KeyState(10 + look)

    cluster.own.on_look = change
    assert cluster.run().keys_differing == 0
    found = cluster.run(known_stale=[address for address, trees in cluster.trees.items() if trees is restless])
    assert (found.keys_differing, found.keys_mended) == (1, 1)


def test_a_dead_peer_is_named_and_the_others_are_repaired(cluster: Cluster) -> None:
    keys = own_keys(cluster, 20)
    for key in keys:
        cluster.put(key, KeyState(1))
        cluster.own.held[key] = KeyState(2)
    dead = next(peer.address for peer in cluster.peers if peer.place[1] == "r3")
    cluster.dead.add(dead)
    found = cluster.run()
    assert set(found.left_out) == {dead}
    assert found.keys_differing == found.keys_mended == len(keys)
    assert found.peers_done == found.peers - 1


def test_a_peer_that_is_being_filled_has_nothing_that_others_are_missing(cluster: Cluster) -> None:
    empty, dead = (next(peer.address for peer in cluster.peers if peer.place[1] == rack) for rack in ("r2", "r3"))
    cluster.dead.add(dead)
    cluster.filled.add(empty)
    found = cluster.run()
    assert set(found.left_out) == {empty, dead}
    assert found.silent == {dead, empty}


def test_only_the_compared_peer_makes_a_tree_but_all_are_judged(cluster: Cluster) -> None:
    (key,) = own_keys(cluster, 1)
    cluster.put(key, KeyState(1))
    cluster.own.held[key] = KeyState(2)
    one = next(peer.address for peer in cluster.peers if token_of(key) in peer.ranges)
    found = cluster.run(compared=[one])
    assert (found.peers, found.keys_differing, found.keys_mended) == (1, 1, 1)
    assert [address for address, _, _ in cluster.repaired] == [OWN], "the majority is against us"


def test_a_stale_replica_is_repaired_from_a_current_one(cluster: Cluster) -> None:
    """A write that only this node has, and no timestamps: the node was partitioned, and then restarted."""
    (key,) = own_keys(cluster, 1)
    cluster.own.held[key] = KeyState(2)
    others = [peer.address for peer in cluster.peers if token_of(key) in peer.ranges]
    cluster.run(known_stale=others)
    assert sorted(cluster.repaired) == sorted((address, key, (cluster.local.address,)) for address in others)
    cluster.repaired.clear()
    cluster.put(key, KeyState())
    holder = cluster.trees[others[1]].held[key] = KeyState(3)
    cluster.known_stale = {others[1]: [others[0], cluster.local.address]}
    cluster.run()
    assert sorted(cluster.repaired) == sorted((address, key, (others[1],)) for address in (OWN, others[0]))
    assert cluster.own.held[key] == holder


def test_a_datacenter_is_repaired_when_those_before_it_are(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its leader asks theirs what the value is."""
    cluster = Cluster(monkeypatch, third="dc2")
    (key,) = own_keys(cluster, 1)
    cluster.own.held[key] = KeyState(2)
    near, remote = (peer.address for peer in cluster.peers if token_of(key) in peer.ranges)
    cluster.refusing = {near}
    found = cluster.run(known_stale=(near, remote))
    assert found.keys_left == 1
    cluster.refusing, cluster.repaired, cluster.trees[remote].held = set(), [], {}
    found = cluster.run(known_stale=(near, remote))
    assert (found.keys_left, [address for address, _, _ in cluster.repaired]) == (0, [near, remote])


@pytest.mark.parametrize("lagging", [0, 1, 2])
def test_datacenters_repair_only_their_own_racks_while_writes_wait_between_them(
    monkeypatch: pytest.MonkeyPatch, lagging: int
) -> None:
    cluster = Cluster(monkeypatch, third="dc2")
    (key,) = own_keys(cluster, 1)
    own, near, remote = holders = cluster.holders(key)
    own.held[key], near.held[key], remote.held[key] = KeyState(2), KeyState(1), KeyState(3)
    holders[lagging].lagging = lambda: ["dc1" if holders[lagging] is remote else "dc2"]
    found = cluster.run()
    assert [trees.held[key].digest for trees in holders] == [2, 2, 3]
    assert found.keys_left == 1
    holders[lagging].lagging = lambda: ["dc3"]
    found = cluster.run()
    assert [trees.held[key].digest for trees in holders] == [2, 2, 2]
    assert found.keys_left == 0


def test_stale_replicas_are_known_by_replica_and_by_datacenter() -> None:
    nodes = [
        Node(dc, rack, f"10.{dc[2]}.{rack[1]}.1", 8101, (0,), is_local=(dc, rack) == ("dc1", "r1"))
        for dc in ("dc1", "dc2")
        for rack in ("r1", "r2")
    ]
    topology = Topology.build(nodes)
    assert stale_replicas(topology, ["10.1.2.1:8101"]) == {"10.1.2.1:8101"}
    assert stale_replicas(topology, ["dc2", "10.1.2.1:8101"]) == {"10.1.2.1:8101", "10.2.1.1:8101", "10.2.2.1:8101"}


def test_ranges_survive_the_message() -> None:
    ranges = TokenRanges(((0, 5), (9, 2**32 - 1)))
    assert TokenRanges.plain([[9, 2**32 - 1], [0, 5]]) == ranges


async def test_a_datastore_that_is_still_to_be_filled_is_not_compared(tmp_path: Path, monkeypatch) -> None:
    """Its node remembers writes that it has lost: it would win with a key that it does not have."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while await reader.read(1024):
            info = b"# Server\r\nrun_id:second\r\n"
            writer.write(b"$%d\r\n%s\r\n" % (len(info), info))

    path = str(tmp_path / "store")
    server = await asyncio.start_unix_server(serve, path)
    whole = [b"first"]
    monkeypatch.setattr(key_trees, "CONNECT_MS", 0)
    address = DatastoreAddress(Address("", 0, path), managed=True)
    trees = KeyTrees(lambda: StoreClient(address, REDIS), token_of, is_whole=lambda identity: identity in whole)
    for asked in (trees.states([b"k"]), trees.digest("t", [(0, 9)], 0)):
        with pytest.raises(StoreError, match="still being filled"):
            await asked
    whole.append(b"second")
    assert await trees.states([]) == {}
    monkeypatch.undo()
    monkeypatch.setattr(key_trees, "POLL_S", 0)
    catching_up = [False, False, True]
    trees = KeyTrees(lambda: StoreClient(address, REDIS), token_of, is_whole=lambda _: catching_up.pop(0))
    assert await trees.states([]) == {} and not catching_up
    server.close()


@pytest.mark.parametrize(("third", "detail"), [("dc1", Detail.PENDING), ("dc2", Detail.LAG)])
def test_pending_entries_are_compared_only_within_a_datacenter(monkeypatch, third: str, detail: Detail) -> None:
    cluster, asked = Cluster(monkeypatch, third), set()

    async def scan(_takes, _take, _rate, detail):
        asked.add(detail)

    for trees in cluster.trees.values():
        monkeypatch.setattr(trees, "_scan", scan)
    cluster.run()
    assert asked == {detail}
