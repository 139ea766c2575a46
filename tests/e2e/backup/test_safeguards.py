"""Every command and route that deletes or overwrites is tried against the wrong cluster, without rights, and with
damaged input. The data stays as it was. docs/safeguards.md has the table."""

import base64
import ctypes
import os
import pty
import re
import shutil
import subprocess
import sys
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from dynomite_mp.backup.cluster import Access, Cluster
from dynomite_mp.backup.create import CreateOptions, Creation
from dynomite_mp.backup.location import Directory
from dynomite_mp.backup.progress import Progress, now_ms, time_text
from dynomite_mp.cli import commands
from dynomite_mp.cli.console import load
from dynomite_mp.errors import BackupError
from dynomite_mp.node.connections import admin_port
from dynomite_mp.workers.admin.routes import ROUTES
from tests.kit import rdb_values as kit
from tests.kit.admin_port import get
from tests.kit.cluster import LAYOUTS, contents, primary_first, running_cluster
from tests.kit.faults import both_ways, running_stage
from tests.kit.load.bare_store import Child, free_port, wait_for_ping
from tests.kit.nodes import CLIENT_PORT, PRODUCT, REPO, STATS_PORT, conf_text, wait_for
from tests.kit.transfers import Command, at, fails, hide_admin_port, succeeds, url_of, wait_sources

KEYS = 300
LEVELS = {"read_consistency": "DC_QUORUM", "write_consistency": "DC_QUORUM"}
USERS = {"careful": ("~*", "+@all", "-@dangerous", "+info"), "tenant": ("~key:1*", "+@all"), "viewer": ("+info",)}
TOKEN = {"Authorization": "Bearer token"}


@pytest.fixture(scope="module")
def world(tmp_path_factory):
    """Production has keys, and staging has a backup, a file and a Redis with other keys."""
    folder = tmp_path_factory.mktemp("safeguards")
    layout = {"dc1": {"r1": "o", "r2": "o"}, "dc2": {"r1": "o"}}
    guarded = {"requirepass": "password", "admin_token": "token", "admin_trusts_loopback": False}
    with (
        running_cluster(layout, homes=["dc1 database 1"], peer_silence_ms=5000, **LEVELS, **guarded) as production,
        running_cluster({"dc1": {"r1": "oo"}}, max_value_bytes=20_000) as staging,
        kit.server() as redis,
    ):
        node, other = production.nodes[0], staging.nodes[0]
        production.wait_leading()
        with node.connect(30) as link:
            kit.run(link, [("AUTH", "password"), *(("SET", f"key:{n}", n) for n in range(KEYS))])
            kit.run(link, [("ACL", "SETUSER", name, "on", ">password", *rules) for name, rules in USERS.items()])
        production.wait_equal()
        with other.connect(30) as link, kit.connect(redis) as source:
            (folder / "empty.rdb").write_bytes(kit.snapshot_of(redis))
            for one in (link, source):
                kit.run(one, [("SET", "key:1", "other"), ("SET", "more", 1)])
        succeeds("backup", "create", folder / "backups", *at(other))
        (folder / "dump.rdb").write_bytes(data := kit.snapshot_of(redis))
        (folder / "damaged.rdb").write_bytes(data.replace(b"other", b"Other"))
        next(shutil.copytree(folder / "backups", folder / "damaged").glob("*/*.gz")).write_bytes(b"damaged")
        (folder / "broken").mkdir()
        (folder / "broken/cluster.json").write_text("{")
        (folder / "damaged.yml").write_text(node.conf_path.read_text() + "\n[")
        (folder / "password").write_text("password")
        here = {key: node.conf[key] for key in ("listen", "stats_listen")}
        # As when both files say 0.0.0.0, and staging's file is used on a machine of production.
        (folder / "staging.yml").write_text(conf_text(other.conf | here | guarded))
        alone = {"cluster_name": "staging", "dyn_seeds": None, "homes": None}
        (folder / "named.yml").write_text(conf_text(node.conf | alone))
        (folder / "no-token.yml").write_text(conf_text(node.conf | {"admin_token": None, "requirepass": None}))
        words = {
            "folder": folder, "conf": node.conf_path, "redis": url_of(redis), "staging": " ".join(at(other)),
            "production": f"{' '.join(at(node))} --password-file {folder}/password",
            "second": production.nodes[1].conf["dyn_listen"], "remote": f"{production.nodes[2].host}:{CLIENT_PORT}",
            "own": f"{node.host}:{CLIENT_PORT}", "socket": node.runtime_dir / "datastore.sock",
            "manifest": next(folder.glob("backups/*/manifest.json")),
        }  # fmt: skip
        yield SimpleNamespace(production=production, node=node, other=other, redis=redis, folder=folder, words=words)


