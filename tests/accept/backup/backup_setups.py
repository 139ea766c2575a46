"""The commands work with each engine, with TLS and users, across datacenters, and while nodes fail."""

import contextlib
import os
import tempfile
import traceback
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from unittest import mock

from dynomite_mp.backup.progress import now_ms, time_text
from dynomite_mp.backup.rdb_file import is_reserved
from dynomite_mp.datastore import managed
from dynomite_mp.datastore.engines import ENGINES
from tests.accept.backup import data_sets
from tests.kit import rdb_values as kit
from tests.kit import tls
from tests.kit.certificates import Authority
from tests.kit.cluster import running_cluster
from tests.kit.load.disk_store import Engines, missing_for
from tests.kit.nodes import CLIENT_PORT, STATS_PORT, AddressBlock, Nodes, wait_for
from tests.kit.one_node import Findings
from tests.kit.transfers import Command, Writer, at, fails, redis_cluster, succeeds, tool, url_of, use_server

TOPIC = "backup"
TITLE = "other engines, servers, datacenters, TLS, users, and nodes that fail"
SHORT = "lmdb"
QUORUM = {"read_consistency": "DC_QUORUM", "write_consistency": "DC_QUORUM"}
ONE_NODE = {"dc1": {"r1": "o"}}
KEYS = 3000


def filled(link) -> dict:
    data_sets.fill(link, 0, KEYS)
    kit.run(link, [("SELECT", 3), *kit.usual_commands()])
    return content(link)


def content(link) -> dict:
    return kit.content_of(link, (0, 3))


def round_trip(directory: Path, link, *access) -> None:
    expected = filled(link)
    assert succeeds("backup", "create", directory / "b", *access)["keys"] == len(expected)
    link.call("SET", "later", 1)
    succeeds("restore", directory / "b", "--replace", "--verify", *access)
    assert not kit.differences(expected, content(link))


def disk_engine(engine: str, directory: Path) -> None:
    with (
        contextlib.closing(Engines()) as engines,
        running_cluster(ONE_NODE, prepare=engines.giving([engine])) as cluster,
        cluster.nodes[0].connect(60) as link,
    ):
        round_trip(directory, link, *at(cluster.nodes[0]))


def tls_on_every_port(directory: Path) -> None:
    ca = Authority(directory)
    (directory / "password").write_text("secret\n")
    with running_cluster(
        {"dc1": {"r1": "oo"}}, prepare=lambda nodes: [tls.secure(node, ca) for node in nodes],
        stats_tls=True, requirepass="secret",
    ) as cluster:  # fmt: skip
        node = cluster.nodes[0]
        remote = "--node", f"https://{node.host}:{STATS_PORT}", "--password-file", directory / "password"
        assert "certificate" in fails("backup", "create", directory / "b", *remote)
        for access in ((*remote, "--cacert", ca.file), ("--conf", node.conf_path)):
            with tls.client_of(node, ca) as link:
                kit.run(link, [("AUTH", "secret"), ("FLUSHALL",)])
                round_trip(directory, link, *access)
        with tls.TlsStore(source := type(node)(node.host, directory / "source"), ca):
            cert, key = ca.issue("importer")
            certificates = "--source-cacert", ca.file, "--source-cert", cert, "--source-key", key
            with tls.client_of(source, ca, (cert, key), tls.STORE_PORT) as link:
                link.call("SET", "imported", 1)
            url = f"rediss://{source.host}:{tls.STORE_PORT}"
            result = succeeds("import", url, "--until-idle", 0, "--replace", "--verify", *certificates, *access)
            assert result["compared"] == 1


def clients_with_certificates(directory: Path) -> None:
    ca = Authority(directory)
    with AddressBlock.acquire() as block, contextlib.ExitStack() as stack:
        stack.callback((nodes := Nodes(block, directory)).destroy)
        node = nodes.make(tls_client_auth="required", admin_token="a token")
        node.conf |= tls.issue(node, ca) | {"tls_listen": node.conf.pop("listen")}
        node.start()
        assert "403" in fails("backup", "create", directory / "b", *at(node))
        with tls.client_of(node, ca, ca.issue("client"), CLIENT_PORT) as link:
            round_trip(directory, link, "--conf", node.conf_path)


