"""Datastores of different versions: what one of them writes the others take, alone and as racks of one cluster."""

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import hiredis
import pytest

from dynomite_mp.datastore import managed
from dynomite_mp.datastore.redis.dialect import CHUNK, Redis
from dynomite_mp.protocol.redis.plain_values import fitted, plain_value
from dynomite_mp.protocol.redis.requests import request
from tests.e2e.log.stage import total
from tests.kit.cluster import Cluster, running_cluster
from tests.kit.load.bare_store import BareStore, find_store_binary
from tests.kit.nodes import Node, Resp, wait_for
from tests.kit.replica_values import whole
from tests.unit.datastore.redis_link import Link

VALUES = (
    ("SET", "string", "hello"),
    ("SET", "number", 12345),
    ("SET", "long", "x" * 100_000),
    ("PFADD", "counted", *range(100)),
    ("RPUSH", "list", 1, -5, 300, -70_000, 5_000_000, -(1 << 40), 1 << 62, "a", "b" * 100, "c" * 5000, ""),
    ("RPUSH", "pieces", *range(5000), "y" * 20_000, "z" * 20_000),
    ("SADD", "set", "a", "b", 5, "x" * 10),
    ("SADD", "numbers", 1, 2, 70_000),
    ("SADD", "many", *(f"m{number}" for number in range(1000))),
    ("HSET", "hash", "a", 1, "b", "x" * 60, "c", -12),
    ("HSET", "fields", *(word for number in range(1000) for word in (f"f{number}", number))),
    ("ZADD", "sorted", 1.5, "a", "inf", "b", "-inf", "c", 3, "d", 0.1, "e", 1e300, "f"),
    ("ZADD", "scores", *(word for number in range(1000) for word in (number * 0.37, f"m{number}"))),
    *(("XADD", "stream", f"{number}-0", "f", number, "g", "v" * 10) for number in range(1, 300)),
    ("XGROUP", "CREATE", "stream", "first", 0),
    ("XGROUP", "CREATE", "stream", "second", "5-0"),
    ("XREADGROUP", "GROUP", "first", "one", "COUNT", 10, "STREAMS", "stream", ">"),
    ("XREADGROUP", "GROUP", "first", "two", "COUNT", 3, "STREAMS", "stream", ">"),
    ("XDEL", "stream", "3-0"),
)
COMMANDS = """
SET {0}a v EX 1000 ; RENAME {0}a {0}b ; COPY {0}b {0}c ; BITOP OR {0}d {0}b {0}c ; SETEX {0}e 500 v
SADD {0}s 1 2 x ; SADD {0}t y ; SUNIONSTORE {0}u {0}s {0}t ; ZADD {0}y 1.5 a 2 b ; ZUNIONSTORE {0}z 1 {0}y
HSET {0}g a 1 ; RENAME {0}g {0}h ; RPUSH {0}k 3 1 2 ; SORT {0}k STORE {0}l ; XADD {0}w 5-1 a b ; COPY {0}w {0}x
"""


def binaries() -> list[str]:
    """Two that went different ways."""
    found = managed.bundled_binary()
    if found is None or managed.identify(find_store_binary()).name == "valkey":
        pytest.skip("there is only one kind of datastore")
    return [find_store_binary(), found]


def test_every_value_has_a_form_that_the_others_take() -> None:
    older, newer = binaries()
    with BareStore(binary=older) as old, BareStore(binary=newer) as new:
        for source, target in ((old, new), (new, old)):
            with Resp(source.host, source.port) as giving, Resp(target.host, target.port) as taking:
                for words in VALUES:
                    assert not isinstance(giving.call(*words), hiredis.ReplyError), words
                for key in giving.call("KEYS", "*"):
                    plain = plain_value(giving.call("DUMP", key))
                    assert taking.call("RESTORE", key, 0, plain, "REPLACE") == b"OK", key
                    held, given = whole(taking, key), whole(giving, key)
                    for part in ("counts of a stream", "expiry of fields"):  # which an older one does not tell
                        held.pop(part, None), given.pop(part, None)
                    assert held == given
                giving.call("FLUSHALL")
                taking.call("FLUSHALL")


def test_expiries_of_fields_are_part_of_a_hash() -> None:
    with BareStore(binary=binaries()[1]) as new:
        link = Link(new)
        link.call("HSET", "h", *(word for number in range(CHUNK + 1) for word in (number, number)))
        digests = [link.ask(Redis().states([b"h"]))[b"h"].digest]
        for field in (1, CHUNK):
            link.call("HPEXPIREAT", "h", 4102444800000, "FIELDS", 1, field)
            digests.append(link.ask(Redis().states([b"h"]))[b"h"].digest)
        assert len(set(digests)) == 3
        link.call("HPERSIST", "h", "FIELDS", 2, 1, CHUNK)
        assert link.ask(Redis().states([b"h"]))[b"h"].digest == digests[0]
        link.sock.close()


def test_what_has_no_older_form_stays_as_it_is() -> None:
    with BareStore(binary=binaries()[1]) as new, Resp(new.host, new.port) as store:
        store.call("HSET", "h", "f", "v")
        assert plain_value(store.call("DUMP", "h"))
        assert store.call("HEXPIRE", "h", 1000, "FIELDS", 1, "f") == [1]
        dump = store.call("DUMP", "h")
        assert plain_value(dump) is None
        restore = request("RESTORE", "h", 0, dump, "REPLACE")
        assert fitted(restore, 10) == restore
        assert plain_value(dump[:5]) is None


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    older, newer = binaries()

    def prepare(nodes: list[Node]) -> None:
        for node, binary in zip(nodes, (older, newer, older), strict=True):
            node.environ["PATH"] = f"{Path(binary).parent}:{os.environ['PATH']}"

    with running_cluster({"dc1": {"r1": "o", "r2": "o", "r3": "o"}}, prepare=prepare) as running:
        yield running


