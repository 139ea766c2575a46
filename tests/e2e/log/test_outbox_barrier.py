"""Commands that wait for the SETs in the outboxes of other nodes."""

import os
import signal
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

import pytest

from tests.e2e.log.stage import at_level, fault
from tests.kit.faults import both_ways, running_stage, signal_all
from tests.kit.load.bare_store import BareStore
from tests.kit.nodes import Resp

CONF = {"replication": "log", "peer_silence_ms": 20_000, "timeout": 25_000, "io_workers": 2, "admin_commands": "true"}


@pytest.fixture(scope="module")
def stage():
    """The racks have different tokens, so a flush of database 0 lists the keys."""
    with running_stage({"dc1": {"r1": "ooo", "r2": "o"}}, **CONF) as running:
        if not running.cuts.is_usable:
            pytest.skip("nftables cannot be used")
        running.cluster.wait_leading()
        yield running


def place(stage, prefix):
    """Return a key outside the shard of database 1, its owner, and a node that has neither shard."""
    owner, other = (one for one in stage.cluster.nodes if one not in stage.cluster.owners(b"k", database=1))
    return stage.cluster.key_of(owner, prefix), owner, other


def overtake(stage, prefix, database, *words):
    """Run a command while a SET is delayed, and return the key's value afterwards."""
    key, owner, other = place(stage, prefix)
    with at_level(other, "DC_ONE") as setter, at_level(owner, "DC_ONE") as client, ThreadPoolExecutor() as pool:
        assert setter.call("SELECT", database) == b"OK"
        with fault(stage, "partition", other):
            assert setter.call("SET", key, 10) == b"OK"
            wait([running := pool.submit(client.call, *words)], timeout=0.5)
        assert running.result() == b"OK"
        return setter.call("GETDEL", key)


@pytest.mark.parametrize(("command", "database"), [("FLUSHDB", 0), ("FLUSHALL", 1)])
def test_a_flush_deletes_a_new_key_in_another_outbox(stage, command, database):
    assert overtake(stage, "flushed", database, command) is None


def test_migrate_sends_the_value_in_another_outbox(stage):
    key, owner, _ = place(stage, "sent")
    assert owner.call("INCR", key) == 1
    with BareStore() as target, Resp(target.host, target.port) as there:
        assert overtake(stage, "sent", 0, "MIGRATE", target.host, target.port, key, 0, 20_000) is None
        assert there.call("GET", key) == b"10"


def test_move_accepts_the_late_answer_of_a_node_with_a_paused_worker(stage):
    key, owner, other = place(stage, "slow")
    with at_level(owner, "DC_ONE") as client:
        assert client.call("INCR", key) == 1
        os.kill(pid := other.pid_of("io[1]"), signal.SIGSTOP)
        try:
            assert client.call("MOVE", key, 1) == 1
        finally:
            os.kill(pid, signal.SIGCONT)


def test_a_moved_key_does_not_return_with_a_node_that_restarts_quickly(stage):
    key, owner, other = place(stage, "crashed")
    with at_level(other, "DC_ONE") as setter, at_level(owner, "DC_ONE") as mover:
        assert setter.call("INCR", key) == 1
        stage.cuts.cut(both_ways([other], stage.others(other)))
        for _ in range(12):  # the kernel still delivers what fits into the socket's buffer
            assert setter.call("SET", stage.cluster.key_of(owner, "padding"), bytes(900_000)) == b"OK"
        assert setter.call("SET", key, 10) == b"OK"
        signal_all(other.processes(), signal.SIGKILL)
        other.wait()
        stage.cuts.heal()
        assert mover.call("MOVE", key, 1) == 1
    with at_level(other.start(), "DC_ONE") as client:
        assert client.call("GETDEL", key) is None
    assert any(Path(str(one.conf["data_dir"]), "set-aside").exists() for one in stage.cluster.nodes)