def state_of(world):
    paths = "/state/get_state", "/get_consistency", "/homes"
    answers = [get(world.node, path, **TOKEN) for path in paths]
    map_version = re.search(r'"version":\d+', get(world.node, "/topology", **TOKEN)[1])[0]
    files = sorted((path, path.read_bytes()) for path in world.folder.rglob("*") if path.is_file())
    return [contents(node) for node in world.production.nodes], answers, map_version, files


@pytest.fixture
def unchanged(world):
    before = state_of(world)
    assert len(before[0][0]) == KEYS
    yield
    assert state_of(world) == before


def run(world, line):
    return CliRunner().invoke(commands, line.format(**world.words).split(), catch_exceptions=False)


def mistakes_of(command, damaged, message):
    for how in ("--replace", "--replace --dry-run", "--merge"):
        yield f"{command} {how} --conf {{folder}}/staging.yml", "--conf is for the cluster of"
        yield f"{command} {how} {{production}} --user careful", "no permissions to run the 'restore' command"
    yield f"{command} --replace {{production}} {{staging}}", "name nodes of one cluster"
    yield f"{command} --replace {{production}} --user tenant", "no permissions to access one of the keys"
    yield f"{command} --replace --conf {{folder}}/named.yml", "which has no name"
    yield f"{command} --conf {{conf}}", "already has keys"
    yield f"{damaged} --replace --conf {{conf}}", message


