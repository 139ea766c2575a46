"""What Sentinel clients, load balancers and disruption budgets see when a node fails."""

import contextlib
import random
import re
import shutil
import time

import hiredis
import pytest
import redis

from dynomite_mp.client import DynoRedis
from tests.kit.cluster import LAYOUTS, rest, running_cluster
from tests.kit.faults import FAULTS, both_ways, running_stage
from tests.kit.nodes import CLIENT_PORT, Resp, wait_for
from tests.kit.scenarios.load_balancer import PORT, haproxy, writers
from tests.kit.sentinel import SENTINEL_PORT, SERVICE, ask, fields, named_master, open_sentinel_ports, passes

QUORUM = {"read_consistency": "DC_QUORUM", "write_consistency": "DC_QUORUM"}
LIBRARY = "#!lua name=lib\nredis.register_function('f', function() return 1 end)"


@pytest.fixture(scope="module")
def shared_stage():
    with running_stage(LAYOUTS["1x3"], prepare=open_sentinel_ports, replication="log", **QUORUM) as made:
        yield made
        assert not [node.tail(40) for node in made.cluster.nodes if "Traceback" in node.log()]


@pytest.fixture
def stage(shared_stage):
    nodes = shared_stage.cluster.nodes
    wait_for(lambda: all(passes(node, "synced") for node in nodes), 60, "all nodes to be synced")
    wait_for(lambda: len(set(map(named_master, nodes))) == 1, 60, "one master")
    return shared_stage


@contextlib.contextmanager
def fault(stage, name, victim):
    if not stage.allows(name):
        pytest.skip(f"the fault {name} needs root and nftables")
    strike = FAULTS[name](stage, victim, random.Random(0))
    try:
        yield
    finally:
        strike.heal()
        for node in strike.restarted:
            node.wait_ready(60)


def master_first(stage):
    host = named_master(stage.cluster.nodes[0])
    return sorted(stage.cluster.nodes, key=lambda node: node.host != host)


@pytest.mark.parametrize("name", ["kill-node", "pause-node", "term-node"])
def test_subscribers_are_told_the_new_master(stage, name):
    old, witness, third = master_first(stage)
    with Resp(witness.host, SENTINEL_PORT, 60) as listener:
        listener.call("SUBSCRIBE", "+switch-master")
        with fault(stage, name, old):
            _, _, message = listener.reply()
            service, old_host, old_port, new_host, new_port = message.decode().split()
            assert (service, old_host, old_port, new_port) == (SERVICE, old.host, str(CLIENT_PORT), str(CLIENT_PORT))
            assert new_host in (witness.host, third.host)
            wait_for(lambda: named_master(witness) == named_master(third) != old.host, 60, "both to agree")
            wait_for(lambda: len(ask(witness, "SENTINEL", "REPLICAS", SERVICE)) == 1, 60, "one replica")
            with Resp(new_host, CLIENT_PORT, 60) as client:
                wait_for(lambda: client.call("SET", "k", name) == b"OK", 60, "a write")


def test_the_patterns_of_node_redis_hear_of_a_hanging_master(stage):
    old, witness, _ = master_first(stage)
    with Resp(witness.host, SENTINEL_PORT, 60) as listener, witness.connect(60) as application:
        listener.call("PSUBSCRIBE", "[-+]sdown")
        application.call("PSUBSCRIBE", "*sdown")
        with fault(stage, "pause-node", old):
            wait_for(lambda: listener.reply()[3].startswith(f"slave {old.host}:{CLIENT_PORT} ".encode()), 60)
            assert named_master(witness) != old.host
            assert application.call("PING") == [b"pong", b""]


def test_a_master_learns_a_host_from_a_sentinel_that_has_no_link_to_it(stage, block):
    if not stage.allows("partition"):
        pytest.skip("a partition needs root and nftables")
    master, asked, _ = master_first(stage)
    seeker = block.take()
    stage.cuts.cut(both_ways([master], [asked]))
    try:
        host = wait_for(lambda: named_master(asked, seeker), 60, "a master")
        named = next(node for node in stage.cluster.nodes if node.host == host)
        with Resp(host, CLIENT_PORT, 60, seeker) as client:
            assert client.call("PING") == b"PONG"
            with fault(stage, "partition", named):
                assert client.at_eof()
    finally:
        stage.cuts.heal()


