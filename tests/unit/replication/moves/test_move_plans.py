"""The planner: which tokens the nodes get, and which changes are refused."""

import json

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dynomite_mp.errors import TopologyError
from dynomite_mp.protocol.log.moves import Facts
from dynomite_mp.replication.moves import planner, review
from dynomite_mp.replication.moves.cluster_map import ClusterMap, MapNode, layout_of
from dynomite_mp.replication.moves.planner import Changes, share_of, target_of
from dynomite_mp.replication.moves.ports import Stored
from dynomite_mp.replication.moves.ranges import common, union, without

SPACE = 2**32


def node(name, rack="r1", *tokens, dc="dc1"):
    return MapNode(name, dc, rack, name, 1, tokens)


def even(racks, size, space=SPACE):
    return tuple(
        node(f"n{rack}.{place}", f"r{rack}", space // size * place) for rack in range(racks) for place in range(size)
    )


def moved(before, after, space=SPACE):
    old, new = layout_of(before, 0), layout_of(after, 0)
    return sum(share_of(without(new.ranges_of(one), old.ranges_of(one)), space) for one in new.nodes)


def tokens_in(ranges):
    return {token for first, last in ranges for token in range(first, last + 1)}


RANGES = st.lists(st.tuples(st.integers(0, 30), st.integers(0, 30)).map(sorted).map(tuple), max_size=4).map(union)


@given(RANGES, RANGES)
def test_ranges_behave_as_sets(one, other):
    assert tokens_in(union(one, other)) == tokens_in(one) | tokens_in(other)
    assert tokens_in(common(one, other)) == tokens_in(one) & tokens_in(other)
    assert tokens_in(without(one, other)) == tokens_in(one) - tokens_in(other)


@settings(deadline=None, max_examples=25)
@given(st.integers(1, 5), st.sampled_from([SPACE, 2**14]), st.lists(st.integers(-1, 8), min_size=1, max_size=6))
def test_shares_stay_equal_and_only_the_share_of_one_node_moves(size, space, steps):
    nodes = even(1, size, space)
    for number, step in enumerate(steps):
        is_removal = step % 2 and len(nodes) > 1
        added, removed = ([], [nodes[step % len(nodes)]]) if is_removal else ([node(f"new{number}", "r0")], [])
        after = target_of(nodes, added, removed, space, rebalance=False)
        shares = [share_of(layout_of(after, 0).ranges_of(one.id), space) for one in after]
        assert shares == pytest.approx([1 / len(after)] * len(after), rel=0.06)
        assert moved(nodes, after, space) == pytest.approx(1 / max(len(nodes), len(after)), rel=0.06)
        nodes = after


def test_racks_that_grow_together_or_in_turn_get_the_same_tokens():
    before, added = even(3, 2), [node(f"new{rack}", f"r{rack}") for rack in range(3)]
    together, in_turn = target_of(before, added, (), SPACE, rebalance=False), before
    for one in added:
        in_turn = target_of(in_turn, [one], (), SPACE, rebalance=False)
    assert together == in_turn
    assert len(layout_of(together, 0).shards["dc1"]) == 3


def test_a_replacement_and_a_new_rack_take_existing_tokens():
    before = even(2, 2)
    added = [node("twin", "r0"), node("a", "r9"), node("b", "r9")]
    after = {one.id: one.tokens for one in target_of(before, added, [before[1]], SPACE, rebalance=False)}
    assert (after["twin"], after["n0.0"], {after["a"], after["b"]}) == (before[1].tokens, (0,), {(0,), (2**31,)})


def test_rebalancing_changes_only_uneven_racks():
    assert target_of(even(3, 3), (), (), SPACE, rebalance=True) == even(3, 3)
    after = target_of((node("a", "r1", 0), node("b", "r1", 1000)), (), (), SPACE, rebalance=True)
    assert share_of(layout_of(after, 0).ranges_of("b"), SPACE) == pytest.approx(0.5)


def facts_of(current, **changes):
    facts = Facts(0, "dc1", "r0", True, review.places_of(current), {"hash": "murmur"}, "", 100, 1000, False, ())
    found = {one.address: facts for one in current.nodes}
    return found | {"new:1": facts._replace(is_member=False, keys=0)._replace(**changes)}


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"keys": 1}, "has keys in its datastore"),
        ({"is_member": True}, "does not wait to be added"),
        ({"settings": {"hash": "crc32"}}, "has another hash"),
        ({"objection": "it objects"}, "cannot take part: it objects"),
        ({"has_leftovers": True}, "is still deleting keys"),
    ],
    ids=["keys", "member", "hash", "objection", "cleaning"],
)
def test_an_unfit_node_is_not_added(changes, reason):
    current = ClusterMap(1, 1, 0, even(2, 1))
    assert review.reviewed(current, Changes(add=("new:1",)), facts_of(current), (), SPACE, 7).version == 2
    with pytest.raises(TopologyError, match=reason):
        review.reviewed(current, Changes(add=("new:1",)), facts_of(current, **changes), (), SPACE, 7)


