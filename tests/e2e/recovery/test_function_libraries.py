"""Function libraries at datastores that are full, outdated or foreign."""

import shutil

import pytest

from tests.e2e.log.stage import PATIENT, fault, leader_first, log_stage, stored, wait_role
from tests.kit.nodes import wait_for

pytestmark = pytest.mark.slow


def library(name, result):
    return f"#!lua name={name}\nredis.register_function('{name}', function() return {result} end)"


def wait_result(nodes, name, result):
    wait_for(lambda: all(stored(one, "FCALL", name, 0) == result for one in nodes), 15, f"{name} to return {result}")


def test_a_full_source_with_an_outdated_library_and_its_receiver_get_the_new_one():
    with log_stage(**PATIENT) as stage:
        leader, source, receiver = nodes = leader_first(stage.cluster)
        assert leader.call("INCR", "n") == 1 and leader.call("FUNCTION", "LOAD", library("f", 1)) == b"f"
        wait_result(nodes, "f", 1)
        assert stored(source, "CONFIG", "SET", "maxmemory", 1) == b"OK"
        assert leader.call("FUNCTION", "LOAD", "REPLACE", library("f", 2)) == b"f"
        wait_result([receiver], "f", 2)
        stored(receiver, "FLUSHALL", "SYNC")
        receiver.logged("the sync is complete", 60)
        assert stored(source, "CONFIG", "SET", "maxmemory", 0) == b"OK"
        wait_result([source], "f", 2)
        wait_result([receiver], "f", 2)


def test_a_node_whose_datastore_refuses_a_new_library_does_not_run_the_old_one():
    with log_stage(**PATIENT) as stage:
        leader, full, _ = nodes = leader_first(stage.cluster)
        assert leader.call("FUNCTION", "LOAD", library("f", 1)) == b"f"
        wait_result(nodes, "f", 1)
        assert stored(full, "CONFIG", "SET", "maxmemory", 1) == b"OK"
        assert leader.call("FUNCTION", "LOAD", "REPLACE", library("f", 2)) == b"f"
        wait_for(lambda: full.call("FCALL", "f", 1, "k") == 2, 15, "the new code")


def test_fcall_runs_the_new_code_although_the_leaders_datastore_has_refused_it_too():
    with log_stage(**PATIENT) as stage:
        leader, refusing, other = nodes = leader_first(stage.cluster)
        with_second = library("f", "%d") + " redis.register_function('%s', function() return 0 end)"
        assert leader.call("FUNCTION", "LOAD", with_second % (1, "removed")) == b"f"
        wait_result(nodes, "f", 1)
        for node in (leader, refusing):
            assert stored(node, "ACL", "SETUSER", "default", "-function|load") == b"OK"
        assert other.call("FUNCTION", "LOAD", "REPLACE", with_second % (2, "added")) == b"f"
        wait_for(lambda: [one.call("FCALL", "f", 1, "k") for one in nodes] == [2] * 3, 15, "the new code")
        assert stored(leader, "FCALL", "f", 0) == 1
        assert {str(one.call("FCALL", "removed", 1, "k")) for one in (leader, refusing)} == {"ERR Function not found"}


def test_a_foreign_datastore_and_the_cluster_keep_their_own_libraries():
    with log_stage(external_stores=True, **PATIENT) as stage:
        leader, other, foreign = nodes = leader_first(stage.cluster)
        assert leader.call("INCR", "n") == 1 and leader.call("FUNCTION", "LOAD", library("f", 1)) == b"f"
        wait_result(nodes, "f", 1)
        stage.cluster.wait_equal()
        with fault(stage, "term-node", foreign):
            shutil.rmtree(foreign.conf["data_dir"])
            stored(foreign, "FLUSHALL")
            stored(foreign, "SET", "theirs", 1)
            for name in ("f", "theirs"):
                stored(foreign, "FUNCTION", "LOAD", "REPLACE", library(name, 9))
        wait_for(lambda: "not from this cluster" in str(foreign.status()["problems"]), 30, "the foreign keys")
        wait_for(lambda: foreign.call("FCALL", "f", 1, "k") == 1, 15, "the cluster's code")
        assert (stored(foreign, "FCALL", "f", 0), len(stored(other, "FUNCTION", "LIST"))) == (9, 1)
        stored(foreign, "FLUSHALL")
        wait_role(foreign, "follower")
        wait_result(nodes, "f", 1)
