"""The replication log while nodes stop, hang or are partitioned. tests/unit/replication/log has more, in virtual
time."""

import shutil
import time

import pytest

from tests.e2e.log.stage import PATIENT, at_level, fault, is_error, leader_first, log_stage, stored, total, wait_role
from tests.kit.cluster import counters_of, is_normal, rack_of, rest
from tests.kit.nodes import wait_for


@pytest.mark.parametrize("name", ["term-node", "kill-node", "kill-io"])
def test_the_first_write_after_the_leader_of_an_idle_cluster_has_ended_succeeds(name):
    with log_stage(**PATIENT) as stage:
        leader, other, _ = leader_first(stage.cluster)
        assert other.call("INCR", "n") == 1
        with fault(stage, name, leader), other.connect(30) as client:
            assert client.call("INCR", "n") == 2
        stage.cluster.wait_equal()
        assert total(stage.cluster, "log_unclean_elections") == 0


def test_wait_counts_the_racks_that_have_the_write():
    with log_stage(**PATIENT) as stage:
        _, node, victim = leader_first(stage.cluster)
        with node.connect(30) as client:
            assert (client.call("SET", "k", 1), client.call("WAIT", 2, 20_000)) == (b"OK", 2)
            assert [stored(one, "GET", "k") for one in stage.cluster.nodes] == [b"1"] * 3
            with fault(stage, "kill-node", victim):
                assert (client.call("SET", "k", 2), client.call("WAIT", 1, 20_000)) == (b"OK", 1)
                assert client.call("WAIT", 2, 100) == 1
            assert client.call("WAIT", 2, 20_000) == 2
            assert stored(victim, "GET", "k") == b"2"


@pytest.mark.slow
def test_a_write_that_is_refused_in_a_partition_has_no_effect():
    with log_stage() as stage:
        node, other, _ = leader_first(stage.cluster)
        with at_level(node, "DC_QUORUM") as minority, at_level(other, "DC_QUORUM") as majority:
            assert (majority.call("RPUSH", "jobs", "a", "b"), majority.call("SET", "k", "acknowledged")) == (2, b"OK")
            with fault(stage, "partition", node):
                wait_role(node, "isolated")
                for words in (("RPOP", "jobs"), ("SET", "lock", "me", "NX"), ("SET", "k", "refused"), ("GET", "k")):
                    assert is_error(minority.call(*words), "nothing was executed"), words
            stage.cluster.wait_leading()
            assert minority.call("MGET", "k", "lock") == [b"acknowledged", None]
            assert minority.call("LLEN", "jobs") == 2
        stage.cluster.wait_equal()


@pytest.mark.slow
def test_both_sides_of_a_partition_serve_dc_one_and_are_merged():
    with log_stage() as stage:
        node, other, _ = leader_first(stage.cluster)
        assert (node.call("RPUSH", "jobs", "a", "b", "c"), node.call("INCR", "n")) == (3, 1)
        with fault(stage, "partition", node):
            wait_role(node, "isolated")
            for side, name in ((node, "minority"), (other, "majority")):
                with side.connect(30) as client:
                    assert (client.call("INCR", "n"), client.call("LPOP", "jobs")) == (2, b"a")
                    for words in (("SET", "k"), ("SADD", "set"), ("ZADD", "sorted", 1), ("APPEND", "text")):
                        assert not is_error(client.call(*words, name))
                    assert client.call("EVAL", "return redis.call('HSET', KEYS[1], ARGV[1], 1)", 1, "hash", name) == 1
        stage.cluster.wait_leading()
        stage.cluster.wait_equal()
        assert node.call("MGET", "n", "k", "text") == [b"3", b"majority", b"majority"]
        assert node.call("LRANGE", "jobs", 0, -1) == [b"b", b"c"]
        assert [node.call("SCARD", "set"), node.call("ZCARD", "sorted"), node.call("HLEN", "hash")] == [2, 2, 2]


@pytest.mark.slow
def test_a_key_whose_expiry_was_extended_is_whole_at_a_node_that_returns_after_the_first_deadline():
    with log_stage(external_stores=True, **PATIENT) as stage:
        leader, _, node = leader_first(stage.cluster)
        assert (leader.call("HSET", "hash", "old", 1), leader.call("PEXPIRE", "hash", 4000)) == (1, 1)
        wait_for(lambda: stored(node, "PTTL", "hash") > 0)
        with fault(stage, "kill-node", node):
            assert (leader.call("EXPIRE", "hash", 600), leader.call("HSET", "hash", "new", 2)) == (1, 1)
            wait_for(lambda: not stored(node, "EXISTS", "hash"))
        wait_role(node, "follower")
        assert stored(node, "HLEN", "hash") == 2 and counters_of(node)["log_full_syncs"] == 0
        stage.cluster.wait_equal()


