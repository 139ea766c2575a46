"""The checks before a deletion hold for every shard of a rack with several nodes."""

import os

from dynomite_mp.backup import target
from tests.kit.cluster import contents, many, rest, running_cluster
from tests.kit.nodes import seed_line, wait_for
from tests.kit.transfers import at, fails, succeeds

QUORUM = {"read_consistency": "DC_QUORUM", "write_consistency": "DC_QUORUM"}


def with_tokens(*tokens):
    def prepare(nodes):
        for node, token in zip(nodes, tokens, strict=True):
            node.conf["tokens"] = str(token)
        for node in nodes:
            node.conf["dyn_seeds"] = [seed_line(other) for other in nodes if other is not node]

    return prepare


def test_a_restore_with_slots_deletes_the_keys_that_a_partitioned_node_is_missing(tmp_path):
    slots = {"hash": "redis_slot", "hash_tag": '"{}"', "cluster_mode": "slots", "write_consistency": "DC_QUORUM"}
    layout = {"dc": {"a": "oo", "b": "o", "c": "o"}}
    with running_cluster(layout, prepare=with_tokens(8191, 16383, 16383, 16383), **slots) as cluster:
        contact, cut, *others = cluster.nodes
        assert contact.call("SET", "b", "saved") == b"OK"
        cluster.wait_quiet()
        succeeds("backup", "create", tmp_path / "backups", *at(contact))
        rest(cut, "/peer/down/all")
        for node in (contact, *others):
            rest(node, f"/peer/down/{cut.host}")
        wait_for(lambda: others[0].call("SET", "a", "later") == b"OK", 30)  # slot 15495
        assert "already has keys" in fails("restore", tmp_path / "backups", "--match", "a", *at(contact))
        succeeds("restore", tmp_path / "backups", "--replace", *at(contact))
        wait_for(lambda: all(set(contents(node)) == {b"b"} for node in others), 30)


def test_a_restore_checks_the_memory_of_each_node_and_the_right_to_verify(tmp_path):
    with running_cluster({"dc": {"a": "oo"}}) as cluster:
        contact, restore = cluster.nodes[0], ("restore", tmp_path / "backups", "--replace")
        with contact.connect() as client:
            many(client, [(b"SELECT", b"3"), *((b"SET", b"%d" % n, os.urandom(1 << 16)) for n in range(128))])
        succeeds("backup", "create", tmp_path / "backups", *at(contact))
        assert contact.call("FLUSHALL") == contact.call("SET", "kept", "1") == b"OK"
        assert contact.call("ACL", "SETUSER", "writer", "on", ">secret", "~*", "+@all", "-dump") == b"OK"
        (password := tmp_path / "password").write_text("secret")
        assert "'dump'" in fails(*restore, "--verify", "--user", "writer", "--password-file", password, *at(contact))
        assert contact.call("GET", "kept") == b"1"
        for node in cluster.nodes:
            with node.store() as store:
                assert store.call("CONFIG", "SET", "maxmemory", 6 << 20) == b"OK"
        wait_for(lambda: all(f":{6 << 20}," in rest(node, "/backup/node") for node in cluster.nodes))
        assert "need at least 8 MiB" in fails(*restore, *at(contact))
        assert contact.call("GET", "kept") == b"1"


def test_a_restore_finds_a_small_shard_without_its_quorum(tmp_path, monkeypatch):
    monkeypatch.setattr(target, "PATIENCE_S", 0.5)
    conf = {"data_store": "memcache", "hash": "fnv1a_64", "timeout": 2000, **QUORUM}
    with running_cluster({"dc": {"a": "o", "b": "oo"}}, prepare=with_tokens(0, 0, 1 << 23), **conf) as cluster:
        contact = cluster.nodes[0]
        with contact.connect() as client:
            client.send_raw(b"set kept 0 0 1\r\n1\r\n")
            assert client.sock.recv(100) == b"STORED\r\n"
        succeeds("backup", "create", tmp_path / "backups", *at(contact))
        cluster.nodes[2].stop()
        assert "has failed" in fails("restore", tmp_path / "backups", "--merge", "--dry-run", *at(contact))


def test_flushall_finds_a_shard_without_its_quorum_under_fnv():
    tokens = with_tokens(0, 0, 2**32 // 3)
    with running_cluster({"dc": {"a": "o", "b": "oo"}}, prepare=tokens, hash="fnv1_64", **QUORUM) as cluster:
        with cluster.nodes[0].connect(30) as client:
            assert set(many(client, [(b"SET", b"%d" % n, b"1") for n in range(10)])) == {b"OK"}
            cluster.nodes[2].stop()
            assert client.call("FLUSHALL") != b"OK"
        wait_for(lambda: len(contents(cluster.nodes[0])) == 10)