def unequal(cluster: Cluster) -> list[bytes]:
    """Keys of which the datastores show different values."""
    stores = [node.store() for node in cluster.nodes]
    keys = sorted({key for store in stores for key in store.call("KEYS", "{*")})
    found = []
    for key in keys:
        first, *others = ({part: whole(store, key).get(part) for part in ("missing", "value")} for store in stores)
        if any(other != first for other in others):
            found.append(key)
    for store in stores:
        store.close()
    return found


def test_racks_with_different_ones_are_equal(cluster: Cluster) -> None:
    for place, node in enumerate(cluster.nodes):
        with node.connect() as client:
            for number in range(5):
                for words in COMMANDS.replace("{0}", f"{{{place}:{number}}}").replace("\n", " ; ").split(" ; "):
                    if words.strip():
                        assert not isinstance(client.call(*words.split()), hiredis.ReplyError), words
    wait_for(lambda: not unequal(cluster), 30, "equal replicas")
    with cluster.nodes[0].store() as store:
        assert len(store.call("KEYS", "{*")) == 3 * 5 * 14
        for key in ("{0:0}b", "{1:0}c", "{2:0}e"):
            assert 0 < store.call("TTL", key) <= 1000


def groups_of(cluster: Cluster) -> list[Any]:
    found = []
    for node in cluster.nodes:
        with node.store() as store:
            found.append(store.call("XINFO", "GROUPS", "trimmed"))
    return found


def read_past_trimmed_entries(cluster: Cluster) -> None:
    """Redis 7.0 then reports a lag of 5, and Valkey 9 a lag of 2."""
    cluster.wait_leading()
    with cluster.nodes[0].connect() as client:
        client.call("XGROUP", "CREATE", "trimmed", "g", 0, "MKSTREAM")
        for number in range(1, 8):
            client.call("XADD", "trimmed", "MAXLEN", 3, number, "f", "v")
            if number in (1, 7):
                client.call("XREADGROUP", "GROUP", "g", "c", "COUNT", 1, "STREAMS", "trimmed", ">")
    wait_for(lambda: all("5-0" in str(groups) for groups in groups_of(cluster)), 30, "the read at all replicas")


def repair(node: Node) -> str:
    return node.command("repair", "--conf", str(node.conf_path), timeout_s=90).stdout


def test_a_repair_ignores_a_lag_that_versions_count_differently(cluster: Cluster) -> None:
    read_past_trimmed_entries(cluster)
    assert " 0 differed" in repair(cluster.nodes[0])


def test_a_repair_restores_the_lag_among_datastores_of_one_version() -> None:
    with running_cluster({"dc1": {"r1": "o", "r2": "o", "r3": "o"}}) as cluster:
        read_past_trimmed_entries(cluster)
        before = groups_of(cluster)
        assert " 0 differed" in repair(cluster.nodes[0])
        with cluster.nodes[1].store() as store:
            assert store.call("XGROUP", "SETID", "trimmed", "g", "5-0", "ENTRIESREAD", 6) == b"OK"
        assert " 1 differed" in repair(cluster.nodes[0])
        wait_for(lambda: groups_of(cluster) == before, 30, "the repaired lag")


@pytest.mark.slow
@pytest.mark.parametrize("place", range(3))
def test_a_repair_deletes_nothing_that_it_cannot_copy(place: int) -> None:
    """The older datastore has no field expiries, so it cannot take the value that the majority has.

    At one of its three places it is the leader's.
    """
    older, newer = binaries()

    def prepare(nodes: list[Node]) -> None:
        for node in nodes:
            node.environ["PATH"] = f"{Path(older if node is nodes[place] else newer).parent}:{os.environ['PATH']}"

    with running_cluster({"dc1": {"r1": "o", "r2": "o", "r3": "o"}}, prepare=prepare) as cluster:
        cluster.wait_leading()
        holders = [node for node in cluster.nodes if node is not cluster.nodes[place]]
        for node in holders:
            with node.store() as store:
                store.call("HSET", "alone", "f", "v")
                assert store.call("HPEXPIREAT", "alone", 4102444800000, "FIELDS", 1, "f") == [1]
        done = node.command("repair", "--conf", str(node.conf_path), timeout_s=90)
        assert done.returncode and "1 differed" in done.stdout, done.stdout + done.stderr
        for node in holders:
            with node.store() as store:
                assert store.call("HGET", "alone", "f") == b"v"


def test_another_datacenter_accepts_the_first_form_of_a_result() -> None:
    """A refused result would count as a conflict, and would be lost if its datacenter failed before it sent another."""

    def prepare(nodes: list[Node]) -> None:
        for node, binary in zip(nodes, binaries(), strict=True):
            node.environ["PATH"] = f"{Path(binary).parent}:{os.environ['PATH']}"

    with running_cluster({"dc1": {"r1": "o"}, "dc2": {"r1": "o"}}, prepare=prepare) as running:
        for place, node in enumerate(running.nodes):
            with node.connect() as client:
                for _ in range(6):
                    client.call("RPUSH", f"{{{place}}}large", *(os.urandom(1000) for _ in range(1000)))
                assert client.call("RENAME", f"{{{place}}}large", f"{{{place}}}renamed") == b"OK"
                for words in COMMANDS.replace("{0}", f"{{{place}}}").replace("\n", " ; ").split(" ; "):
                    if words.strip():
                        assert not isinstance(client.call(*words.split()), hiredis.ReplyError), words
        wait_for(lambda: not unequal(running), 30, "equal datacenters")
        assert total(running, "log_merge_conflicts") == 0
