"""A machine is lost for good during a change. `make accept TOPIC=moves_lost` covers every state and victim."""

import shutil

import pytest

from tests.kit import damage
from tests.kit.nodes import wait_for
from tests.kit.scenarios.lost_machine import LostMachine, replace_machine, wait_healthy
from tests.kit.scenarios.moves import (
    QUICK,
    address,
    begin,
    change,
    crash,
    fill,
    is_ready,
    order,
    read,
    start_waiting,
    started,
    wait_equal_racks,
    wait_stable,
)


@pytest.mark.slow
def test_recover_ends_a_pause_that_has_lost_one_of_two_racks(nodes):
    case = LostMachine(nodes, "racks", "other-replica")
    case.lose("switching")
    wait_for(lambda: not is_ready(case.survivor), 60)
    assert "cannot learn the outcome" in str(case.survivor.call("get", "filler:1"))
    lines = case.wait_shown().splitlines()
    assert lines[:2] == ["topology change: it cannot finish switching", f"  waits for {address(case.victim)}"]
    case.declare_lost()
    wait_for(lambda: is_ready(case.survivor), 60)


@pytest.mark.slow
def test_a_machine_that_is_replaced_with_its_file_from_before_a_change_becomes_healthy(nodes):
    first, second = started(nodes, {"dc1": {"r1": 1, "r2": 1}}, **QUICK)
    values = fill(first, 100)
    change(first, add=start_waiting(nodes, first, [("dc1", "r1")]))
    crash(first)
    replace_machine(first)
    wait_healthy(second)
    wait_healthy(first)
    assert read(first, list(values)) == values


@pytest.mark.slow
def test_a_replaced_first_node_whose_file_names_no_peer_never_serves_alone(nodes):
    (first,) = started(nodes, {"dc1": {"r1": 1}}, **QUICK)
    values = fill(first, 10)
    others = start_waiting(nodes, first, [("dc1", "r2"), ("dc1", "r3")])
    change(first, add=others)
    crash(first)
    shutil.rmtree(first.conf["data_dir"])
    wait_for(lambda: others[0].call("set", "meanwhile", 1) == b"OK", 30)
    first.start(wait=False)

    def connected():
        try:
            return first.connect(60)
        except OSError:
            return None

    with wait_for(connected, 60) as client:  # these requests are the first that it gets
        client.send("get", "filler:1")
        client.send("set", "early", 1)
        replies = client.reply(), client.reply()
    assert replies[0] is not None
    wait_equal_racks([first, *others])
    assert read(others[0], [*values, b"early"]) == values | ({b"early": b"1"} if replies[1] == b"OK" else {})


@pytest.mark.slow
def test_an_added_node_sets_its_copy_aside_if_its_source_is_declared_lost(nodes):
    first, source = started(nodes, {"dc1": {"r1": 2}}, **QUICK, datastore_persistence="aof_everysec")
    fill(first, 600)
    (new,) = start_waiting(nodes, first, [("dc1", "r1")])
    begin(first, add=[new], remove=[source], rate=20_000)
    with source.store() as theirs, new.store() as own:
        lost = set(theirs.call("keys", "filler:*"))
        copied = wait_for(lambda: lost.intersection(own.call("keys", "filler:*")), 30)
    crash(source)
    wait_for(lambda: order(first)["unreachable"], 30)
    done = first.command("recover", "--lost", source.host, "--yes", "--conf", str(first.conf_path), timeout_s=90)
    assert done.returncode == 0, done.stderr
    wait_stable(first, 60)
    saved = (damage.data_dir(new) / "set-aside-conflicts").read_bytes()
    assert all(key + b"\r\n" in saved for key in copied)
    wait_for(lambda: f"at {address(new)}" in first.command("health", "--conf", str(first.conf_path)).stdout, 30)


@pytest.mark.slow
def test_the_replacement_of_the_only_new_owner_gets_the_moved_keys(nodes):
    first, second = started(nodes, {"dc1": {"r1": 1, "r2": 1}}, **QUICK, datastore_persistence="aof_everysec")
    change(first, remove=[second])
    second.stop()
    values, in_database = fill(first, 200), fill(first, 10, database=1)
    (new,) = start_waiting(nodes, first, [("dc1", "r1")])
    begin(first, add=[new], rate=20_000)
    (shard,) = wait_for(lambda: [one for one in (damage.data_dir(new) / "log").glob("*") if one.is_dir()], 30)
    (shard / "terms.new").mkdir()  # so its log cannot begin, and the former owner deletes nothing
    wait_for(lambda: order(first)["state"] == "cleaning", 60)
    crash(new)
    replace_machine(new)
    wait_for(lambda: order(new)["last_copies"] and not order(new)["returning_keys"], 60)
    assert (read(new, list(values)), read(new, list(in_database), 1)) == (values, in_database)
    done = new.command("recover", "--accept-loss", "--yes", "--conf", str(new.conf_path), timeout_s=90)
    assert done.returncode == 0, done.stderr
    wait_stable(new)


@pytest.mark.slow
def test_a_datacenter_that_is_restored_from_before_a_change_keeps_its_new_writes(nodes):
    layout = {"dc1": {"r1": 1}, "dc2": {"r1": 1}}
    first, restored = started(nodes, layout, **QUICK, datastore_persistence="aof_everysec", debug_dc_delay_ms=0)
    assert (first.call("set", "deleted", 1), first.call("incr", "count")) == (b"OK", 1)
    wait_for(lambda: restored.call("get", "count") == b"1", 30)
    restored.stop()
    damage.keep_copy(restored)
    restored.start()
    assert (first.call("del", "deleted"), first.call("incrby", "count", 10)) == (1, 11)
    (new,) = start_waiting(nodes, first, [("dc1", "r1")])
    change(first, add=[new], remove=[first])
    for node in (first, restored, new):
        node.stop()
    damage.restore_copy(restored)
    restored.start()
    assert (restored.call("set", "added", 1), restored.call("incr", "count")) == (b"OK", 2)
    new.start()
    keys, wanted = [b"deleted", b"added", b"count"], {b"added": b"1", b"count": b"12"}
    wait_for(lambda: read(new, keys) == wanted, 60)
    wait_stable(restored)
    wait_equal_racks([new, restored])