# Some mistakes cannot apply. `cluster down`, `cluster resize` and `init` are local: a directory chooses the cluster,
# and they have no user whose rights could be missing. `backup prune` contacts no cluster either, so its own tests below
# use a shared location and the location's permissions. A route cannot tell which cluster was meant, except by the
# token. `topology abort` and `repair` have no input but their file, and `/election/force` has none.
MISTAKES = [
    *mistakes_of("restore {folder}/backups", "restore {folder}/damaged", "is damaged"),
    *mistakes_of("import {folder}/dump.rdb", "import {folder}/damaged.rdb", "checksum does not match"),
    *mistakes_of("import {redis} --until-idle 0", "import redis://[", "not a valid URL"),
    ("import redis://:password@{own} --replace --verify --conf {conf}", "cannot be imported into itself"),
    ("import redis://:password@{remote} --replace --conf {conf}", "cannot be imported into itself"),
    ("import unix://{socket} --replace --conf {conf}", "cannot be imported into itself"),
    ("import {folder}/empty.rdb --replace --conf {conf}", "the source has no keys"),
    ("import {folder}/empty.rdb --replace --dry-run --conf {conf}", "the source has no keys"),
    ("import {folder}/dump.rdb --match= --conf {conf}", "--match is empty"),
    ("restore {folder}/backups --match= --conf {conf}", "--match is empty"),
    ("export {folder}/dump.rdb --overwrite --conf {folder}/staging.yml", "--conf is for the cluster of"),
    ("export {folder}/dump.rdb --overwrite {production} --user viewer", "403"),
    ("export {folder}/damaged {folder}/dump.rdb --overwrite", "is damaged"),
    ("export {folder}/backups {folder}/dump.rdb --overwrite --match mistyped*", "no key is selected"),
    ("export {folder}/backups {manifest} --overwrite", "is a file of a backup"),
    ("backup create {folder}/backups --conf {folder}/staging.yml", "--conf is for the cluster of"),
    ("backup create {folder}/backups {production} --user viewer", "403"),
    ("backup create {folder}/backups --conf {folder}/damaged.yml", "damaged.yml"),
    ("backup prune {folder}/backups --keep 0", "not in the range"),
    ("backup prune {folder}/none --keep 1", "No such file"),
    ("topology apply --remove {second} --conf {folder}/staging.yml", "--conf is for the cluster of"),
    ("topology apply --remove {second} --conf {folder}/no-token.yml", "admin_token"),
    ("topology apply --remove dc1/r9 --conf {conf}", "dc1/r9"),
    ("topology apply --lost {second} --conf {folder}/staging.yml", "--conf is for the cluster of"),
    ("topology apply --lost {second} --conf {folder}/no-token.yml", "admin_token"),
    ("topology apply --lost {second} --conf {conf}", "is running, so it is not lost"),
    ("topology apply --lost {second} {production}", "is running, so it is not lost"),
    ("topology apply --remove {second} {production} {staging}", "name nodes of one cluster"),
    ("topology apply --remove {second} {production} --user viewer", "admin_token"),
    ("recover --lost {second} {production} --conf {folder}/staging.yml", "so it is not lost"),
    ("recover --moved {production} --conf {conf}", "without --node"),
    ("home move streams dc2 --force {production} {staging}", "name nodes of one cluster"),
    ("repair {production} {staging}", "give --node once"),
    ("topology abort --conf {folder}/staging.yml", "--conf is for the cluster of"),
    ("topology abort --conf {folder}/no-token.yml", "admin_token"),
    ("topology abort --conf {folder}/damaged.yml", "damaged.yml"),
    ("topology abort --conf {conf}", "no change is under way"),
    ("home move streams dc2 --force --conf {folder}/staging.yml", "--conf is for the cluster of"),
    ("home move streams dc2 --force --conf {folder}/no-token.yml", "admin_token"),
    ("home move streams dc9 --force --conf {conf}", "no such datacenter"),
    ("recover --lost {second} --conf {folder}/staging.yml", "--conf is for the cluster of"),
    ("recover --lost {second} --conf {folder}/no-token.yml", "admin_token"),
    ("recover --accept-loss --conf {folder}/no-token.yml", "admin_token"),
    ("recover --lost {second} --conf {conf}", "so it is not lost"),
    ("recover --lost nobody --conf {conf}", "does not name one node"),
    ("recover --elect {second} --conf {folder}/staging.yml", "--conf is for the cluster of"),
    ("recover --elect {second} --conf {folder}/no-token.yml", "admin_token"),
    ("recover --elect nobody --conf {conf}", "does not name one node"),
    ("recover --elect {second} --conf {conf}", "no shard waits"),
    ("recover --restored --conf {conf}", "is locked"),
    ("repair --conf {folder}/staging.yml", "--conf is for the cluster of"),
    ("repair --conf {folder}/no-token.yml", "admin_token"),
    ("repair --conf {folder}/damaged.yml", "damaged.yml"),
    *((f"{line} --conf {{folder}}/named.yml", "--conf is for the cluster 'staging'")
      for line in ("stop", "reload", "health", "topology status", "home list", "recover")),
    ("cluster down --purge --directory {folder}", "no cluster"),
    ("cluster down --purge --directory {folder}/broken", "cannot be read"),
    ("cluster resize --nodes 1 --directory {folder}", "no cluster"),
    ("cluster resize --nodes 1 --directory {folder}/broken", "cannot be read"),
    ("cluster resize --nodes 0 --directory {folder}", "not in the range"),
    ("init 10.0.0.1 --directory {folder}", "is not empty"),
    ("init 10.0.0.1 --add --directory {folder}/backups", "holds no configuration"),
    ("init 10.0.0.1 --config hash=nothing --directory {folder}/new", "hash"),
]  # fmt: skip


@pytest.mark.parametrize(("line", "message"), MISTAKES, ids=[line for line, _ in MISTAKES])
def test_a_mistake_is_refused_and_changes_nothing(world, unchanged, line, message):
    result = run(world, line)
    assert result.exit_code and message in result.output, result.output


@pytest.mark.parametrize("route", [route for route in ROUTES if route.mutating], ids=lambda route: route.path)
def test_a_route_refuses_other_credentials_and_bad_words(world, unchanged, route):
    path = re.sub(r"<([^|>]*)[^>]*>", r"\1", route.shown)
    viewer = f"Basic {base64.b64encode(b'viewer:password').decode()}"
    for credentials in ({}, {"Authorization": "Bearer of staging"}, {"Authorization": viewer}):
        assert get(world.node, path, **credentials)[0] == 403
    if "{" in route.path:
        assert 400 <= get(world.node, re.sub(r"\{\w+\}", "%ff%00", route.path), **TOKEN)[0] < 500


