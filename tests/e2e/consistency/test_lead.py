"""Commands that must not happen twice, sent through every node of a datacenter of three racks."""

import signal
import threading
from collections import Counter
from collections.abc import Iterator
from itertools import cycle

import hiredis
import pytest

from tests.e2e.commands.test_effects import cases, words_of
from tests.e2e.log.stage import PATIENT
from tests.kit.cluster import Cluster, primary_first, running_cluster
from tests.kit.faults import signal_all
from tests.kit.nodes import Node

QUORUM = {"read_consistency": "DC_QUORUM", "write_consistency": "DC_QUORUM"}


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with running_cluster({"dc1": {"rack1": "o", "rack2": "o", "rack3": "o"}}, **QUORUM, **PATIENT) as running:
        yield running


@pytest.fixture(autouse=True)
def empty(cluster: Cluster) -> None:
    assert cluster.nodes[0].call("FLUSHALL") == b"OK"


def test_a_lead_has_the_overwrites_in_front_of_what_it_is_asked(cluster: Cluster) -> None:
    """From the first request on: until a node has asked a leader, it does not count its overwrites."""
    for node in cluster.nodes:
        with node.connect() as client:
            for start in range(0, 2000, 500):
                numbers = range(start, start + 500)
                for words in [("SET", f"number:{n}", n) for n in numbers], [("INCR", f"number:{n}") for n in numbers]:
                    client.send_raw(b"".join(hiredis.pack_command(tuple(map(str, one))) for one in words))
                assert [client.reply() for _ in numbers] == [b"OK"] * 500
                assert [client.reply() for _ in numbers] == [n + 1 for n in numbers], node.host


def test_an_expiry_behind_a_count_that_goes_to_all_racks_at_once_is_kept() -> None:
    """As rate limiters have it: INCR and EXPIRE of a new key in one pipeline."""
    with running_cluster({"dc1": {"rack1": "o", "rack2": "o", "rack3": "o"}}, exact_counts="false") as cluster:
        for node in cluster.nodes:
            with node.connect() as client:
                for start in range(0, 2000, 500):
                    keys = [f"{node.host}:{number}" for number in range(start, start + 500)]
                    lines = [words for key in keys for words in (("INCR", key), ("EXPIRE", key, "100"))]
                    client.send_raw(b"".join(hiredis.pack_command(words) for words in lines))
                    assert [client.reply() for _ in lines] == [1] * len(lines), node.host


@pytest.mark.parametrize("case", cases(), ids=lambda case: case[1][0].split()[0].lower())
def test_replicas_are_equal_after_commands_through_any_node(
    cluster: Cluster, case: tuple[list[str], list[str]]
) -> None:
    clients = [node.connect() for node in cluster.nodes]
    before, commands = case
    for client, line in zip(cycle(clients), before + commands, strict=False):
        client.call(*words_of(line, cluster.nodes[0]))
    cluster.wait_quiet()
    assert not cluster.replica_problems()


def test_each_element_is_popped_once(cluster: Cluster) -> None:
    with cluster.nodes[0].connect() as client:
        for start in range(0, 1500, 100):
            client.call("RPUSH", "queue", *range(start, start + 100))
    found: list[bytes] = []

    def consume(node) -> None:
        with node.connect() as client:
            while element := client.call("LPOP", "queue"):
                found.append(element)

    consumers = [threading.Thread(target=consume, args=(node,)) for node in cluster.nodes]
    for consumer in consumers:
        consumer.start()
    for consumer in consumers:
        consumer.join()
    assert Counter(found) == Counter(b"%d" % number for number in range(1500))
    assert cluster.keys_held() == 0


def test_what_is_pipelined_behind_a_lead_s_command_comes_after_it(cluster: Cluster) -> None:
    for node in cluster.nodes:
        with node.connect() as client:
            for number in range(20):
                queue, other, text = (f"{name}:{number}" for name in ("queue", "other", "text"))
                steps = (
                    (("RPUSH", queue, "a", "b", "c"), 3),
                    (("RPOP", queue), b"c"),
                    (("LRANGE", queue, "0", "-1"), [b"a", b"b"]),
                    (("SET", text, "one"), b"OK"),
                    (("RPOPLPUSH", queue, other), b"b"),
                    (("LRANGE", other, "0", "-1"), [b"b"]),
                    (("DEL", queue, other), 2),
                    (("GETDEL", text), b"one"),
                    (("SET", text, "two"), b"OK"),
                    (("GET", text), b"two"),
                    (("SET", text, "three", "GET"), b"two"),
                    (("APPEND", text, "!"), 6),
                    (("MGET", text, queue), [b"three!", None]),
                    (("DEL", text), 1),
                )
                client.send_raw(b"".join(hiredis.pack_command(words) for words, _ in steps))
                assert [client.reply() for _ in steps] == [wanted for _, wanted in steps], node.host
    cluster.wait_quiet()
    assert not cluster.replica_problems()


def test_one_of_those_who_want_a_lock_gets_it(cluster: Cluster) -> None:
    clients = [node.connect() for node in cluster.nodes]
    for round in range(200):
        for number, client in enumerate(clients):
            client.send("SET", f"lock{round}", number, "NX", "PX", 60000)
        assert sorted(str(client.reply()) for client in clients) == ["None", "None", "b'OK'"]
    cluster.wait_quiet()
    assert not cluster.replica_problems()


def settled_primary_first(cluster: Cluster) -> list[Node]:
    """After a start or a pause one node takes over for another, until that one leads."""
    cluster.wait_leading()
    return primary_first(cluster.nodes)


def test_when_a_node_is_killed_its_keys_are_led_elsewhere(cluster: Cluster) -> None:
    victim, *others = settled_primary_first(cluster)
    signal_all(victim.processes(), signal.SIGKILL)
    victim.wait()
    clients = [node.connect(timeout_s=20.0) for node in others]
    for round in range(30):
        for number, client in enumerate(clients):
            client.send("SET", f"after{round}", number, "NX")
        replies = sorted(str(client.reply()) for client in clients)
        assert replies == ["None", "b'OK'"] or any("outcome unknown" in reply for reply in replies)
        assert replies.count("b'OK'") <= 1
    victim.start()
    cluster.wait_leading()