def test_a_partitioned_node_sends_its_sentinel_clients_and_refused_clients_away(stage, block):
    old, witness, _ = master_first(stage)
    seeker, stranger = block.take(), block.take()
    assert named_master(witness, seeker) == old.host
    found, idle, plain = (Resp(old.host, CLIENT_PORT, 60, source) for source in (seeker, seeker, stranger))
    with found, idle, plain, Resp(old.host, SENTINEL_PORT, 60) as sentinel:
        assert sentinel.call("PING") == b"PONG"
        assert found.call("PING") == idle.call("PING") == plain.call("PING") == b"PONG"
        with Resp(witness.host, CLIENT_PORT, 60, stranger) as barrier:  # broadcasts keep their order
            barrier.call("PUBLISH", "barrier", "")
        with fault(stage, "partition", old):
            with pytest.raises(ConnectionError):
                pytest.fail(f"a Sentinel client has got the reply {found.call('INCR', 'n')!r}")
            assert idle.at_eof()
            assert "s_down" in fields(sentinel.call("SENTINEL", "MASTERS")[0])["flags"]
            assert "ask another Sentinel" in str(sentinel.call("SENTINEL", "MASTER", SERVICE))
            assert "NOQUORUM" in str(sentinel.call("SENTINEL", "CKQUORUM", SERVICE))
            sentinel.send("SENTINEL", "GET-MASTER-ADDR-BY-NAME", SERVICE)
            assert sentinel.at_eof(), "Predis would take a null reply as final"
            with pytest.raises(ConnectionRefusedError):  # only that sends Lettuce to the next Sentinel
                Resp(old.host, SENTINEL_PORT, 60)
            assert not passes(old, "ready") and not passes(old, "synced") and passes(old, "live")
            assert plain.call("PING") == b"PONG"
            assert isinstance(plain.call("INCR", "n"), hiredis.ReplyError)
            assert plain.at_eof(), "it may have asked a Sentinel through a proxy"
            wait_for(lambda: named_master(witness, seeker) not in (None, old.host), 60, "another master")
            wait_for(lambda: passes(witness, "ready"), 60, "the majority to be ready")
    wait_for(lambda: passes(old, "ready") and named_master(old), 60, "the node to serve again")


@pytest.mark.parametrize("words", [("GET-MASTER-ADDR-BY-NAME", SERVICE), ("MASTERS",)], ids=lambda words: words[0])
def test_a_new_host_is_not_sent_to_a_node_that_has_just_been_partitioned(stage, block, words):
    """That node would never learn that the host uses Sentinel, and would keep its connections."""
    old, witness, _ = master_first(stage)
    with Resp(witness.host, SENTINEL_PORT, 60, block.take()) as client, fault(stage, "partition", old):
        named = None
        with contextlib.suppress(ConnectionError):  # the witness has no master either
            named = client.call("SENTINEL", *words)
        assert named is None or old.host.encode() not in (named if len(words) > 1 else named[0])