@pytest.mark.parametrize(
    ("max_mib", "evicts", "outcome"),
    [(0, False, ""), (300, False, ""), (210, False, "warning"), (150, True, "warning"), (150, False, "refusal")],
)
def test_a_plan_shows_that_the_remaining_node_has_too_little_memory(max_mib, evicts, outcome):
    current = ClusterMap(1, 1, 0, even(1, 2))
    memory = {"size_bytes": 100 << 20, "used_bytes": 100 << 20, "max_bytes": max_mib << 20, "evicts": evicts}
    facts = {address: one._replace(**memory) for address, one in facts_of(current).items()}
    wanted = review.reviewed(current, Changes(remove=("n0.1:1",)), facts, (), SPACE, 7)
    plan, text = review.described(current, wanted, facts, SPACE), "n0.0:1 would need about 200.0 MiB of memory"
    assert (text in plan["refusal"]) == (outcome == "refusal")
    assert (text in " ".join(plan["warnings"])) == (outcome == "warning")


@pytest.mark.parametrize(("max_mib", "is_refused"), [(50, True), (500, False)])
def test_keys_that_were_safe_from_eviction_must_fit_into_a_new_node_that_evicts(max_mib, is_refused):
    current = ClusterMap(1, 1, 0, even(1, 2))
    facts = facts_of(current, max_bytes=max_mib << 20, evicts=True)
    facts |= {node.address: facts[node.address]._replace(size_bytes=100 << 20) for node in current.nodes}
    wanted = review.reviewed(current, Changes(add=("new:1",), remove=("n0.1:1",)), facts, (), SPACE, 7)
    plan = review.described(current, wanted, facts, SPACE)
    assert ("new:1 would need" in plan["refusal"]) == is_refused and review.EVICTS % "new:1" in plan["warnings"]


@pytest.mark.parametrize("has_policy", [False, True], ids=["noeviction", "a policy without a limit"])
def test_a_new_node_that_evicts_needs_room_for_all_keys_of_its_source(has_policy):
    current = ClusterMap(1, 1, 0, even(1, 1))
    facts = facts_of(current, max_bytes=80 << 20, evicts=True)
    facts["n0.0:1"] = facts["n0.0:1"]._replace(size_bytes=100 << 20, evicts=has_policy)
    wanted = review.reviewed(current, Changes(add=("new:1",)), facts, (), SPACE, 7)
    assert "new:1 would need about 100" in review.described(current, wanted, facts, SPACE)["refusal"]