@pytest.mark.slow
def test_a_node_with_a_wrong_clock_is_reported_does_not_lead_and_recovers():
    with log_stage() as stage:
        node, other, _ = leader_first(stage.cluster)
        stage.clock_jump_ms = 3000
        with fault(stage, "clock-jump", node):
            for one in (node, other):
                wait_for(lambda one=one: "clock" in str(one.status()["problems"]), 30, "a problem in the status")
            assert stage.cluster.leader_of(b"lock") is not node
            assert node.call("SET", "lock", "first", "NX", "PX", 600_000) == b"OK"
            assert 598_000 < stored(other, "PTTL", "lock") <= 600_000
            assert (node.call("SET", "k", "earlier"), node.call("WAIT", 1, 20_000)) >= (b"OK", 1)
        assert (other.call("SET", "k", "later"), other.call("WAIT", 1, 20_000)) >= (b"OK", 1)
        wait_for(lambda: is_normal(node) and not node.status()["problems"], 30, "the node to recover")
        assert node.call("GET", "k") == b"later"


@pytest.mark.slow
def test_a_forced_election_lets_the_last_rack_lead_and_a_new_rack_follow_it():
    with log_stage(**PATIENT) as stage:
        gone, replaced, node = leader_first(stage.cluster)
        with at_level(node, "DC_QUORUM") as client, fault(stage, "kill-node", gone):
            assert client.call("INCR", "n") == 1
            with fault(stage, "kill-node", replaced):
                shutil.rmtree(replaced.conf["data_dir"])
                wait_role(node, "isolated")
                assert node.call("INCR", "n") == 2
                assert "OK" in rest(node, "/election/force")
                wait_role(node, "leader")
            wait_role(replaced, "follower")
            assert (client.call("INCR", "n"), counters_of(node)["log_unclean_elections"]) == (3, 1)
        stage.cluster.wait_leading()
        assert [stored(one, "GET", "n") for one in stage.cluster.nodes] == [b"3"] * 3


@pytest.mark.slow
@pytest.mark.parametrize("name", ["term-node", "kill-node"])
@pytest.mark.parametrize("persistence", ["aof_everysec", "none"])
def test_a_cluster_serves_again_after_all_its_nodes_have_ended(name, persistence):
    with log_stage(datastore_persistence=persistence, **PATIENT) as stage:
        first, second, third = leader_first(stage.cluster)
        assert second.call("INCR", "n") == 1
        with fault(stage, name, first), fault(stage, name, second), fault(stage, name, third):
            pass
        stage.cluster.wait_leading()
        assert third.call("INCR", "n") == (1 if persistence == "none" else 2)
        stage.cluster.wait_equal()


@pytest.mark.slow
@pytest.mark.parametrize("name", ["kill-node", "term-node", "pause-node", "kill-datastore"])
def test_a_blocked_client_gets_its_job_from_the_next_leader(name):
    with log_stage("3x2", io_workers=2) as stage:
        cluster = stage.cluster
        leader, follower, _ = leader_first(cluster, b"jobs")
        neighbour = next(node for node in cluster.racks[rack_of(leader)] if node is not leader)
        with neighbour.connect(30) as first, follower.connect(30) as second:
            for waiter in (first, second):
                waiter.send("BLPOP", "jobs", 0)
            for node in (neighbour, follower):
                wait_for(lambda node=node: b"blocked_clients:1" in node.call("INFO", "clients"))
            with fault(stage, name, leader), follower.connect(30) as producer:
                assert producer.call("RPUSH", "jobs", "a", "b") == 2
                assert sorted([first.reply(), second.reply()]) == [[b"jobs", b"a"], [b"jobs", b"b"]]
        cluster.wait_equal()


@pytest.mark.slow
def test_a_leader_that_is_put_on_standby_hands_over_and_catches_up_afterwards():
    with log_stage(**PATIENT) as stage:
        leader, other, _ = leader_first(stage.cluster)
        assert "OK" in rest(leader, "/state/standby")
        wait_role(leader, "no datastore")
        assert (other.call("INCR", "n"), stored(leader, "GET", "n")) == (1, None)
        assert "OK" in rest(leader, "/state/normal")
        assert leader.call("GET", "n") == b"1"
        stage.cluster.wait_equal()


@pytest.mark.slow
@pytest.mark.alone
def test_a_node_that_restarts_beside_a_majority_never_leads_alone():
    """The others have failed to connect so often that they try only once a second. A `peer_silence_ms` above that
    would hide the fault."""
    with log_stage() as stage:
        leader, _, node = leader_first(stage.cluster)
        for count in range(1, 7):
            node.stop()
            assert leader.call("INCR", "n") == count
            time.sleep(1.6 + count / 6)
            node.start()
            assert node.call("GET", "n") == b"%d" % count
        assert "serves DC_ONE by itself" not in node.log()