def users_and_the_admin_token(directory: Path) -> None:
    (directory / "token").write_text("a token\n")
    (directory / "password").write_text("pw\n")
    with running_cluster(ONE_NODE, requirepass="secret", admin_token="a token") as cluster:
        node = cluster.nodes[0]
        with node.connect(60) as link:
            kit.run(link, [("AUTH", "secret"), ("MSET", "a", 1, "b", 2)])
            kit.run(link, [("ACL", "SETUSER", "saver", "on", ">pw", "%R~*", "+psync", "+info")])
            kit.run(link, [("ACL", "SETUSER", "narrow", "on", ">pw", "~a", "+@all")])
        succeeds("backup", "create", directory / "b", "--token-file", directory / "token", *at(node))
        login = "--password-file", directory / "password", *at(node)
        succeeds("backup", "create", directory / "b", "--user", "saver", *login)
        assert "403" in fails("backup", "create", directory / "b", "--user", "narrow", *login)
        result = tool("restore", directory / "b", "--merge", "--user", "narrow", *login)
        assert not result["ok"] and "NOPERM" in str(result), result


def two_datacenters(directory: Path) -> None:
    with running_cluster({"dc1": {"r1": "oo"}, "dc2": {"r1": "o"}}) as cluster:
        with cluster.nodes[0].connect(60) as link:
            expected = filled(link)
            cluster.wait_quiet()
            result = succeeds("backup", "create", directory / "b", "--datacenter", "dc2", *at(cluster.nodes[0]))
            assert result["sources"] == ["dc2/r1/0"]
            link.call("FLUSHALL")
        succeeds("restore", directory / "b", *at(cluster.nodes[0]))
        with cluster.nodes[-1].connect(60) as link:
            wait_for(lambda: content(link) == expected, 30, "the other datacenter")


def slots_and_hash_tags(directory: Path) -> None:
    with running_cluster({"dc1": {"r1": "oo"}}, hash_tag='"{}"') as cluster:
        for node in cluster.nodes:  # each node keeps its own key with an empty tag
            node.call("SET", "local{}", 1)
        with cluster.nodes[0].connect(60) as link:
            kit.run(link, [("SET", f"{{{number % 9}}}:{number}", number) for number in range(100)])
        assert succeeds("backup", "create", directory / "b", *at(cluster.nodes[0]))["keys"] == 102
    assert succeeds("export", directory / "b", directory / "dump.rdb")["written"] == 101
    with running_cluster({"dc1": {"r1": "oo"}}, hash="redis_slot", hash_tag='"{}"', cluster_mode="slots") as cluster:
        succeeds("restore", directory / "b", "--verify", *at(cluster.nodes[0]))
        succeeds("restore", directory / "b", "--verify", "--replace", *at(cluster.nodes[1]))
        assert succeeds("backup", "create", directory / "c", *at(cluster.nodes[0]))["keys"] == 101


def the_replication_log(directory: Path) -> None:
    with running_cluster({"dc1": {"r1": "oo", "r2": "oo", "r3": "oo"}}, replication="log", **QUORUM) as cluster:
        node = cluster.nodes[0]
        with node.connect(60) as link, node.store() as store:
            round_trip(directory, link, *at(node))
            assert any(map(is_reserved, kit.keys_of(store)))
            expected = content(link)
            with Command("backup", "create", directory / "b", "--follow", "--pause", *at(node)) as recording:
                recording.wait_for("recording changes")
                link.call("INCR", "counter")
                recording.wait_for("recording changes")
                recording.wait_for("recording changes")
                moment = time_text(now_ms())
                link.call("FLUSHALL")
                assert recording.stop()["keys"] == len(expected)
            result = succeeds("restore", directory / "b", "--at", moment, "--verify", *at(node))
            assert result["written"] == len(expected) + 1 and link.call("GETDEL", "counter") == b"1"
            assert content(link) == expected
            link.call("FLUSHALL")
            with kit.server() as source, Command("import", url_of(source), "--verify", *at(node)) as it:
                with Writer([(source.host, source.port)], 500):
                    it.wait_for("following", lambda status: status["done"] > 1000)
                assert (result := it.stop())["ok"], result