def test_a_sentinel_client_gets_the_replies_before_the_first_refusal(stage, block):
    old, *_ = master_first(stage)
    seeker, large = block.take(), b"x" * (12 << 20)  # more than the sockets' buffers hold
    refused = [
        [("INCR", "n")], [("EVAL", "return 1", 1, "n")], [("BRPOP", "jobs", 0)], [("SCRIPT", "LOAD", "return 2")],
        [("MULTI",), ("INCR", "n"), ("EXEC",)],
    ]  # fmt: skip
    assert named_master(old, seeker) == old.host
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(Resp(old.host, CLIENT_PORT, 60, seeker)) for _ in refused]
        clients[0].send("ECHO", large)
        wait_for(lambda: re.search(rb"omem=[1-9]", old.call("CLIENT", "LIST")), 60, "a reply that is not yet sent")
        stack.enter_context(fault(stage, "partition", old))
        for client, commands in zip(clients, refused, strict=True):
            client.send_raw(b"".join(map(hiredis.pack_command, [*commands, ("PING",)])))
        wait_for(lambda: not passes(old, "ready"), 60, "the node to be unready")
        assert clients[0].reply() == large
        assert (clients[-1].reply(), clients[-1].reply()) == (b"OK", b"QUEUED")
        for client, commands in zip(clients, refused, strict=True):
            with pytest.raises(ConnectionError):
                pytest.fail(f"{commands} has got the reply {client.reply()!r}")
        source = block.take()

        def call(*words):
            """The node closes a connection soon after a refusal."""
            with Resp(old.host, CLIENT_PORT, 60, source) as plain:
                return plain.call(*words)

        assert "cannot be reached" in str(call("SCRIPT", "LOAD", "return 3"))
        for words in (("FUNCTION", "LOAD", LIBRARY), ("CONFIG", "SET", "notify-keyspace-events", "KA")):
            assert "nothing was executed" in str(call(*words))
        assert call("FUNCTION", "LIST") == []
        for command in ("SCAN 0", "KEYS *", "DBSIZE", "RANDOMKEY", "HSCAN h 1073741824", "FLUSHALL"):
            assert "dynomite-mp: " in str(call(*command.split()))
        with Resp(old.host, CLIENT_PORT, 60, source) as plain:
            plain.call("DYNO_CONFIG:CONN_CONSISTENCY", "dc_one")
            assert len(plain.call("SCRIPT", "LOAD", "return 3")) == 40


@pytest.mark.parametrize("how", ["transaction", "watch", "kept connection"])
def test_the_python_client_leaves_a_partitioned_seed(stage, how):
    """Like Celery, the test makes a new client after each error. Each case has a seed of its own."""
    seed = stage.cluster.nodes[["transaction", "watch", "kept connection"].index(how)]

    def write():
        is_kept = how == "kept connection"
        with (
            contextlib.suppress(redis.RedisError),
            DynoRedis(seed.host, CLIENT_PORT, single_connection_client=is_kept) as client,
            client.pipeline(transaction=True) as pipeline,
        ):
            if how == "watch":
                pipeline.watch("n")
                pipeline.multi()
            return client.incr("n") if is_kept else pipeline.incr("n").execute()

    wait_for(write, 60, "a write")
    with fault(stage, "partition", seed):
        wait_for(write, 60, "a write at another node")


def test_pub_sub_of_the_python_client_leaves_a_partitioned_seed(stage):
    witness, seed, _ = master_first(stage)
    with DynoRedis(seed.host, CLIENT_PORT) as client, client.pubsub() as subscriber, witness.connect(60) as listener:

        def hears():
            count = witness.call("PUBLISH", "in", "news")
            return subscriber.get_message(ignore_subscribe_messages=True, timeout=0.1) and count

        listener.call("SUBSCRIBE", "out")
        subscriber.subscribe("in")
        assert subscriber.get_message(timeout=60)["type"] == "subscribe"
        with fault(stage, "partition", seed):
            wait_for(lambda: not passes(seed, "ready"), 60, "the node to be unready")
            wait_for(hears, 60, "a message from the majority")
            wait_for(lambda: client.publish("out", "news"), 60, "a message to the majority")


def test_the_python_client_gets_errors_although_its_machine_uses_sentinel(stage):
    _, seed, _ = master_first(stage)
    with DynoRedis(seed.host, CLIENT_PORT) as client, seed.connect(60) as plain:
        count = client.incr("counted once")
        with fault(stage, "partition", seed):
            assert plain.at_eof()
            assert [client.incr("counted once") for _ in range(20)] == list(range(count + 1, count + 21))


@contextlib.contextmanager
def in_state(node, state):
    rest(node, f"/state/{state}")
    try:
        yield
    finally:
        rest(node, "/state/normal")


