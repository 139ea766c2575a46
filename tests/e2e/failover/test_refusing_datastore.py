"""A datastore that takes no writes for now, in one of three racks, or in all of them."""

import asyncio
import itertools
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager

import hiredis
import pytest

from dynomite_mp.proto.dnode.frames import ExtensionFields, pack_extension
from dynomite_mp.proto.dnode.header import EXTENSION_LEAD
from tests.kit.calls import address_of, with_calls
from tests.kit.cluster import Cluster, lead_first, many, running_cluster
from tests.kit.faults import replica_of_nothing
from tests.kit.nodes import Node, Resp, wait_for

KEYS = 50
COUNT = "return redis.call('incr', KEYS[1])"
REFUSALS = {
    "OOM": (("CONFIG", "SET", "maxmemory", 1), ("CONFIG", "SET", "maxmemory", 0)),
    "NOREPLICAS": (("CONFIG", "SET", "min-replicas-to-write", 3), ("CONFIG", "SET", "min-replicas-to-write", 0)),
    "READONLY": (replica_of_nothing(), ("REPLICAOF", "NO", "ONE")),
}


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with running_cluster({"dc1": {"r1": "o", "r2": "o", "r3": "o"}}) as running:
        yield running


@contextmanager
def refusing(nodes: list[Node], how: str) -> Iterator[None]:
    before, after = REFUSALS[how]
    for words, some in ((before, nodes), (after, nodes)):
        if words is after:
            yield
        for node in some:
            with node.store() as store:
                assert store.call(*words) == b"OK"


@pytest.mark.parametrize("how", REFUSALS)
def test_others_stand_in_for_it(cluster: Cluster, how: str) -> None:
    clients = [node.connect() for node in cluster.nodes]
    with refusing(cluster.nodes[:1], how):
        for place, client in enumerate(clients):
            assert client.call("SET", f"{how}:{place}:first", 1) == b"OK"
            for number in range(KEYS):
                key = f"{how}:{place}:{number}"
                assert client.call("SET", key, 1) == b"OK"
                assert client.call("INCR", key) == 2
                assert client.call("EVAL", COUNT, 1, key) == 3
                assert client.call("SET", key + ":lock", "mine", "NX") == b"OK"
        for place in range(len(clients)):  # also through the node whose datastore has none of that
            keys = [f"{how}:{place}:{number}" for number in range(KEYS)]
            wait_for(lambda keys=keys: clients[0].call("MGET", *keys) == [b"3"] * KEYS, 10, "reads to go elsewhere")
    cluster.wait_quiet()
    wait_for(lambda: not cluster.replica_problems(), 10, "the replicas to be equal")


def test_another_lead_takes_a_transaction(cluster: Cluster) -> None:
    lead, other, _ = lead_first(cluster.nodes)
    with refusing([lead], "OOM"), other.connect() as client:
        assert many(client, [("MULTI",), ("INCR", "unit"), ("INCR", "unit"), ("EXEC",)])[-1] == [1, 2]
    cluster.wait_quiet()
    wait_for(lambda: not cluster.replica_problems(), 10, "the replicas to be equal")


def test_who_leads_gives_that_up_though_it_has_lost_sight_of_others_before(cluster: Cluster) -> None:
    """Even the first count is taken by another one."""
    clients = [node.connect() for node in cluster.nodes]
    cluster.nodes[2].stop()
    for number in range(KEYS):
        assert clients[0].call("INCR", f"lost:{number}") == 1
    cluster.nodes[2].start()
    clients[2] = cluster.nodes[2].connect()
    cluster.wait_quiet()
    for node in cluster.nodes[:2]:
        with refusing([node], "READONLY"):
            for place, client in enumerate(clients):
                for number in range(KEYS):
                    assert client.call("INCR", f"{node.host}:{place}:{number}") == 1
    cluster.wait_quiet()
    wait_for(lambda: not cluster.replica_problems(), 10, "the replicas to be equal")


def refused_values(node: Node) -> int:
    with node.store() as store:
        found = re.search(rb"cmdstat_restore:.*rejected_calls=(\d+)", store.call("INFO", "commandstats"))
    return int(found[1]) if found else 0


