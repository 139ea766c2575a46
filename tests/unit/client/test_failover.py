"""Hosts that fail, rest and come back. `dyno_N` in a name is that defect of Netflix' Java client."""

import contextlib
import os
import select
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from dynomite_mp.client import DynoRedis, NoAvailableHostsError, PoolTimeoutError, UnknownOutcomeError
from dynomite_mp.client.health import ErrorWindow
from dynomite_mp.client.redis_client import BorrowingPool
from dynomite_mp.client.redis_versions import MAJOR
from dynomite_mp.errors import WIRE_ERRORS
from tests.kit.nodes import wait_for
from tests.unit.client.played_nodes import CLOSE, SILENCE


def state_of(client, node):
    return client.stats()["hosts"][node.address]["state"]


def at(name, reply):
    return lambda words: reply if words[0] == name else None


def held(node, name=b"GET"):
    """That command waits there; the first event says that it has come, the second lets it go."""
    has_come, may_go = threading.Event(), threading.Event()
    node.instead = lambda words: (has_come.set(), may_go.wait(30), None)[-1] if words[0] == name else None
    return has_come, may_go


def test_to_another_rack_and_back(played, connect):
    client, (own, *others) = connect(), played.owners("k")
    assert client.incr("k") == 1
    own.stop()
    played.asked()
    assert [client.incr("k"), client.incr("k")] == [2, 3]  # it has seen the end before it sent
    assert played.asked() in (others[:1], others[1:])
    assert state_of(client, own) in ("DOWN", "RECONNECTING")
    wait_for(lambda: client.stats()["hosts"][own.address]["createFailed"] > 2, 10, "it to try again and again")
    own.start()
    wait_for(lambda: state_of(client, own) == "ACTIVE", 10, "its return")
    assert (client.incr("k"), played.asked()) == (4, [own])
    assert client.stats()["pool"]["NumFailover"] >= 2


def test_dyno_3_reads_go_to_another_datacenter_and_writes_if_told(played, connect):
    near, remote = list(played.nodes), played.add_rack("there", "x")
    reader, writer, stayer = (connect(other_datacenters=word) for word in ("reads", "always", "never"))
    for client in (reader, writer, stayer):
        client.ping()
    for node in near:
        node.stop()
    assert writer.set("k", "v") and reader.get("k") == b"v"
    assert played.asked() == [node for node in remote if node in played.owners("k")]
    for refused in (lambda: reader.set("k", "w"), lambda: stayer.get("k")):
        with pytest.raises(NoAvailableHostsError):
            refused()


def test_without_any_owner_another_node_is_asked(played, connect):
    client = connect()
    client.ping()
    for node in played.owners("k"):
        node.stop()
    assert client.set("k", "v") and len(played.asked()) == 1


def test_no_failover_if_told(played, connect):
    client = connect(max_failovers=0)
    client.ping()
    played.owners("k")[0].stop()
    with pytest.raises(redis.ConnectionError):
        client.get("k")
    assert not played.asked()


def test_dyno_1_an_error_reply_is_no_fault_of_the_host(played, connect):
    client = connect()
    for _ in range(5):
        with pytest.raises(redis.ResponseError, match="WRONGTYPE"):
            client.llen("k")
    assert [len(node.heard) for node in played.nodes if node.heard] == [5]
    pool = client.stats()["pool"]
    assert (pool["ConnectionCreated"], pool["HostDownCount"], pool["BadRequest"]) == (1, 0, 5)


@pytest.mark.parametrize("fault", [CLOSE, SILENCE], ids=["closed", "silent"])
def test_dyno_16_what_may_have_been_executed_is_repeated_only_if_that_is_harmless(played, connect, fault):
    client, own = connect(socket_timeout=1 if fault is SILENCE else 30), played.owners("k")[0]
    own.instead = lambda words: fault if words[0] in (b"INCRBY", b"SET") else None
    with pytest.raises(UnknownOutcomeError) as caught:
        client.incr("k")
    assert isinstance(caught.value, redis.TimeoutError if fault is SILENCE else redis.ConnectionError)
    assert (played.data, played.asked()) == ({b"k": b"1"}, [own])
    wait_for(lambda: state_of(client, own) == "ACTIVE", 10, "the host to answer a PING")
    assert client.set("k", 5) and len(played.asked()) == 2


