"""Sentinel replies and blocking pops at nodes with two io workers."""

import contextlib
import random
import signal

import psutil
import pytest

from tests.kit.cluster import LAYOUTS
from tests.kit.faults import FAULTS, running_stage
from tests.kit.nodes import CLIENT_PORT, Resp, wait_for
from tests.kit.sentinel import SENTINEL_PORT, SERVICE, ask, fields, named_master, open_sentinel_ports, passes

CONF = {"read_consistency": "DC_QUORUM", "write_consistency": "DC_QUORUM", "io_workers": 2, "replication": "log"}


@pytest.fixture(scope="module")
def shared_stage():
    with running_stage(LAYOUTS["1x3"], prepare=open_sentinel_ports, **CONF) as made:
        yield made
        assert not [node.tail(40) for node in made.cluster.nodes if "Traceback" in node.log()]


@pytest.fixture
def stage(shared_stage):
    nodes = shared_stage.cluster.nodes
    wait_for(lambda: all(passes(node, "synced") for node in nodes), 60, "all nodes to be synced")
    wait_for(lambda: len(set(map(named_master, nodes))) == 1 and named_master(nodes[0]), 60, "one master")
    return shared_stage


def at_worker(node, index, port=CLIENT_PORT, source=""):
    """Each io worker has its own series of client ids."""

    def connect():
        client = Resp(node.host, port, 60, source)
        return client if client.call("CLIENT", "ID") % 2 == index else client.close()

    return wait_for(connect, 60, f"a connection to io[{index}]", poll_s=0.001)


@contextlib.contextmanager
def paused(node, name):
    process = psutil.Process(node.pid_of(name))
    process.suspend()
    try:
        yield
    finally:
        with contextlib.suppress(psutil.NoSuchProcess):
            process.resume()


def test_a_node_whose_first_io_worker_hangs_names_no_master(stage):
    old = stage.cluster.leader_of(b"k")
    with at_worker(old, 1, SENTINEL_PORT) as sentinel, at_worker(old, 1) as idle:

        def named():
            return fields(sentinel.call("SENTINEL", "MASTERS")[0])["flags"] == "master"

        wait_for(named, 60, "a master")
        with paused(old, "io[0]"):
            wait_for(lambda: not named(), 60, "no master")
            assert "first io worker" in str(sentinel.call("SENTINEL", "CKQUORUM", SERVICE)).lower()
            assert idle.at_eof() and not passes(old, "ready")
        wait_for(lambda: named() and passes(old, "ready"), 60, "the node to serve again")


def test_an_io_worker_that_knows_nothing_yet_lists_a_master_that_is_down(stage):
    node = stage.cluster.nodes[0]

    def masters():
        """Connections that go to the hanging worker time out."""
        with contextlib.suppress(OSError), Resp(node.host, CLIENT_PORT, 0.3) as client:
            return client.call("SENTINEL", "MASTERS")

    with paused(node, "io[0]"):
        second = psutil.Process(node.pid_of("io[1]"))
        second.send_signal(signal.SIGKILL)
        wait_for(lambda: not second.is_running(), 60, "the worker to end")
        (master,) = map(fields, wait_for(masters, 60, "the new worker"))
    assert master["name"] == SERVICE and master["port"] == str(CLIENT_PORT)
    wait_for(lambda: fields(ask(node, "SENTINEL", "MASTERS")[0])["flags"] == "master", 60, "a master")
    with at_worker(node, 1, SENTINEL_PORT) as client:  # it has opened its Sentinel port again
        assert client.call("PING") == b"PONG"


@pytest.fixture
def new_stage():
    """The faults of an earlier test could still move the leader."""
    with running_stage(LAYOUTS["1x3"], prepare=open_sentinel_ports, **CONF) as made:
        wait_for(lambda: all(passes(node, "synced") for node in made.cluster.nodes), 60, "all nodes to be synced")
        made.cluster.wait_leading()
        yield made
        assert not [node.tail(40) for node in made.cluster.nodes if "Traceback" in node.log()]