@pytest.fixture
def backups(world, tmp_path):
    """A location with the backups `old` and `new` of staging."""
    for name in ("old", "new"):
        succeeds("backup", "create", tmp_path / "backups", "--name", name, *at(world.other))
    return tmp_path / "backups"


def test_prune_leaves_the_backup_of_another_cluster(world, tmp_path):
    succeeds("backup", "create", tmp_path, "--name", "staging", *at(world.other))
    for name in ("old", "new"):
        succeeds("backup", "create", tmp_path, "--name", name, "--conf", world.node.conf_path)
    assert succeeds("backup", "prune", tmp_path, "--keep", 1)["deleted"] == ["old"]
    assert succeeds("backup", "verify", tmp_path, "staging")["keys"] == 2


def test_prune_without_rights_fails_and_deletes_nothing(backups):
    def obey_permissions():
        ctypes.CDLL(None).prctl(24, 1, 0, 0, 0)  # PR_CAPBSET_DROP of CAP_DAC_OVERRIDE, which root has

    (backups / "old").chmod(0o500)
    words = [sys.executable, *PRODUCT, "backup", "prune", backups, "--keep", "1", "--yes"]
    result = subprocess.run(words, cwd=REPO, capture_output=True, text=True, timeout=60, preexec_fn=obey_permissions)
    (backups / "old").chmod(0o700)
    assert result.returncode == 1 and "Permission denied" in result.stderr, result
    assert succeeds("backup", "verify", backups, "old")["keys"] == 2


@pytest.mark.parametrize("damaged", ["*.gz", "manifest.json"])
def test_prune_keeps_the_predecessor_of_a_damaged_backup(backups, damaged):
    next((backups / "new").glob(damaged)).write_bytes(b"damaged")
    result = succeeds("backup", "prune", backups, "--keep", 1)
    assert result["deleted"] == [] and result["notes"][0].startswith("new ")


@pytest.mark.parametrize("link", ["latest", "z"])
def test_prune_takes_a_link_for_no_second_backup(backups, link):
    (backups / link).symlink_to("new")
    assert succeeds("backup", "prune", backups, "--keep", 1)["deleted"] == ["old"]
    assert succeeds("backup", "verify", backups, "new")["keys"] == 2


def test_prune_keeps_the_last_backup_from_before_a_flushall(world, backups):
    assert world.other.call("FLUSHALL") == b"OK"
    try:
        for name, deleted in (("empty1", ["old"]), ("empty2", ["empty1"])):
            succeeds("backup", "create", backups, "--name", name, *at(world.other))
            result = succeeds("backup", "prune", backups, "--keep", 1)
            assert result["deleted"] == deleted and "new is kept, because it has 2 keys" in result["notes"][0]
    finally:
        succeeds("restore", world.folder / "backups", *at(world.other))


def test_beside_node_conf_only_supplies_credentials(world, unchanged):
    both = "--conf", world.node.conf_path, *at(world.other), "--user", "default"
    result = succeeds("restore", world.folder / "backups", "--replace", *both)
    target = f"the cluster at {world.other.host}:{STATS_PORT} (2 nodes)"
    assert result["notes"] == [f"about to delete 2 keys of {target}, and write 2"]


@pytest.mark.parametrize("line", ["restore {folder}/backups --replace", "repair"])
def test_an_empty_conf_does_not_choose_the_default_address(world, unchanged, monkeypatch, line):
    for key in ("stats_listen", "admin_token", "requirepass"):  # these replace the defaults
        monkeypatch.setenv(f"DYNOMITE_MP_{key.upper()}", world.node.conf[key])
    result = run(world, f"{line} --conf=")
    assert result.exit_code == 3 and "--conf is empty" in result.output, result.output


@pytest.mark.parametrize("binary", kit.servers())
def test_a_sentinel_is_no_source_of_an_import(world, unchanged, tmp_path, binary):
    host = world.redis.host
    port = free_port(host, 26379)
    (tmp_path / "sentinel.conf").write_text(f"bind {host}\nport {port}\ndir {tmp_path}\n")
    sentinel = Child([binary, str(tmp_path / "sentinel.conf"), "--sentinel"], tmp_path / "log")
    try:
        wait_for_ping(host, port, 60, sentinel.process)
        options = "--merge", "--verify", "--until-idle", 0, "--conf", world.node.conf_path
        assert "is a Sentinel" in fails("import", f"redis://{host}:{port}", *options)
    finally:
        sentinel.stop()