def test_one_timeout_takes_a_hanging_host_out(played, connect):
    client, own = connect(socket_timeout=1), played.owners("k")[0]
    assert client.get("k") is None
    own.instead = lambda _words: SILENCE
    assert client.get("k") is None and state_of(client, own) != "ACTIVE"


def test_a_new_client_needs_no_seed_that_an_earlier_one_has_reached(played, connect):
    """Celery makes a new client after every connection error."""
    seed = played.owners("k")[0]
    assert connect(f"dyno://{seed.address}").incr("k") == 1
    seed.stop()
    assert connect(f"dyno://{seed.address}").incr("k") == 2


def test_a_subscription_leaves_a_host_that_hangs(played, connect):
    subscriber = connect(socket_timeout=1, health_check_s=0.1, primed_connections=1).pubsub()
    subscriber.subscribe("news")
    (first,) = wait_for(played.asked, 10, "the subscription")
    first.instead = lambda _words: SILENCE
    wait_for(lambda: (subscriber.parse_response(block=False), played.asked())[1], 30, "the subscription elsewhere")
    subscriber.reset() if isinstance(subscriber, redis.client.PubSub) else subscriber.aclose()


@pytest.mark.parametrize(("policy", "command", "asked"), [("always", "incr", 2), ("never", "delete", 1)])
def test_other_policies_for_writes(played, connect, policy, command, asked):
    played.owners("k")[0].instead = lambda words: CLOSE if words[0] in (b"INCRBY", b"DEL") else None
    with pytest.raises(UnknownOutcomeError) if policy == "never" else contextlib.nullcontext():
        getattr(connect(retry_writes=policy), command)("k")
    assert len(played.asked()) == asked


@pytest.mark.parametrize(("row", "is_sure"), [("draining", True), ("no_lead", True), ("peer_down", False)])
def test_what_a_node_says_of_its_own_failures(played, connect, row, is_sure):
    client, own = connect(), played.owners("k")[0]
    own.instead = lambda words: WIRE_ERRORS[row].line if words[0] in (b"INCRBY", b"GET") else None
    assert client.get("k") is None
    if is_sure:
        assert client.incr("k") == 1
    else:
        with pytest.raises(UnknownOutcomeError, match="Peer Node is down"):
            client.incr("k")
    assert state_of(client, own) == "ACTIVE"


@pytest.mark.parametrize(
    ("command", "reply"),
    [("EVAL_RO", SILENCE), ("FCALL_RO", WIRE_ERRORS["outcome_unknown"].line),
     ("EVALSHA_RO", WIRE_ERRORS["datastore_timeout"].line)],
)  # fmt: skip
def test_a_script_that_may_still_be_running_goes_to_no_other_replica(played, connect, command, reply):
    played.owners("k")[0].instead = at(command.encode(), reply)
    with pytest.raises(UnknownOutcomeError):
        connect(socket_timeout=1).execute_command(command, "endless", 1, "k")
    assert len(played.asked()) == 1


@pytest.mark.parametrize("reply", [CLOSE, WIRE_ERRORS["no_majority"].line])
def test_a_read_only_script_leaves_a_node_that_has_crashed_or_refuses_it(played, connect, reply):
    played.owners("k")[0].instead = at(b"EVAL_RO", reply)
    assert connect().eval_ro("return 1", 1, "k")
    assert len(played.asked()) == 2


@pytest.mark.parametrize("retries", [0, 2])
def test_retries_are_counted_as_by_redis_py(played, connect, retries):
    for node in played.nodes:
        node.instead = at(b"GET", CLOSE)
    with pytest.raises(redis.ConnectionError):
        connect(retry=Retry(NoBackoff(), retries)).get("k")
    assert [len(node.heard) for node in played.nodes if node.heard] == [1] * (retries + 1)


def test_dyno_14_errors_count_within_a_window():
    window = ErrorWindow(3, 10)
    assert [window.is_full_with(at_s) for at_s in (0, 6, 12, 18, 19, 20)] == [False] * 4 + [True, False]


