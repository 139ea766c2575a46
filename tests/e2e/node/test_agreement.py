"""Nodes compare what they must agree on, and check what their datastore must allow."""

import contextlib
import json
import shutil
import subprocess

import pytest

from dynomite_mp.datastore.redis.dialect import NEEDED_COMMANDS
from dynomite_mp.workers.cluster_view import read_stored
from tests.kit import rdb_values as kit
from tests.kit.admin_port import document, get
from tests.kit.cluster import Cluster, is_in_sync
from tests.kit.nodes import PEER_PORT, STORE_PORT, wait_for
from tests.kit.tls import reload

LEVELS = {"read_consistency": "DC_QUORUM", "write_consistency": "DC_QUORUM"}
WITH_OWN_DNS = """
import json, runpy, socket, uvloop
async def resolve(loop, host, port, **options):
    return socket.getaddrinfo(json.load(open({path!r})).get(host, host), port, **options)
uvloop.Loop.getaddrinfo = resolve
runpy.run_module("dynomite_mp", run_name="__main__")
"""


def start(made):
    for node in made:
        node.start(wait=False)
    for node in made:
        node.wait_ready(60)


def wait_for_finding(node, text):
    def found():
        return [one for one in document(node, "/health/cluster")["findings"] if text in one["text"]]

    return wait_for(found, 30, f"{text!r} in the health of {node}", poll_s=0.3)[0]


def test_a_node_without_the_hash_tag_serves_no_keys_and_says_why(nodes):
    *right, wrong = made = nodes.cluster({"dc1": {"r1": 2, "r2": 1, "r3": 1}}, hash_tag='"{}"', **LEVELS)
    start(made)
    Cluster(made).wait_leading()  # a new shard elects its first leader only with all replicas
    del wrong.conf["hash_tag"]
    wrong.restart()
    wrong.logged("hash_tag is '{}' there, and '' here", 30)
    keys = [f"{{user{n}}}:name" for n in range(20)]
    assert all("another hash, hash_tag, data_store" in str(wrong.call("SET", key, 1)) for key in keys)
    assert get(wrong, "/health/ready")[0] == 503
    wait_for_finding(wrong, "this node serves no keys, because it would put them elsewhere")
    assert wait_for_finding(right[0], "hash_tag is '' there, and '{}' here")["severity"] == "warning"
    for key in keys:
        wait_for(lambda key=key: right[0].call("SET", key, 2) == b"OK", 30, "a write")
    wrong.conf["hash_tag"] = '"{}"'
    wrong.restart()
    wait_for(lambda: wrong.call("MGET", *keys) == [b"2"] * len(keys), 30, "the keys at the corrected node")


@pytest.mark.skipif(not shutil.which("memcached"), reason="memcached is not installed")
def test_of_two_nodes_the_one_that_keeps_its_data_store_goes_on(nodes):
    right, wrong = made = nodes.cluster({"dc1": {"r1": 1, "r2": 1}})
    start(made)
    wait_for(lambda: right.call("SET", "key", 1) == b"OK", 30, "a write")
    for node in made:
        wait_for(lambda node=node: read_stored(node.directory / "data").data_store, 30, "the record of the keys")
    wrong.conf["data_store"] = "memcache"
    (wrong.directory / "data/datastore/written-by.json").unlink()  # otherwise it refuses to start
    wrong.restart()
    wrong.logged("this node serves no keys", 30)
    right.logged("data_store is 'memcache' there", 30)
    wait_for(lambda: right.call("GET", "key") == b"1", 30, "a read")
    assert "serves no keys" not in right.log()


def test_health_names_the_settings_that_differ(nodes):
    first, _, odd = made = nodes.cluster({"dc1": {"r1": 1, "r2": 1, "r3": 1}}, **LEVELS)
    odd.conf |= {
        "databases": 4, "write_consistency": "DC_ONE", "homes": ["dc1 database 1"], "hash_tag": '"{}"',
        "datastore_maxmemory_bytes": 1 << 30, "datastore_eviction_policy": "allkeys-lru",
    }  # fmt: skip
    start(made)
    for setting in ("databases", "write_consistency", "homes", "hash_tag", "eviction"):
        finding = wait_for_finding(first, f"{setting} differs")
        assert (finding["severity"], finding["nodes"]) == ("warning", [odd.conf["dyn_listen"]])
    wait_for(lambda: odd.call("SET", "key", 1) == b"OK", 30, "a write, since every node has every key")


