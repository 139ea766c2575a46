"""Nodes whose files differ by mistake, or half way through a change, lose no keys and disturb no other client."""

import json
import os
import shutil
import signal

from dynomite_mp.backup.cluster import Access, Cluster
from dynomite_mp.backup.create import CreateOptions, Creation
from dynomite_mp.backup.location import Directory
from dynomite_mp.backup.progress import Progress
from dynomite_mp.cli.console import load
from dynomite_mp.node.connections import admin_port
from tests.kit import rdb_values as kit
from tests.kit.admin_port import get
from tests.kit.cluster import contents, is_normal, running_cluster
from tests.kit.load.memcache_client import Text
from tests.kit.nodes import wait_for
from tests.kit.transfers import at, fails, hide_admin_port, succeeds, url_of

LIMIT = 4096


def is_refused(node, data):
    with node.connect(30) as link:
        link.sock.sendall(data)
        return b"invalid bulk length" in link.sock.recv(100)


def test_max_value_bytes_limits_clients_and_not_peers():
    with running_cluster({"dc1": {"r1": "oo"}}) as cluster:
        sender, owner = cluster.nodes
        owner.conf["max_value_bytes"] = LIMIT
        owner.write_conf()
        owner.signal(signal.SIGHUP)
        word = b"x" * (LIMIT + 1)
        wait_for(lambda: is_refused(owner, b"*2\r\n$4\r\nECHO\r\n$%d\r\n%b\r\n" % (len(word), word)), 30, "the limit")
        wait_for(lambda: json.loads(get(owner, "/backup/node")[1])["max_value_bytes"] == LIMIT, 30, "the report")
        assert is_refused(owner, b"*3\r\n$4\r\nDYNO\r\n$3\r\nLOG\r\n$%d\r\n" % len(word))
        assert is_refused(owner, b"ECHO %b\r\n" % word)
        assert owner.call("ECHO", word[1:]) == word[1:]
        key = cluster.key_of(owner)
        assert sender.call("SET", key, word * 100) == b"OK" and owner.call("GET", key) == word * 100


def test_a_backup_through_a_node_with_fewer_databases_is_refused(tmp_path):
    layout = {"dc1": {"r1": "o", "r2": "o"}}
    with running_cluster(layout, prepare=lambda nodes: nodes[1].conf.update(databases=1)) as cluster:
        whole, narrow = cluster.nodes
        with whole.connect(30) as link:
            kit.run(link, [("SET", "key", 1), ("SELECT", 3), ("SET", "key", 3)])
        assert "make the backup through that node" in fails("backup", "create", tmp_path, *at(narrow))
        assert succeeds("backup", "create", tmp_path, *at(whole))["keys"] == 2
        assert "name a node that has them all" in fails("restore", tmp_path, "--replace", *at(narrow))


def test_a_node_that_uses_fanout_beside_the_log_is_no_source(tmp_path):
    with running_cluster({"dc1": {"r1": "o", "r2": "o", "r3": "o"}}, replication="log") as cluster:
        cluster.wait_leading()
        first, _, replaced = cluster.nodes
        assert first.call("SET", "old", 1) == b"OK"
        replaced.stop()
        shutil.rmtree(replaced.conf["data_dir"])
        replaced.conf["replication"] = "fanout"
        replaced.start()
        wait_for(lambda: is_normal(replaced), 60, "its repair")
        wait_for(lambda: first.call("SET", "new", 1) == b"OK", 30, "a leader")
        backup = succeeds("backup", "create", tmp_path, "--rack", "r3", *at(first))
        assert backup["keys"] == 2 and backup["sources"] != ["dc1/r3/0"]


def test_a_backup_says_that_it_is_missing_stray_script_keys(tmp_path):
    with running_cluster({"dc1": {"r1": "oo"}}) as cluster:
        first, second = cluster.nodes
        assert "stray" not in str(succeeds("backup", "create", tmp_path, *at(first))["notes"])
        second.conf["stray_script_keys"] = True
        second.write_conf()
        second.signal(signal.SIGHUP)
        wait_for(lambda: json.loads(get(second, "/backup/node")[1])["has_stray_keys"], 30, "the report")
        assert "stray_script_keys" in str(succeeds("backup", "create", tmp_path, *at(first))["notes"])