@pytest.mark.parametrize("way", ["published", "copied"])
def test_a_value_that_it_refuses_stands_for_none_of_its_writes(cluster: Cluster, way: str) -> None:
    """It leads again afterwards, and what it has then becomes the value of all."""
    full, *others = lead_first(cluster.nodes)
    keys = [f"{way}:{number}".encode() for number in range(KEYS)]
    client, before = others[0].connect(), refused_values(full)

    async def bring(calls) -> None:
        if way == "copied":
            await calls.call(address_of(full), "copy", keys, (), "", True, timeout_ms=20_000)
            return
        asked = [hiredis.pack_command((b"EXISTS", key)) for key in keys]
        as_lead = [pack_extension(ExtensionFields(flags=EXTENSION_LEAD))] * KEYS
        await asyncio.gather(*(calls.ask_many(address_of(node), asked, extensions=as_lead) for node in others))

    assert many(client, [(b"INCR", key) for key in keys]) == [1] * KEYS
    with refusing([full], "OOM"):
        assert many(client, [(b"INCR", key) for key in keys]) == [2] * KEYS
        with_calls(cluster.nodes, bring)
        wait_for(lambda: refused_values(full) >= before + KEYS, 10, "the values to be refused")
    cluster.wait_quiet()
    cluster.wait_equal(timeout_s=10)
    assert client.call("MGET", *keys) == [b"2"] * KEYS


@pytest.mark.parametrize("command", ["SET", "MSET"])
def test_a_refused_overwrite_counts_though_a_newer_write_comes_before_it(cluster: Cluster, command: str) -> None:
    lead, full, _ = lead_first(cluster.nodes)
    keys = [f"{command}:{number}".encode() for number in range(KEYS)]
    pairs = [(key, b"10") for key in keys]
    writes = [(b"SET", *pair) for pair in pairs] * 2 if command == "SET" else [(b"MSET", *itertools.chain(*pairs))]
    client = lead.connect()
    many(client, [(b"INCR", key) for key in keys])
    with refusing([full], "OOM"):
        assert set(many(client, writes)) == {b"OK"}
        assert many(client, [(b"INCR", key) for key in keys]) == [11] * KEYS
    assert many(client, [(b"INCR", key) for key in keys]) == [12] * KEYS
    cluster.wait_quiet()
    cluster.wait_equal(timeout_s=10)
    assert client.call("MGET", *keys) == [b"12"] * KEYS


def test_what_nobody_takes_is_forgotten(cluster: Cluster) -> None:
    client = cluster.nodes[0].connect()
    assert client.call("SET", "full:old", 1) == b"OK"
    with refusing(cluster.nodes, "OOM"):
        for words in (
            ("SET", "full:new", 1),
            ("SET", "full:old", 2),
            ("INCR", "full:count"),
            ("LPUSH", "full:list", 1),
        ):
            for node in cluster.nodes:
                with node.connect() as one:
                    assert isinstance(one.call(*words), hiredis.ReplyError), words
        assert client.call("GET", "full:old") == b"1"
    cluster.wait_quiet()
    assert client.call("EXISTS", "full:new", "full:count", "full:list") == 0
    assert client.call("GET", "full:old") == b"1"


@pytest.fixture
def patient_cluster() -> Iterator[Cluster]:
    """On a busy machine a datastore needs longer for a large set than a lead may be silent by default."""
    with running_cluster({"dc1": {"r1": "o", "r2": "o", "r3": "o"}}, peer_silence_ms=5000) as running:
        yield running


def test_values_larger_than_it_takes(patient_cluster: Cluster) -> None:
    """What it would answer to one costs the connection, and all that others have asked there."""
    cluster = patient_cluster
    small = cluster.nodes[0]
    clients = [node.connect() for node in cluster.nodes]
    with small.store() as store:
        assert store.call("CONFIG", "SET", "proto-max-bulk-len", 1 << 20) == b"OK"
        assert clients[0].call("SET", "size:first", os.urandom(2 << 20)) == b"OK"  # which teaches it
        wait_for(lambda: "that of b'size:first'" in small.log_path.read_text(), 20, "the refusal to be said")
        errors = figure(store, "total_error_replies")
        assert errors > 0
        for place, client in enumerate(clients):
            assert client.call("SET", f"size:text:{place}", os.urandom(2 << 20)) == b"OK"
            for part in range(6):
                members = [b"%050d" % number for number in range(part * 10_000, (part + 1) * 10_000)]
                client.call("SADD", f"size:set:{place}", *members)
            assert client.call("COPY", f"size:set:{place}", f"size:copy:{place}") == 1
        cluster.wait_quiet()
        copied = [f"size:copy:{place}" for place in range(len(clients))]
        wait_for(lambda: [store.call("SCARD", key) for key in copied] == [60_000] * 3, 20, "the sets to come in parts")
        assert figure(store, "total_error_replies") == errors
        for place in range(len(clients)):
            assert [len(client.call("GET", f"size:text:{place}")) for client in clients[1:]] == [2 << 20] * 2
        store.call("CONFIG", "SET", "proto-max-bulk-len", 512 << 20)
    clients[1].call("DEL", "size:first", *(f"size:text:{place}" for place in range(len(clients))))
    cluster.wait_quiet()
    wait_for(lambda: not cluster.replica_problems(), 10, "the replicas to be equal")


def figure(store: Resp, name: str) -> int:
    return int(store.call("INFO", "stats").split(name.encode() + b":")[1].split(b"\r\n")[0])