def test_a_link_to_the_wrong_member_is_closed_and_the_name_is_resolved_again(nodes, tmp_path):
    first, second, third = made = nodes.cluster({"dc1": {"r1": 1, "r2": 1, "r3": 1}}, **LEVELS)
    names, dns = [f"r{n}.example" for n in (1, 2, 3)], tmp_path / "dns.json"

    def publish(*owners):
        dns.with_suffix(".new").write_text(
            json.dumps({name: one.host for name, one in zip(names, owners, strict=True)})
        )
        dns.with_suffix(".new").replace(dns)

    for node, name in zip(made, names, strict=True):
        node.program = ("-c", WITH_OWN_DNS.format(path=str(dns)))
        node.conf |= {"advertise": name, "dyn_seeds": [f"{one}:{PEER_PORT}:{one[:2]}:dc1:0" for one in names]}
    publish(first, third, second)
    start(made)
    first.logged("another node answers at this address: it is at dc1/r3/0, not at dc1/r2/0", 30)
    second.logged("another node answers at this address: it is at dc1/r2/0, not at dc1/r3/0", 30)
    publish(first, second, third)
    wait_for(lambda: all(map(is_in_sync, made)), 60, "all replicas to be in sync")
    for number, node in enumerate(made, 1):
        wait_for(lambda node=node, number=number: node.call("SET", "key", number) == b"OK", 30, "a write")
        assert first.call("GET", "key") == b"%d" % number


@pytest.mark.parametrize("option", ["-o no_lru_crawler", "-X"])
def test_an_option_of_memcached_that_prevents_a_full_sync_is_named(nodes, option):
    if not shutil.which("memcached"):
        pytest.skip("memcached is not installed")
    node = nodes.make(data_store="memcache")
    node.conf["servers"] = [f"{node.host}:{STORE_PORT}:1"]
    words = ["memcached", "-l", node.host, "-p", str(STORE_PORT), "-u", "nobody", *option.split()]
    with subprocess.Popen(words) as store:
        try:
            node.start().logged(f"start it without {option}", 30)
            wait_for_finding(node, f"start it without {option}")
        finally:
            store.kill()


def test_commands_that_a_redis_forbids_are_named(nodes):
    with kit.server(None, "--rename-command", "DUMP", "") as store, kit.connect(store) as link:
        link.call("ACL", "SETUSER", "default", "-restore", "-watch", "-unlink", "-exists", "-mset")
        node = nodes.start(servers=[f"{store.host}:{store.port}:1"])
        node.logged("it refuses DUMP, RESTORE, WATCH, UNLINK, EXISTS;", 30)
        assert link.call("DBSIZE") == 0


def test_the_checked_commands_suffice_for_the_log_even_without_discard(nodes):
    allowed = {"PING", *(words[0] for words in NEEDED_COMMANDS)} - {"DISCARD"}
    options = "--user", "default", "on", "nopass", "~*", *(f"+{name}" for name in allowed)
    made = nodes.cluster({"dc1": {"r1": 1, "r2": 1}}, peer_silence_ms=5000, **LEVELS)
    with kit.server(None, *options) as first, kit.server(None, *options) as second:
        for node, store in zip(made, (first, second), strict=True):
            node.conf["servers"] = [f"{store.host}:{store.port}:1"]
        start(made)
        wait_for(lambda: made[0].call("SET", "key", 1) == b"OK", 30, "a quorum write")


@pytest.mark.parametrize("is_full", [False, True])
def test_followers_whose_datastores_forbid_a_flush_are_synced(nodes, is_full):
    made = nodes.cluster({"dc1": {"r1": 1, "r2": 1, "r3": 1}}, peer_silence_ms=5000, **LEVELS)
    with contextlib.ExitStack() as stack:
        links = {}
        for node in made:
            store = stack.enter_context(kit.server())
            node.conf["servers"] = [f"{store.host}:{store.port}:1"]
            links[node] = stack.enter_context(kit.connect(store))
        start(made)
        Cluster(made).wait_leading()
        leader = Cluster(made).leader_of(b"old")
        client = stack.enter_context(leader.connect(60))
        kit.run(client, [("SELECT", 1), ("SET", "kept", 1), ("SELECT", 0), ("SET", "old", 1)])
        for node in set(made) - {leader}:
            kit.run(links[node], [("ACL", "SETUSER", "default", "-flushdb")])
            kit.run(links[node], [("CONFIG", "SET", "maxmemory", int(is_full))])
        client.call("FLUSHDB")  # it can time out before the first sync ends
        wait_for(lambda: client.call("SET", "new", 1) == b"OK", 60, "a quorum write")
        wait_for(lambda: all(one.call("MGET", "old", "new") == [None, b"1"] for one in links.values()), 60, "syncs")
        assert all(kit.run(one, [("SELECT", 1), ("GET", "kept")])[1] == b"1" for one in links.values())