def test_a_host_with_too_many_errors_is_taken_out(played, connect, caplog):
    client, own = connect(), played.owners("k")[0]
    own.instead = at(b"GET", CLOSE)
    for number in range(3):
        assert f"{own.address} is down" not in caplog.text, number
        client.get("k")
    assert f"{own.address} is down" in caplog.text


def test_dyno_4_and_6_an_idle_host_is_checked_and_its_old_connections_go(played, connect):
    client, own = connect(health_check_s=0.02, primed_connections=3), played.nodes[0]
    client.topology()
    wait_for(lambda: client.stats()["hosts"][own.address]["idle"] >= 3, 10, "primed connections")
    own.instead = at(b"PING", CLOSE)
    wait_for(lambda: state_of(client, own) != "ACTIVE", 10, "the check")
    wait_for(lambda: not own.sockets, 10, "no connection from before")
    assert not played.rack("b")[0].accepted


def test_old_connections_are_recycled(played, connect):
    client = connect(connection_age_s=0)
    client.get("k"), client.get("k")
    assert [client.stats()["pool"][name] for name in ("ConnectionCreated", "ConnectionOpen")] == [2, 1]


def test_a_full_pool_is_waited_for_and_then_left(played, connect):
    bounds = {"max_connections": 1, "pool_timeout_s": 0.01}
    client, stayer = connect(**bounds), connect(**bounds, max_failovers=0)
    for one in (client, stayer):
        has_come, may_go = held(played.owners("k")[0])
        with ThreadPoolExecutor() as threads:
            reply = threads.submit(one.get, "k")
            has_come.wait(30)
            if one is client:
                assert one.set("k", "v")
            else:
                with pytest.raises(PoolTimeoutError):
                    one.set("k", "w")
            may_go.set()
            assert reply.result() == b"v"
        assert one.stats()["pool"]["HostDownCount"] == 0 < one.stats()["pool"]["PoolExhausted"]


def test_it_may_be_made_before_any_host_is_there(played, connect):
    for node in played.nodes:
        node.stop()
    client = connect()
    with pytest.raises(NoAvailableHostsError, match="seeds"):
        client.get("k")
    played.nodes[3].start()
    assert client.get("k") is None


def test_a_drain_lets_what_is_in_flight_end(played, connect):
    client, own = connect(), played.owners("k")[0]
    has_come, may_go = held(own, b"INCRBY")
    with ThreadPoolExecutor() as threads:
        reply = threads.submit(client.incr, "k")
        has_come.wait(30)
        assert client.drain(own.address, 0.01) is False
        may_go.set()
        assert (client.drain(own.address), reply.result(), state_of(client, own)) == (True, 1, "DRAINING")
    wait_for(lambda: not own.sockets, 10, "no connection")
    own.everything.clear()
    client.refresh()
    assert client.incr("k") == 2 and not own.everything
    client.undrain(own.address)
    assert client.incr("k") == 3 and own.heard


def test_with_all_hosts_drained_nothing_is_sent(played, connect):
    client = connect()
    assert all(client.drain(node.address) for node in played.nodes)
    with pytest.raises(NoAvailableHostsError, match="undrain"):
        client.get("k")
    assert not played.asked()


def test_a_node_in_standby_is_left_until_it_is_back(played, connect):
    client, own = connect(refresh_s=0.02), played.owners("k")[0]
    client.ping()
    for said, state in (("STANDBY", "DRAINING"), ("NORMAL", "ACTIVE")):
        own.state = said
        wait_for(lambda state=state: state_of(client, own) == state, 10, state)
        played.asked()
        client.get("k")
        assert (own in played.asked()) is (said == "NORMAL")


def test_dyno_9_a_host_that_hangs_holds_up_no_refresh(played, connect):
    client, own = connect(protocol=3), played.owners("k")[0]
    client.ping()
    own.stop()
    client.get("k")
    has_come, may_go = held(own, b"HELLO")
    own.start()
    has_come.wait(30)
    played.add_rack("here", "d")
    client.refresh()
    assert state_of(client, own) == "RECONNECTING" and "d" in client.topology()["here"]
    may_go.set()