def test_jobs_that_were_popped_for_a_partitioned_node_are_put_back(new_stage, block):
    stage = new_stage
    if not stage.allows("partition"):
        pytest.skip("a partition needs root and nftables")
    leader = stage.cluster.leader_of(b"k")
    follower, source = stage.others(leader)[0], block.take()  # a host that does not use Sentinel gets the errors
    pops = [("BRPOP", "one", 0), ("BRPOP", "none", "any", 0), ("BLPOP", "left", 0), ("BZPOPMIN", "sorted", 0)]
    cases = [(worker, words) for worker in range(2) for words in pops]  # io[1] uses database 1 and RESP3

    def contents():
        found = []
        with leader.connect(60) as client:
            for database in range(2):
                client.call("SELECT", database)
                found += [client.call("LRANGE", key, 0, -1) for key in ("one", "any", "left")]
                found.append(client.call("ZRANGE", "sorted", 0, -1))
        return found

    with contextlib.ExitStack() as stack:
        store, producer = stack.enter_context(leader.store()), stack.enter_context(leader.connect(60))
        for database in range(2):
            producer.call("SELECT", database)
            assert [producer.call("RPUSH", key, "a", "b") for key in ("one", "any", "left")] == [2, 2, 2]
            assert producer.call("ZADD", "sorted", 1.5, "a", 2, "b") == 2
        clients = [stack.enter_context(at_worker(follower, worker, source=source)) for worker, _ in cases]
        for client in clients[len(pops) :]:
            assert client.call("HELLO", 3) and client.call("SELECT", 1) == b"OK"
        store.call("CLIENT", "PAUSE", 60_000, "WRITE")
        stack.callback(store.call, "CLIENT", "UNPAUSE")
        for client, (_, words) in zip(clients, cases, strict=True):
            client.send(*words)
        follower.call("CLIENT", "LIST")  # both io workers have run since then
        strike = FAULTS["partition"](stage, follower, random.Random(0))
        stack.callback(strike.heal)
        store.call("CLIENT", "UNPAUSE")
        replies = [str(client.reply()) for client in clients]
        assert all("outcome unknown" in reply for reply in replies), replies
        assert any(len(one) == 1 for one in contents())
    wait_for(lambda: contents() == [[b"a", b"b"]] * 8, 60, "every job to be back in its place")


def test_a_sentinel_client_of_another_io_worker_gets_the_error_of_a_slow_script(stage, block):
    """After a closed connection, its library would send the script to each new leader."""
    script = "local t = redis.call('TIME')[1] while redis.call('TIME')[1] - t < 5 do for _ = 1, 1e5 do end end"
    node, source = stage.cluster.nodes[0], block.take()
    wait_for(lambda: named_master(node, source), 60, "a master")
    with at_worker(node, 1, source=source) as client:
        assert "outcome unknown" in str(client.call("EVAL", script, 1, "k"))
    wait_for(lambda: all(passes(one, "settled") for one in stage.cluster.nodes), 60, "the end of the script")


def test_with_several_shards_no_io_worker_sends_a_sentinel_client_the_errors_of_a_partition(block):
    with running_stage({"dc1": {"r1": "oo", "r2": "o", "r3": "o"}}, prepare=open_sentinel_ports, **CONF) as stage:
        if not stage.allows("partition"):
            pytest.skip("a partition needs root and nftables")
        node, source = stage.cluster.nodes[-1], block.take()
        wait_for(lambda: passes(node, "synced") and named_master(node, source), 60, "a master")
        keys = [stage.cluster.key_of(one) for one in stage.cluster.nodes[:2]]
        with contextlib.ExitStack() as stack:
            clients = [(stack.enter_context(at_worker(node, 1, source=source)), key) for key in keys]
            stack.callback(FAULTS["partition"](stage, node, random.Random(0)).heal)
            for client, key in clients:
                client.send("INCR", key)
            for client, _ in clients:
                with pytest.raises(ConnectionError):
                    pytest.fail(f"a Sentinel client has got the reply {client.reply()!r}")