def test_keys_that_do_not_fit_are_found_before_any_is_deleted(world, nodes, tmp_path):
    small = nodes.start(datastore_maxmemory_bytes=4 << 20)
    small.call("SET", "own", 1)
    with kit.server() as store, kit.connect(store) as link:
        kit.run(link, [("RPUSH", "list", os.urandom(30_000))])
        assert "larger than the cluster's max_value_bytes" in fails(
            "import", url_of(store), "--replace", *at(world.other)
        )
        kit.run(link, [("SET", n, os.urandom(1 << 20)) for n in range(6)])
        assert "need at least 6 MiB" in fails("import", url_of(store), "--replace", *at(small))
    assert small.call("KEYS", "*") == [b"own"] and world.other.call("DBSIZE") == 2


def test_a_merge_into_a_full_datastore_fails_its_dry_run(world, nodes):
    full = nodes.start(datastore_maxmemory_bytes=4 << 20)
    assert full.call("SETRANGE", "own", 8 << 20, "x") > 0
    words = "restore", world.folder / "backups", "--dry-run", *at(full)
    assert "is full" in fails(*words, "--merge")
    succeeds(*words, "--replace")


def at_a_terminal(world, line, answer):
    ours, theirs = pty.openpty()
    words = [sys.executable, *PRODUCT, *line.format(**world.words).split()]
    with subprocess.Popen(words, cwd=REPO, stdin=theirs, stdout=theirs, stderr=theirs) as process:
        os.close(theirs)
        shown = b""
        while b"Go on?" not in shown:
            shown += os.read(ours, 4096)
        os.write(ours, answer)
        code = process.wait(60)
    os.close(ours)
    return code, shown.decode()


@pytest.mark.parametrize(
    ("line", "step"),
    [
        ("restore {folder}/backups --replace --conf {conf}", f"about to delete {KEYS} keys of the cluster at 127."),
        ("import {redis} --merge --conf {conf}", f"about to write 2 keys over the {KEYS} keys of the cluster at 127."),
        ("topology apply --remove {second} --conf {conf}", r"about to remove 127.* which has about 30\d keys"),
        ("home move streams dc2 --force --conf {conf}", "about to make dc2 the home of streams in the cluster of 127."),
    ],
)
def test_at_a_terminal_a_command_names_its_step_and_asks(world, unchanged, line, step):
    code, shown = at_a_terminal(world, line, b"\n")
    assert code == 1 and re.search(step, shown), shown


def test_a_forced_election_without_an_effect_is_refused(world, unchanged):
    status, body = get(world.node, "/election/force", **TOKEN)
    assert status == 409 and "nothing was changed" in body


def test_at_a_terminal_yes_goes_on(world):
    world.other.call("SET", "extra", 1)
    assert at_a_terminal(world, "restore {folder}/backups --replace {staging}", b"y\n")[0] == 0
    assert world.other.call("DBSIZE") == 2


def test_a_partitioned_node_is_no_source_of_a_backup(tmp_path):
    # With this patience, the node still believes that it follows a leader.
    with running_stage(LAYOUTS["1x3"], peer_silence_ms=5000, **LEVELS) as stage:
        if not stage.cuts.is_usable:
            pytest.skip("a partition needs root and nftables")
        stage.cluster.wait_leading()
        leader = stage.cluster.leader_of(b"key")
        victim, third = (node for node in stage.cluster.nodes if node is not leader)
        leader.call("SET", "key", 1)
        stage.cluster.wait_equal()
        wait_sources([victim])
        recorded, rack = tmp_path / "recorded", ("--rack", victim.conf["rack"])
        with Command("backup", "create", recorded, "--follow", "--interval", 0.1, *rack, *at(victim)) as recording:
            recording.wait_for("recording changes")
            stage.cuts.cut(both_ways([victim], [leader, third]))
            with leader.connect(30) as link:
                kit.run(link, [("SET", n, n) for n in range(KEYS)])
            moment = time_text(now_ms())
            recording.stop()
        # On a slow machine, the recording may have ended before that moment.
        refusal = fails("restore", recorded, "--at", moment, "--replace", *at(leader))
        assert "may have been missing keys" in refusal or "no change log covers" in refusal
        assert succeeds("backup", "create", tmp_path, *at(victim))["keys"] == KEYS + 1
        for node in (leader, third):
            node.destroy()
        assert "reaches only 1 of the 3 replicas" in fails("backup", "create", tmp_path, *at(victim))
        assert succeeds("backup", "create", tmp_path, "--allow-stale", *at(victim))["is_stale"]