def nodes_that_fail(directory: Path) -> None:
    with running_cluster({"dc1": {"r1": "o", "r2": "o", "r3": "o"}}, **QUORUM) as cluster:
        first, _, last = cluster.nodes
        follow = "backup", "create", directory / "b", "--follow", *at(first)
        with last.connect(60) as link, Command(*follow) as recording:
            expected = filled(link)
            recording.wait_for("recording changes")
            first.destroy()
            wait_for(lambda: len(list(directory.glob("b/*/changes"))) == 2, 60, "a backup from another rack")
            moment = time_text(now_ms())
            assert recording.stop()["sources"] == ["dc1/r2/0"]
            first.start()
            cluster.wait_connected()
            wait_for(lambda: first.status()["node_state"] == "NORMAL", 60, "the full sync")
            link.call("FLUSHALL")
            with Command("restore", directory / "b", "--at", moment, "--rate", KEYS // 5, *at(first)) as restore:
                restore.wait_for("writing", lambda status: status["done"])
                first.destroy()
                assert restore.result()["ok"]
            assert content(link) == expected


def a_failover_of_the_source(directory: Path) -> None:
    with contextlib.ExitStack() as stack:
        first, second = stack.enter_context(redis_cluster(2))
        heir = stack.enter_context(kit.server(None, "--cluster-enabled", "yes", "--cluster-announce-ip", first.host))
        node = stack.enter_context(running_cluster(ONE_NODE)).nodes[0]
        old, new = (stack.enter_context(kit.connect(store)) for store in (second, heir))
        new.call("CLUSTER", "MEET", second.host, second.port)
        wait_for(lambda: new.call("CLUSTER", "REPLICATE", old.call("CLUSTER", "MYID")) == b"OK", 30, "the handshake")
        wait_for(lambda: b"master_link_status:up" in new.call("INFO", "replication"), 30, "the replica")
        arguments = "import", url_of(first), "--verify", *at(node)
        with Command(*arguments) as importer:
            importer.wait_for("following")
            kit.run(old, [("INCR", "a")] * 5)
            assert old.call("WAIT", 1, 30_000) == 1 and new.call("CLUSTER", "FAILOVER", "TAKEOVER") == b"OK"
            assert "have changed" in importer.result()["error"]
        kit.run(new, [("INCR", "a")] * 2)
        result = wait_for(lambda: (it := tool(*arguments, "--until-idle", 0))["ok"] and it, 30, "the new primary")
        assert result["resumed"] and node.call("GET", "a") == b"7"


def following(binary: str, directory: Path) -> None:
    """Import a replica of this server into a cluster of the same server, and export it again."""
    with contextlib.ExitStack() as stack:
        primary = stack.enter_context(kit.server(binary))
        replica = stack.enter_context(kit.server(binary, "--replicaof", primary.host, str(primary.port)))
        link = stack.enter_context(kit.connect(primary))
        node = stack.enter_context(running_cluster({"dc1": {"r1": "oo"}}, prepare=partial(use_server, binary))).nodes[0]
        filled(link)
        assert link.call("WAIT", 1, 30_000) == 1
        with Command("import", url_of(replica), "--verify", *at(node)) as importer:
            with Writer([(primary.host, primary.port)], 1000):
                importer.wait_for("following", lambda status: status["done"] > 1000)
                kit.add_newer_types(link)
            assert link.call("WAIT", 1, 30_000) == 1
            assert (result := importer.stop())["ok"], result
        expected = content(link)
        assert not kit.differences(expected, content(stack.enter_context(node.connect(60))))
        if managed.identify(binary).version >= (8,):
            assert "not written" in (error := fails("export", directory / "dump.rdb", *at(node))), error
        succeeds("export", directory / "dump.rdb", "--native", *at(node))
        with kit.server(binary, "--dir", str(directory)) as store, kit.connect(store) as loaded:
            assert not kit.differences(expected, content(loaded))


def main(argv: Sequence[str]) -> int:
    findings = Findings()
    simple = (
        tls_on_every_port, clients_with_certificates, users_and_the_admin_token, two_datacenters, slots_and_hash_tags,
        the_replication_log, nodes_that_fail, a_failover_of_the_source,
    )  # fmt: skip
    checks = {check.__name__.replace("_", " "): check for check in simple}
    checks |= {f"following {managed.identify(binary).label}": partial(following, binary) for binary in kit.servers()}
    for engine in ENGINES:
        if missing_for(engine):
            print(f"     {engine} is left out: {missing_for(engine)}")
        else:
            checks[f"the engine {engine}"] = partial(disk_engine, engine)
    for name, check in checks.items():
        if argv and not any(word in name for word in argv):
            continue
        with tempfile.TemporaryDirectory() as folder, mock.patch.dict(os.environ, XDG_STATE_HOME=folder):
            try:
                check(Path(folder))
            except AssertionError:
                findings.check(False, f"{name}\n{traceback.format_exc()}")
            else:
                findings.check(True, name)
    return findings.code