def test_pops_in_flight_are_answered_before_their_clients_are_closed(stage):
    leader, follower, _ = master_first(stage)
    leader.call("RPUSH", "jobs", "job", "job")
    with contextlib.ExitStack() as stack:
        store = stack.enter_context(leader.store())
        popping, blocking, blocked, waiting = (stack.enter_context(follower.connect(60)) for _ in range(4))
        blocked.send("BRPOP", "no jobs", 0)
        waiting.send("WAIT", 9, 0)
        wait_for(lambda: follower.call("CLIENT", "LIST").count(b"flags=b") == 2, 60, "two clients to block")
        store.call("CLIENT", "PAUSE", 60_000, "WRITE")
        stack.callback(store.call, "CLIENT", "UNPAUSE")
        popping.send("RPOP", "jobs")
        blocking.send("BRPOP", "jobs", 0)
        assert follower.call("PING") == b"PONG"
        stack.enter_context(in_state(follower, "standby"))
        for _ in range(3):  # the node closes new clients periodically, and the pops must outlast that
            with follower.connect(60) as idle:
                assert idle.at_eof()
        store.call("CLIENT", "UNPAUSE")
        assert (popping.reply(), blocking.reply()) == (b"job", [b"jobs", b"job"])
        assert waiting.reply() < 9
        assert all(client.at_eof() for client in (popping, blocking, blocked, waiting))


def test_no_node_names_a_master_that_closes_its_clients():
    with running_cluster(LAYOUTS["1x3"], prepare=open_sentinel_ports, replication="fanout", **QUORUM) as cluster:
        nodes = cluster.nodes
        wait_for(lambda: all(len(ask(one, "SENTINEL", "REPLICAS", SERVICE)) == 2 for one in nodes), 60, "all to serve")
        old, *others = sorted(nodes, key=lambda node: node.host != named_master(nodes[0]))
        for state in ("standby", "writes_only"):
            with in_state(old, state):
                wait_for(lambda: not {None, old.host} & set(map(named_master, others)), 60, "another master")
                assert [len(ask(one, "SENTINEL", "REPLICAS", SERVICE)) for one in others] == [1, 1]
            wait_for(lambda: set(map(named_master, nodes)) == {old.host}, 60, "the first master")


def test_a_node_that_is_missing_writes_is_not_synced(stage):
    leader, behind, _ = master_first(stage)
    with fault(stage, "pause-datastore", behind):
        wait_for(lambda: leader.call("INCR", "n") and not passes(behind, "synced"), 60, "the node to fall behind")
        wait_for(lambda: len(ask(leader, "SENTINEL", "REPLICAS", SERVICE)) == 1, 60, "one replica to be left")
        wait_for(lambda: passes(leader, "synced"), 60, "the leader to be synced")
    wait_for(lambda: passes(behind, "synced"), 60, "the node to catch up")


@pytest.mark.skipif(not shutil.which("haproxy"), reason="needs haproxy")
def test_haproxy_moves_the_clients_of_a_partitioned_node(stage):
    with haproxy(stage.cluster.nodes) as host, writers(host, 3, 60) as clients:
        victim = master_first(stage)[0]
        with fault(stage, "partition", victim):
            wait_for(lambda: not passes(victim, "ready"), 60, "the node to be unready")
            since_s = time.monotonic()
            wait_for(lambda: all(one.has_written_since(since_s) for one in clients), 60, "every client to write")


@pytest.mark.skipif(not shutil.which("haproxy"), reason="needs haproxy")
def test_haproxy_keeps_reads_at_dc_one_while_no_node_is_ready(stage):
    survivor, *others = master_first(stage)
    assert survivor.call("SET", "page", "cached") == b"OK"

    def read(host):
        with Resp(host, PORT, 2) as client:
            return client.call("DYNO_CONFIG:CONN_CONSISTENCY", "dc_one") and client.call("GET", "page") == b"cached"

    with haproxy(stage.cluster.nodes) as host, contextlib.ExitStack() as stack:
        clients = [stack.enter_context(Resp(host, PORT, 60)) for _ in range(6)]
        assert all(client.call("PING") == b"PONG" for client in clients)
        for node in others:
            stack.enter_context(fault(stage, "pause-node", node))
        assert all(client.at_eof() for client in clients)
        assert not passes(survivor, "ready")
        wait_for(lambda: read(host), 60, "a read")