@pytest.mark.parametrize(
    ("racks", "evicting", "changes", "is_refused"),
    [
        (2, ["n1.0:1"], Changes(remove=("n0.0:1",)), True),
        (2, ["n1.0:1"], Changes(add=("new:1",)), True),
        (2, ["n1.0:1"], Changes(remove=("n1.0:1",)), False),
        (3, ["n1.0:1"], Changes(remove=("n0.0:1",)), False),
        (2, ["n0.0:1", "n1.0:1"], Changes(remove=("n0.0:1",)), False),
    ],
)
def test_a_rack_that_evicts_does_not_replace_the_last_whole_copy(racks, evicting, changes, is_refused):
    current = ClusterMap(1, 1, 0, even(racks, 1))
    facts = {
        address: one._replace(used_bytes=1 << 20, max_bytes=4 << 20, evicts=address in evicting)
        for address, one in facts_of(current).items()
    }
    if is_refused:
        with pytest.raises(TopologyError, match="would delete the last copies"):
            review.reviewed(current, changes, facts, (), SPACE, 7)
    else:
        assert review.reviewed(current, changes, facts, (), SPACE, 7)


def test_the_map_of_a_change_lists_the_nodes_that_may_be_missing_keys():
    current = ClusterMap(1, 1, 0, even(3, 1))
    facts = facts_of(current)
    facts["n0.0:1"] = facts["n0.0:1"]._replace(evicts=True, max_bytes=1 << 30)
    facts["n1.0:1"] = facts["n1.0:1"]._replace(has_evicted=True)
    wanted = review.reviewed(current, Changes(remove=("n0.0:1",)), facts, (), SPACE, 7)
    assert wanted.evicting == wanted.paused().resumed().evicting == ("n0.0", "n1.0")
    assert wanted.switched().evicting == wanted.aborted().evicting == ()


@pytest.mark.parametrize(("racks", "warns"), [(1, True), (2, False)])
def test_a_plan_asks_to_name_a_peer_in_the_file_of_a_single_node(racks, warns):
    current = ClusterMap(1, 1, 0, even(racks, 1))
    facts = facts_of(current)
    wanted = review.reviewed(current, Changes(add=("new:1",)), facts, (), SPACE, 7)
    assert (review.NAMES_NO_PEER % "n0.0:1" in review.described(current, wanted, facts, SPACE)["warnings"]) == warns


def test_a_lost_datacenter_gets_new_nodes_in_a_second_change():
    places = ("a", "dc1"), ("b", "dc2"), ("c", "dc2")
    kept, lost, new = (MapNode(host, dc, "r0", host, 1, (0,)) for host, dc in places)
    with pytest.raises(TopologyError, match="in a second one"):
        planner.check_copies(ClusterMap(1, 1, 0, (kept, lost)), [lost], (kept, new))


def test_the_last_replica_of_a_shard_cannot_be_declared_lost():
    current = ClusterMap(1, 1, 0, even(2, 2))
    lost = planner.selected(current.nodes, ["n0.0:1", "n1.0:1"])
    planner.check_copies(current, lost[:1], current.nodes)
    with pytest.raises(TopologyError, match=r"are only on n\d.0:1, n\d.0:1"):
        planner.check_copies(current, lost, current.nodes)


def test_a_datacenter_that_is_a_home_is_not_removed():
    current = ClusterMap(1, 1, 0, (node("a", "r1", 0), node("b", "r1", 0, dc="dc2")))
    with pytest.raises(TopologyError, match="datacenter dc2 is a home"):
        review.reviewed(current, Changes(remove=("dc2",)), facts_of(current), ["dc2"], SPACE, 7)


def test_the_stored_map_is_read_back_and_a_damaged_one_is_refused():
    current = ClusterMap(1, 1, 0, even(2, 1))
    stored = Stored(current, "n0.0", (3, "a"), (2, "b"), current.begun(even(1, 1), ["n1.0"], 5, 0), held=((1, 9),))
    assert Stored.decode(stored.encode()) == stored
    released = json.loads(stored.encode()) | {"format": 1}
    del released["data_store"], released["has_local_tags"], released["datastore_address"]
    assert Stored.decode(json.dumps(released).encode()) == stored
    for content in (b"", b"[]", b'{"format": 1}', stored.encode().replace(b'"format": 2', b'"format": 3')):
        with pytest.raises(ValueError, match=r"."):
            Stored.decode(content)