def test_reload_says_that_it_does_not_apply_the_aclfile(nodes, tmp_path):
    default = "user default on nopass ~* &* +@all\n"
    (path := tmp_path / "users.acl").write_text(default + "user former on >secret ~a* %R~b* +@all -@dangerous\n")
    node = nodes.start(aclfile=path)
    assert "ACL LOAD" not in node.command("reload", "--conf", str(node.conf_path), timeout_s=60).stdout
    for text, said in (default, "ACL LOAD applies it"), ("usr\n", "the next start would fail"):
        path.write_text(text)
        reload(node)
        node.logged(said, 30)


def test_reload_says_which_settings_need_a_restart(node):
    node.conf |= {"databases": 4, "timeout": 4321}
    result = node.command("reload", "--conf", str(node.write_conf()), timeout_s=60)
    assert result.returncode == 0, result.stderr
    assert "databases: 16 -> 4, takes effect at the next start" in result.stdout
    assert "-> 4321, in force now" in result.stdout


def test_commands_learn_the_cluster_name_of_the_last_reload(node):
    node.conf["cluster_name"] = "production"
    assert node.command("reload", "--conf", str(node.write_conf()), timeout_s=60).returncode == 0
    wait_for(lambda: document(node, "/backup/node")["cluster_names"] == ["production"], 30)


def test_nodes_that_share_a_memcached_are_named(nodes):
    if not shutil.which("memcached"):
        pytest.skip("memcached is not installed")
    members = nodes.cluster({"dc1": {"r1": 2}}, data_store="memcache")
    host = members[0].host
    with subprocess.Popen(["memcached", "-l", host, "-p", str(STORE_PORT), "-u", "nobody"]) as store:
        try:
            for node in members:
                node.conf["servers"] = [f"{host}:{STORE_PORT}:1"]
                node.start()
            wait_for_finding(members[0], "share one datastore")
            members[1].logged("it has the same datastore as", 30)
        finally:
            store.kill()


def test_a_node_with_another_nodes_datastore_serves_no_keys_and_says_why(nodes):
    right, wrong = made = nodes.cluster({"dc1": {"r1": 2}})
    kept, moved = (Cluster(made).key_of(node) for node in made)

    def refuses():
        replies = [node.call("SET", moved, "lost") for node in made]
        return isinstance(replies[0], Exception) and "another node's datastore" in str(replies[1])

    with kit.server() as first, kit.server() as second:
        for node, store in zip(made, (first, second), strict=True):
            node.conf["servers"] = [f"{store.host}:{store.port}:1"]
        Cluster(made).start()
        assert right.call("MSET", kept, 1, moved, 2) == wrong.call("SET", moved, 2) == b"OK"
        wait_for(lambda: all(read_stored(node.directory / "data").datastore_address for node in made), 30)
        wrong.stop()
        own, wrong.conf["servers"] = wrong.conf["servers"], right.conf["servers"]
        wrong.start(wait=False)
        wait_for_finding(right, f"it has the same datastore as {right.host}")
        assert refuses() and right.call("GET", kept) == b"1"
        right.stop(), right.start()  # the order of their starts does not decide
        assert refuses() and right.call("GET", kept) == b"1"
        wrong.stop()
        wrong.conf["servers"] = own
        wrong.start()
        wait_for(lambda: right.call("MGET", kept, moved) == [b"1", b"2"], 30, "both keys")


def test_a_replica_with_the_datastore_of_another_rack_leaves_it_alone(nodes):
    right, other, wrong = made = nodes.cluster({"dc1": {"r1": 1, "r2": 1, "r3": 1}}, **LEVELS)
    with kit.server() as shared, kit.server() as own:
        for node, store in (right, shared), (wrong, own):
            node.conf["servers"] = [f"{store.host}:{store.port}:1"]
        start(made)
        wait_for(lambda: is_in_sync(right), 30, "the replicas")
        assert right.call("INCR", "n") == 1
        wait_for(lambda: all(read_stored(node.directory / "data").datastore_address for node in (right, wrong)), 30)
        with kit.connect(shared) as link:
            wait_for(lambda: b"name=dynomite-mp/" in link.call("CLIENT", "LIST"), 30, "the owner's connection")
        wrong.stop()
        wrong.conf["servers"] = right.conf["servers"]
        wrong.start(wait=False)
        wait_for_finding(other, "it has the same datastore as")
        wait_for(lambda: right.call("SET", "n", 0) == b"OK", 30, "a leader")
        assert [node.call("INCR", "n") for node in (right, other) * 10] == list(range(1, 21))
        assert not any("another client has changed" in node.log() for node in made)


def test_a_file_that_is_no_pid_file_is_not_overwritten(nodes):
    node = nodes.make()
    text = node.write_conf().read_text()
    result = node.command("start", "--conf", str(node.conf_path), "--pid-file", str(node.conf_path), timeout_s=60)
    assert "is not a pid file" in result.stderr and node.conf_path.read_text() == text