def test_a_node_that_is_no_member_gives_no_backup(world, nodes, tmp_path):
    waiting = nodes.start(join=[world.other.conf["dyn_listen"]])
    assert "is no member" in fails("backup", "create", tmp_path / "backups", *at(waiting))
    assert "is no member" in fails("export", tmp_path / "dump.rdb", *at(waiting))
    assert succeeds("backup", "create", tmp_path / "backups", *at(waiting), *at(world.other))["keys"] == 2


@pytest.mark.parametrize("settings", [{"hash": "crc32"}, {"hash_tag": ":y"}, {"databases": 1}])
def test_the_settings_of_the_contact_node_do_not_drop_keys_of_another(world, tmp_path, settings):
    cluster = Cluster(Access([admin_port(load(str(world.other.conf_path)))]))
    cluster.settings = cluster.settings | settings
    with pytest.raises(BackupError, match=f"{next(iter(settings))} is .* there"):
        Creation(cluster, Directory(tmp_path), CreateOptions(allows_stale=True), Progress()).run()


def test_one_file_of_a_backup_replaces_no_keys(world, unchanged):
    file = next((world.folder / "backups").glob("*/*.rdb.gz"))
    assert "one of the 2 files" in fails("import", file, "--replace", "--conf", world.node.conf_path)


@pytest.mark.parametrize("how", ["--dry-run", "--yes"])
def test_a_replica_without_its_primary_replaces_no_keys(world, unchanged, how):
    with kit.server() as replica, kit.connect(replica) as link:
        kit.run(link, [("SET", "old", 1), ("ACL", "SETUSER", "default", "-psync", "-sync")])
        link.call("REPLICAOF", replica.host, free_port(replica.host, replica.port + 1))
        words = "import", url_of(replica), "--replace", how, "--until-idle", 0, "--conf", world.node.conf_path
        assert "not connected to its primary" in fails(*words)


def test_only_foreign_keys_are_imported_from_the_datastore_of_a_node(monkeypatch):
    """The node keeps its data_dir, as after a typing error in `servers`."""
    with running_cluster(LAYOUTS["1x3"]) as cluster, kit.server() as store, kit.connect(store) as link:
        cluster.wait_leading()
        node, _, moved = primary_first(cluster.nodes)
        node.call("SET", "own", 1), link.call("SET", "foreign", 1)
        cluster.wait_equal()
        moved.stop()
        del moved.conf["datastore_persistence"]
        moved.conf["servers"] = [f"{store.host}:{store.port}:1"]
        moved.start(timeout_s=60)
        wait_for(lambda: "not from this cluster" in get(moved, "/status")[1], 30, "the foreign keys")
        moved.restart()
        wait_for(lambda: "not from this cluster" in get(moved, "/status")[1], 30, "the foreign keys")
        succeeds("import", url_of(store), "--merge", "--until-idle", 0, *at(node))
        assert node.call("MGET", "own", "foreign") == [b"1", b"1"]
        hide_admin_port(monkeypatch, moved, node)
        succeeds("import", url_of(store), "--merge", "--dry-run", *at(node))
        link.call("FLUSHALL")
        wait_for(lambda: link.call("MGET", "own", "foreign") == [b"1", b"1"], 60, "the full sync")
        wait_for(lambda: link.call("DBSIZE") > 2, 30, "the stored position")
        moved.stop()
        wait_for(lambda: node.call("SET", "later", 1) == b"OK", 30, "a leader")
        assert "may be the datastore of" in fails("import", url_of(store), "--replace", "--until-idle", 0, *at(node))
        assert node.call("GET", "later") == b"1"
        kit.run(link, [("FLUSHALL",), ("SET", "plain", 1)])
        succeeds("import", url_of(store), "--merge", "--until-idle", 0, *at(node))