def test_a_connection_that_is_kept_finds_another_host(played, connect):
    subscriber = connect().pubsub()
    subscriber.subscribe("news")
    (first,) = wait_for(played.asked, 10, "the subscription")
    first.stop()
    wait_for(lambda: (subscriber.parse_response(block=False), played.asked())[1], 10, "the subscription elsewhere")
    subscriber.reset() if isinstance(subscriber, redis.client.PubSub) else subscriber.aclose()


def test_a_subscription_leaves_a_drained_host_and_keeps_its_level(played, connect):
    client = connect(consistency="DC_QUORUM")
    subscriber = client.pubsub()
    subscriber.subscribe("news")
    (first,) = wait_for(lambda: [node for node in played.nodes if [b"SUBSCRIBE", b"news"] in node.everything], 10)
    assert client.drain(first.address)

    def moved():
        subscriber.parse_response(block=False)
        return [node for node in played.nodes if node is not first and [b"SUBSCRIBE", b"news"] in node.everything]

    (second,) = wait_for(moved, 10, "the subscription elsewhere")
    assert [b"DYNO_CONFIG:CONN_CONSISTENCY", b"DC_QUORUM"] in second.everything
    subscriber.reset() if isinstance(subscriber, redis.client.PubSub) else subscriber.aclose()


def test_a_subscription_on_a_connection_that_its_framework_has_taken_is_renewed(played):
    """Celery takes it from the pool, and then reads without a timeout."""
    with DynoRedis(port=played.nodes[0].port, host="127.0.0.1") as client, client.pubsub() as subscriber:
        subscriber.connection = client.connection_pool.get_connection(*["_"] * (MAJOR < 6))
        subscriber.subscribe("news")

        def subscribed():
            subscriber.parse_response(block=False)
            return [node for node in played.nodes if [b"SUBSCRIBE", b"news"] in node.everything]

        (first,) = wait_for(subscribed, 10)
        assert client.drain(first.address)
        wait_for(lambda: len(subscribed()) == 2, 10, "the subscription elsewhere")


def test_borrowing_pools_share_the_class_by_which_redis_py_caches_tls_contexts(played):
    with DynoRedis(port=played.nodes[0].port, host="127.0.0.1") as client:
        owner = client.connection_pool
        assert type(BorrowingPool(owner, print).make_connection()) is owner.connection_class


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_only_its_own_process_unregisters_a_socket_and_before_closing_it(played):
    """A Celery worker that gets an event for a closed socket reads the next one with that number, and hangs."""
    with DynoRedis(port=played.nodes[0].port, host="127.0.0.1") as client, select.epoll() as poller:
        pool = BorrowingPool(client.connection_pool, lambda one: one._sock and poller.unregister(one._sock))
        connection = pool.get_connection(*["_"] * (MAJOR < 6))
        poller.register(connection._sock, select.EPOLLOUT)
        if not (child := os.fork()):
            try:
                connection.disconnect()
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        assert poller.poll(0)
        with connection._sock.dup():  # as a child that still runs has it
            connection.disconnect()
            assert not poller.poll(0)


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_child_has_connections_of_its_own(played):
    with DynoRedis(port=played.nodes[0].port, host="127.0.0.1", primed_connections=0) as client:
        client.set("k", "v")
        if not (child := os.fork()):
            os._exit(client.get("k") != b"v" or client.stats()["pool"]["ConnectionCreated"] != 2)
        assert os.waitpid(child, 0)[1] == 0
        assert client.get("k") == b"v" and client.stats()["pool"]["ConnectionCreated"] == 1


def test_a_kept_connection_does_not_return_to_the_host_at_which_it_timed_out(played, connect):
    """A machine that hangs still accepts connections, and no other request tells the client of it."""
    client = connect(socket_timeout=1, health_check_s=600, single_connection_client=True, db=1)
    assert client.get("k") is None
    (first,) = played.asked()
    first.instead = lambda _words: SILENCE
    with contextlib.suppress(redis.TimeoutError):
        client.get("k")
    assert client.get("k") is None
