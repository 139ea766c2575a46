"""When a node can serve, and which nodes it names."""

from collections import Counter

from dynomite_mp.protocol.log.messages import Contents, Status
from dynomite_mp.replication import serving
from dynomite_mp.replication.log.shards import Shard

FIRST, SECOND = Shard("first", ("a", "b", "c"), ()), Shard("second", ("d", "e", "f"), ())
FOLLOWER = Status(1, 1, "", 0, (1, 9), None, (1, 9), Contents.EXACT, False, True, True, 0)


def view(shard, reached, *, term=1, needs_quorum=True, linked="abcdef", **changed):
    """The first of the reached members leads, unless `term` is 0."""
    statuses = dict.fromkeys(reached, FOLLOWER) | changed
    if reached and term:
        in_sync = [member for member in reached if member not in changed]
        statuses[reached[0]] = FOLLOWER._replace(term=term, in_sync=in_sync, has_quorum=len(reached) > 1)
    return serving.view_with_log(shard, statuses, linked, needs_quorum=needs_quorum)


def test_an_isolated_leader_serves_only_dc_one():
    assert serving.obstacle_of([view(FIRST, "a", term=-1, needs_quorum=False)]) is None
    assert serving.obstacle_of([view(FIRST, "a", term=-1)]).is_election is False
    assert serving.obstacle_of([view(FIRST, "a")]).is_election is False


def test_a_majority_without_a_leader_is_an_election():
    assert serving.obstacle_of([view(FIRST, "bc", term=0)]).is_election


def test_a_shard_that_is_down_stops_only_the_smaller_side():
    views = [view(FIRST, "abc"), view(SECOND, "d", term=-1)]
    assert serving.obstacle_of(views) is None
    assert serving.obstacle_of([view(FIRST, "ab"), view(SECOND, "")]) is not None


def test_after_a_topology_change_the_masters_are_members_under_their_new_names():
    before, after = {"1": "a", "2": "b", "3": "c"}, {"2": "b.1", "3": "c.1", "4": "d.1"}
    assert serving.masters_after_change("b", "abc", before, after) == ["b.1"]
    assert serving.masters_after_change("a", "ac", before, after) == ["c.1"]
    assert serving.masters_after_change("a", "a", before, after) == ["b.1", "c.1", "d.1"]


def test_a_node_becomes_synced_only_with_a_link_to_each_running_replica():
    assert not serving.is_synced([view(FIRST, "bac", linked="ab", c=FOLLOWER)], "a", was_synced=False)
    assert serving.is_synced([view(FIRST, "ba", linked="ab")], "a", was_synced=False)
    assert not serving.is_synced([view(FIRST, "bac", linked="ab")], "a", was_synced=False)


def test_a_replica_that_only_the_leader_reaches_delays_a_new_node_and_no_synced_one():
    statuses = {"b": FOLLOWER._replace(term=1, in_sync="bac", has_quorum=True), "c": FOLLOWER}
    own = [serving.view_with_log(FIRST, statuses, "bc", needs_quorum=True)]
    assert not serving.is_synced(own, "c", was_synced=False)
    assert serving.is_synced(own, "c", was_synced=True)


def test_one_of_two_replicas_that_lose_their_link_stays_synced():
    assert serving.is_synced([view(FIRST, "bac", linked="ab")], "a", was_synced=True)
    assert not serving.is_synced([view(FIRST, "bac", linked="bc")], "c", was_synced=True)


def test_a_node_stays_synced_while_a_restarted_replica_has_no_link_to_it():
    assert serving.is_synced([view(FIRST, "bac", linked="bc")], "c", was_synced=True, newcomers="a")


def test_the_master_of_one_shard_is_its_leader():
    assert serving.masters_of([view(FIRST, "bac")], "a") == ["b"]


def test_a_node_that_is_syncing_or_stopping_is_not_named():
    syncing, stopping = FOLLOWER._replace(contents=Contents.LOST), FOLLOWER._replace(can_lead=False)
    views = [view(FIRST, "abc", b=syncing), view(SECOND, "def", f=stopping)]
    assert serving.masters_of(views, "b") == serving.readers_of(views) == ["a", "c", "d", "e"]


def test_clients_are_spread_and_only_those_of_a_lost_node_move():
    hosts = [f"10.0.{number // 250}.{number % 250}" for number in range(1200)]
    before = {host: serving.master_for(host, "abcdef") for host in hosts}
    assert all(150 < count < 250 for count in Counter(before.values()).values())
    assert {before[host] for host in hosts if serving.master_for(host, "abcde") != before[host]} == {"f"}