def test_a_backup_names_the_databases_that_it_leaves_out(tmp_path):
    with running_cluster({"dc1": {"r1": "o"}}, databases=2) as cluster:
        (node,) = cluster.nodes
        assert "databases" not in str(succeeds("backup", "create", tmp_path, *at(node))["notes"])
        with node.store() as store:
            kit.run(store, [("SELECT", 3), ("SET", "key", 3)])
        assert "in database 3 are not" in str(succeeds("backup", "create", tmp_path, *at(node))["notes"])
        seen, progress = Cluster(Access([admin_port(load(str(node.conf_path)))])), Progress()
        for _ in range(2):  # as with --follow
            assert "in database 3" in str(Creation(seen, Directory(tmp_path), CreateOptions(), progress).run().notes)


def test_a_datacenter_that_is_down_may_hold_writes(tmp_path):
    with running_cluster({"dc1": {"r1": "o"}, "dc2": {"r1": "o"}}, homes=["dc1 database 1"]) as cluster:
        near, remote = cluster.nodes
        cluster.wait_leading()
        assert near.call("SET", "key", 1) == b"OK"
        succeeds("backup", "create", tmp_path, *at(near))
        remote.stop()
        assert "in the datacenter dc2" in fails("restore", tmp_path, "--replace", *at(near))
        refusal = near.command("home", "move", "database 1", "dc2", "--conf", str(near.conf_path), timeout_s=60)
        assert refusal.returncode and "cannot be a home" in refusal.stderr
        assert "--allow-stale" in fails("backup", "create", tmp_path, *at(near))
        assert succeeds("backup", "create", tmp_path, "--allow-stale", *at(near))["keys"] == 1


def test_replace_deletes_the_items_that_the_asked_rack_has_evicted(tmp_path):
    with running_cluster({"dc1": {"r1": "o", "r2": "o"}}, data_store="memcache") as cluster:
        cluster.wait_leading()
        with Text(cluster.nodes[0].host) as client:
            assert client.set(b"kept", b"1").startswith(b"STORED")
            cluster.wait_equal()
            succeeds("backup", "create", tmp_path, *at(cluster.nodes[0]))
            assert client.set(b"later", b"1").startswith(b"STORED")
        cluster.wait_equal()
        follower = next(node for node in cluster.nodes if node is not cluster.leader_of(b"later"))
        with Text(follower.runtime_dir / "datastore.sock") as store:
            assert store.call(b"delete later").startswith(b"DELETED")
        succeeds("restore", tmp_path, "--replace", *at(follower))
        wait_for(lambda: [list(contents(node)) for node in cluster.nodes] == [[b"kept"]] * 2, 30, "the deletion")


def test_a_repair_leaves_a_database_alone_that_only_one_node_serves():
    layout = {"dc1": {"r1": "o", "r2": "o", "r3": "o"}}
    with running_cluster(layout, prepare=lambda nodes: [one.conf.update(databases=1) for one in nodes[:2]]) as cluster:
        cluster.wait_leading()
        narrow, _, whole = cluster.nodes
        assert narrow.call("SET", "key", 1) == b"OK"
        cluster.wait_equal()
        with whole.store() as store:
            kit.run(store, [("SELECT", 3), ("SET", "of another application", 3)])
            for node in (whole, narrow):
                assert " 0 differed" in node.command("repair", "--conf", str(node.conf_path), timeout_s=60).stdout
            assert store.call("DBSIZE") == 1


def test_a_node_whose_admin_port_is_unreachable_is_checked_too(monkeypatch):
    with running_cluster({"dc1": {"r1": "oo"}}, datastore_maxmemory_bytes=4 << 20) as cluster:
        near, remote = cluster.nodes
        keys = [cluster.key_of(node) for node in cluster.nodes]
        assert [near.call("SET", key, 1) for key in keys] == [b"OK"] * 2
        hide_admin_port(monkeypatch, remote, near)
        own = f"unix://{remote.runtime_dir}/datastore.sock"
        assert "imported into itself" in fails("import", own, "--replace", "--until-idle", 0, *at(near))
        with kit.server() as store, kit.connect(store) as link:
            kit.run(link, [("SET", cluster.key_of(remote, str(n)), os.urandom(1 << 16)) for n in range(160)])
            assert "need at least 10 MiB" in fails("import", url_of(store), "--replace", "--dry-run", *at(near))
        assert near.call("MGET", *keys) == [b"1"] * 2
