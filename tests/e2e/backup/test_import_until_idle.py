"""`import --until-idle` counts every write of the source's clients, and no expiry."""

import pytest

from dynomite_mp.backup.importer import Importer
from dynomite_mp.backup.servers import RedisServer
from dynomite_mp.datastore import managed
from tests.kit import rdb_values as kit
from tests.kit.cluster import running_cluster
from tests.kit.nodes import CLIENT_PORT
from tests.kit.one_node import running_node
from tests.kit.transfers import at, succeeds, url_of

HOUR_MS = 3_600_000


@pytest.fixture(scope="module")
def started():
    with kit.server(managed.bundled_binary()) as store, running_node(servers=[f"{store.host}:{store.port}:1"]) as node:
        yield node


@pytest.fixture
def node(started, monkeypatch):
    monkeypatch.setattr("dynomite_mp.backup.importer.PASS_PAUSE_S", 0.02)
    assert started.call("FLUSHALL") == b"OK"
    return started


@pytest.mark.parametrize("is_due", [True, False], ids=["expired", "deleted"])
@pytest.mark.parametrize("deletion", [("DEL", "key"), ("HDEL", "hash", "field")], ids=["key", "field"])
@pytest.mark.parametrize("rights", [(), ("-psync",)], ids=["psync", "scans"])
def test_the_clock_of_the_source_tells_an_expiry_from_a_deletion(node, monkeypatch, rights, deletion, is_due):
    """The source's clock is two hours ahead, so the cluster still has what the source expires."""
    time_ms, changes_s = RedisServer.time_ms, []
    monkeypatch.setattr(RedisServer, "time_ms", lambda server: time_ms(server) + 2 * HOUR_MS * bool(changes_s))
    with kit.server(managed.bundled_binary()) as store, kit.connect(store) as link:
        ttl_ms = HOUR_MS if is_due else 3 * HOUR_MS
        kit.run(link, [("ACL", "SETUSER", "default", *rights), ("SET", "key", 1, "PX", ttl_ms)])
        link.call("HSET", "hash", "field", 1, "kept", 1)
        if isinstance(link.call("HPEXPIRE", "hash", ttl_ms, "FIELDS", 1, "field"), Exception):
            pytest.skip("the server has no expiring hash fields")

        def delete_once(_importer, changed_s, _read_s):
            changes_s.append(changed_s)
            return not link.call(*deletion)

        monkeypatch.setattr(Importer, "_is_idle", delete_once)
        succeeds("import", url_of(store), "--until-idle", 1, *at(node))
    assert (changes_s[-1] == changes_s[0]) == is_due
    assert node.call(*deletion) == 0


def test_writes_at_another_shard_of_the_source_count(node, monkeypatch):
    with running_cluster({"dc1": {"r1": "oo"}}) as source:
        asked, key = source.nodes[0], source.key_of(source.nodes[1])
        is_idle, values = Importer._is_idle, [4, 3, 2, 1]

        def write_first(*arguments):
            if values:
                asked.call("SET", key, values.pop())
            return is_idle(*arguments)

        asked.call("SET", key, 0)
        monkeypatch.setattr(Importer, "_is_idle", write_first)
        url = f"redis://{asked.host}:{CLIENT_PORT}"
        succeeds("import", url, "--until-idle", 0.01, "--drop-field-expiries", *at(node))
    assert node.call("GET", key) == b"4"
