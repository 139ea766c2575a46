"""A change of tokens that moves no keys is refused, and the nodes say what to do."""

import shutil

import pytest

from dynomite_mp.workers.cluster_view import read_stored
from tests.kit import rdb_values
from tests.kit.admin_port import get
from tests.kit.cluster import contents
from tests.kit.nodes import seed_line, wait_for
from tests.kit.scenarios.moves import PATIENT, Refused, address, begin, change, fill, is_ready, order, read, started

HALF = str(2**31)


def alerts(node):
    return " ".join(node.status()["problems"])


def refuses(node):
    return "not a member" in str(node.call("get", "filler:1"))


def test_new_seeds_change_no_tokens_and_the_new_node_can_then_be_added(nodes):
    (first,) = started(nodes, {"dc1": {"r1": 1}}, datastore_persistence="aof_everysec")
    values = fill(first, 300)
    new = nodes.make(**PATIENT, datacenter="dc1", rack="r1", tokens=HALF, dyn_seeds=[seed_line(first)])
    first.conf["dyn_seeds"] = [seed_line(new)]
    first.write_conf()
    reloaded = first.command("reload", "--conf", str(first.conf_path))
    assert "dyn_seeds" in reloaded.stdout + reloaded.stderr + first.log()

    first.restart()
    new.start()
    wait_for(lambda: refuses(new) and "disagree about the tokens" in alerts(new) and not is_ready(new), 30)
    wait_for(lambda: "keeps the stored ones" in alerts(first), 30)
    assert read(first, list(values)) == values

    change(first, add=["all"])
    assert read(new, list(values)) == values
    wait_for(lambda: first.call("dbsize") == len(values), 30)


def start_in_seeds(nodes, first, datacenter, rack):
    """Starts a node that lists `first`, which does not list it."""
    place = {"datacenter": datacenter, "rack": rack, "tokens": first.conf["tokens"], "dyn_seeds": [seed_line(first)]}
    new = nodes.start(**PATIENT, **place)
    wait_for(lambda: refuses(new) and "topology apply --add" in alerts(new) and not is_ready(new), 30)
    return new


def test_a_rack_that_only_its_own_seeds_name_serves_no_keys_until_it_is_added(nodes):
    (first,) = started(nodes, {"dc1": {"r1": 1}})
    values = fill(first, 100)
    new = start_in_seeds(nodes, first, "dc1", "r2")
    change(first, add=["all"])
    assert read(new, list(values)) == values


@pytest.mark.slow
@pytest.mark.parametrize("place", [("dc1", "r2"), ("dc2", "r1")], ids=["rack", "datacenter"])
def test_a_node_that_is_added_to_the_seeds_never_answers_without_the_keys(nodes, place):
    (first,) = started(nodes, {"dc1": {"r1": 1}}, datastore_persistence="aof_everysec")
    values = fill(first, 300)
    new = start_in_seeds(nodes, first, *place)
    first.conf["dyn_seeds"] = [seed_line(new)]
    first.write_conf()
    reloaded = first.command("reload", "--conf", str(first.conf_path))
    assert "dyn_seeds" in reloaded.stdout + reloaded.stderr
    first.stop()
    first.start(wait=False)
    with new.connect(60) as client:
        replies = wait_for(lambda: isinstance(got := client.call("mget", *values), list) and got, 60)
    assert replies == list(values.values())


@pytest.mark.slow
def test_a_rack_that_is_added_to_the_seeds_hides_no_keys_during_the_rolling_restart(nodes):
    first, second = started(nodes, {"dc1": {"r1": 2}}, datastore_persistence="aof_everysec")
    values = fill(first, 20)
    wait_for(lambda: has_stored_tokens(first) and has_stored_tokens(second), 30)
    new = nodes.start(**PATIENT, datacenter="dc1", rack="r2", tokens="0", dyn_seeds=[*map(seed_line, (first, second))])
    wait_for(lambda: refuses(new), 30)
    seconds_keys = list(contents(second))
    for node in first, second:
        node.conf["dyn_seeds"] = [*node.conf["dyn_seeds"], seed_line(new)]
    first.conf["timeout"] = 1000  # so long a request waits for a leader
    first.restart()
    second.stop()
    wait_for(lambda: "closed by the peer" in new.log().partition(f"peer {address(second)}:")[2], 30)
    assert isinstance(first.call("get", seconds_keys[0]), Exception)
    second.start()
    for node in first, second, new:
        with node.connect(60) as client:
            replies = wait_for(lambda client=client: isinstance(got := client.call("mget", *values), list) and got, 60)
        assert replies == list(values.values())


@pytest.mark.slow
def test_a_rack_that_gossip_adds_holds_its_first_requests_until_it_can_answer_them(nodes):
    members = started(nodes, {"dc1": {"r1": 1, "r2": 1}}, enable_gossip="true")
    values = fill(members[0], 100)
    wait_for(lambda: all((node.directory / "data" / "cluster-map.json").exists() for node in members), 30)
    place = {"datacenter": "dc1", "rack": "r3", "tokens": members[0].conf["tokens"]}
    new = nodes.start(**PATIENT, **place, dyn_seeds=list(map(seed_line, members)), enable_gossip="true")
    assert read(new, list(values)) == values


@pytest.mark.slow
def test_gossip_adds_no_token_to_a_rack_that_has_keys(nodes):
    members = started(nodes, {"dc1": {"r1": 1, "r2": 1, "r3": 1}}, enable_gossip="true")
    values = fill(members[0], 300)
    wait_for(lambda: all((node.directory / "data" / "cluster-map.json").exists() for node in members), 30)
    place = {"datacenter": "dc1", "rack": "r1", "tokens": HALF, "dyn_seeds": [seed_line(members[0])]}
    new = nodes.start(**PATIENT, **place, enable_gossip="true")
    wait_for(lambda: refuses(new) and all("keeps the stored ones" in alerts(node) for node in members), 30)
    assert [read(node, list(values)) for node in members] == [values] * 3
    assert {"address": address(new), "state": "waiting"} in order(members[0])["others"]


@pytest.mark.slow
def test_a_node_without_keys_takes_new_tokens(nodes):
    (first,) = started(nodes, {"dc1": {"r1": 1}})
    fill(first, 10)
    new = nodes.make(**PATIENT, datacenter="dc1", rack="r1", tokens=HALF, dyn_seeds=[seed_line(first)])
    first.conf["dyn_seeds"] = [seed_line(new)]
    first.restart()  # its datastore keeps nothing
    first.logged("so it takes the new tokens", 30)
    new.start()
    wait_for(lambda: is_ready(new) and len(order(first)["nodes"]) == 2, 30)
    assert read(first, list(values := fill(new, 100))) == values


def test_a_node_with_a_mistyped_token_serves_no_keys(nodes):
    members = nodes.cluster({"dc1": {"r1": 2, "r2": 1}}, **PATIENT)
    members[1].conf["tokens"] = HALF[:-1]
    for node in members:
        node.start(wait=False)
    for node in members:
        node.wait_ready(60)
    wait_for(lambda: refuses(members[1]) and not is_ready(members[1]), 30)
    wait_for(lambda: f"{address(members[1])} and this node disagree" in alerts(members[0]), 30)
    # A node that has heard only the mistaken one is in a tie, and serves no keys until the third one reports.
    wait_for(lambda: is_ready(members[0]) and is_ready(members[2]), 30)
    assert refuses(members[1]) and not is_ready(members[1])


@pytest.mark.slow
def test_a_node_with_another_hash_than_its_keys_serves_none(nodes):
    first, _ = started(nodes, {"dc1": {"r1": 2}}, datastore_persistence="aof_everysec")
    fill(first, 50)
    first.conf["hash"] = "md5"
    first.restart()
    assert refuses(first) or "has another hash" in str(first.call("get", "filler:1"))  # once it has met its peer
    wait_for(lambda: "stored with `hash: murmur" in alerts(first), 30)


def restart_with_hash(members, name):
    for node in members:
        node.stop()
    for node in members:
        node.conf["hash"] = name
        node.start(wait=False)
    for node in members:
        node.wait_ready()


def test_nodes_with_another_hash_than_their_keys_begin_no_change(nodes):
    first, second = members = started(nodes, {"dc1": {"r1": 2}}, datastore_persistence="aof_everysec")
    fill(first, 50), fill(second, 50)
    restart_with_hash(members, "md5")
    with pytest.raises(Refused, match="it serves no keys"):
        begin(first, remove=[address(second)])


@pytest.mark.slow
def test_a_change_and_the_log_wait_while_the_nodes_have_another_hash(nodes):
    first, _, last = members = started(nodes, {"dc1": {"r1": 1, "r2": 2}}, datastore_persistence="aof_everysec")
    fill(first, 300)
    begin(first, remove=[address(last)], rate=1)
    wait_for(lambda: all(read_stored(node.directory / "data").map for node in members), 30)
    restart_with_hash(members, "md5")
    wait_for(lambda: get(first, "/topology")[1].count("its datastore is not connected") >= 2, 30)
    wait_for(lambda: "the datastore is not connected" in get(first, "/health/cluster")[1], 30)


@pytest.mark.slow
def test_no_keys_move_while_a_node_uses_fan_out(nodes):
    first, second = nodes.cluster({"dc1": {"r1": 1, "r2": 1}}, **PATIENT)
    second.conf["replication"] = "fanout"
    second.start()
    first.start()
    first.logged("replicates by fan-out", 30)
    for node in (first, second):
        with pytest.raises(Refused, match="this node uses fan-out"):
            change(node, remove=["dc1/r2"])


@pytest.mark.slow
def test_a_filled_datastore_behind_one_of_two_shards_is_refused(nodes):
    (lender,) = started(nodes, {"dc1": {"r1": 1}})
    fill(lender, 300)
    members = nodes.cluster({"dc1": {"r1": 2}}, **PATIENT)
    members[0].conf["servers"] = [f"{lender.runtime_dir / 'datastore.sock'}:1"]
    for node in members:
        node.start()
    wait_for(lambda: refuses(members[0]) and "has keys that other nodes own" in alerts(members[0]), 30)
    assert not is_ready(members[0])
    assert lender.call("flushall") == b"OK"
    wait_for(lambda: not refuses(members[0]), 30)


def is_refused_at_start(node):
    """Also checks that the node's log stays as it is."""

    def files():
        return {path: path.read_bytes() for path in (node.directory / "data" / "log").rglob("*") if path.is_file()}

    before, conf = files(), str(node.write_conf())
    results = node.command("conf", "check", conf), node.command("start", "--conf", conf)
    assert before and files() == before
    return all(one.returncode == 3 and "could undo the other racks' writes" in one.stderr for one in results)


def test_a_replica_whose_seeds_are_missing_the_other_racks_serves_no_keys_until_they_stop(nodes):
    *others, alone = started(nodes, {"dc1": {"r1": 1, "r2": 1, "r3": 1}}, datastore_persistence="aof_everysec")
    values = fill(alone, 20)
    wait_for(lambda: all((node.directory / "data" / "cluster-map.json").exists() for node in others), 30)
    alone.conf["dyn_seeds"] = []
    alone.stop()
    assert is_refused_at_start(alone)
    for pattern in "cluster-map.json", "log/members*":  # as the message says
        for path in (alone.directory / "data").glob(pattern):
            path.unlink()
    alone.start()
    wait_for(lambda: refuses(alone) and "`dyn_seeds` lacks" in alerts(alone) and not is_ready(alone), 30)
    assert "not a member" in str(alone.call("set", "new", "1"))
    backup = alone.command("backup", "create", str(alone.directory / "backups"), "--conf", str(alone.conf_path))
    assert backup.returncode == 1 and "serves no keys" in backup.stderr
    assert refuses(alone) and read(others[0], list(values)) == values

    for node in others:
        node.stop()
    wait_for(lambda: not refuses(alone), 30)
    assert read(alone, list(values)) == values


def without_other_datacenter(nodes, racks):
    """Return nodes with keys, of which the last has stopped, and the others' files omit it."""
    *near, far = started(nodes, {"dc1": racks, "dc2": {"r1": 1}}, datastore_persistence="aof_everysec")
    assert near[0].call("mset", "deleted", "old", "changed", "old") == b"OK"
    wait_for(lambda: far.call("get", "deleted") and all(map(has_stored_tokens, (*near, far))), 30)
    far.stop()
    assert near[0].call("del", "deleted") == 1
    for node in near:
        node.stop()
        node.conf["dyn_seeds"] = [seed_line(other) for other in near if other is not node]
    for node in near:
        node.start(wait=False)
    wait_for(lambda: all(map(is_ready, near)), 30)
    return *near, far


@pytest.mark.parametrize("returns", [True, False], ids=["it returns", "it is removed"])
def test_the_only_rack_keeps_its_log_for_a_datacenter_that_its_seeds_omit(nodes, returns):
    near, far = without_other_datacenter(nodes, {"r1": 1})
    assert near.call("set", "changed", "new") == b"OK"
    wait_for(lambda: "lacks the datacenter dc2" in alerts(near), 30)
    if returns:
        far.start()
        wait_for(lambda: far.call("mget", "deleted", "changed") == [None, b"new"], 30)
    else:
        change(near, lost=["dc2"])
        wait_for(lambda: "dc2" not in alerts(near), 30)
    assert near.call("mget", "deleted", "changed") == [None, b"new"]


@pytest.mark.parametrize("is_running", [True, False], ids=["which runs", "which is down"])
def test_a_new_disk_serves_no_keys_while_its_seeds_omit_the_datacenter_with_its_keys(nodes, is_running):
    first, second, far = started(nodes, {"dc1": {"r1": 2}, "dc2": {"r1": 1}}, datastore_persistence="aof_everysec")
    values, seeds = fill(far, 30), second.conf["dyn_seeds"]
    wait_for(lambda: all(map(has_stored_tokens, (first, far))), 30)
    for node in [second] if is_running else [second, far]:
        node.stop()
    shutil.rmtree(second.directory / "data")
    second.conf["dyn_seeds"] = [seed_line(first)]
    second.start()
    wait_for(lambda: refuses(second) and "`dyn_seeds` lacks" in alerts(second) and not is_ready(second), 30)
    second.stop()
    if not is_running:
        far.start()
    second.conf["dyn_seeds"] = seeds
    second.start()
    wait_for(lambda: is_ready(second) and read(second, list(values)) == values, 30)


def test_a_joining_node_needs_no_seeds(nodes):
    members = started(nodes, {"dc1": {"r1": 1, "r2": 1}})
    values = fill(members[0], 30)
    wait_for(lambda: all(map(has_stored_tokens, members)), 30)
    new = nodes.start(**PATIENT, datacenter="dc1", rack="r1", join=list(map(address, members)))
    wait_for(lambda: "add it with dynomite-mp topology apply" in alerts(new), 30)
    change(members[0], add=[address(new)])
    assert read(new, list(values)) == values


def test_two_datacenters_exchange_the_last_writes_of_one_that_their_seeds_omit(nodes):
    layout = {name: {"r1": 1} for name in ("dc1", "dc2", "dc3")}
    first, second, third = members = started(nodes, layout, datastore_persistence="aof_everysec")
    assert third.call("set", "deleted", "v") == b"OK"
    wait_for(lambda: all(node.call("get", "deleted") and has_stored_tokens(node) for node in members), 30)
    first.stop()
    assert (third.call("del", "deleted"), third.call("set", "new", "v")) == (1, b"OK")
    wait_for(lambda: second.call("get", "new"), 30)
    third.stop(), second.stop()
    for node, other in (first, second), (second, first):
        node.conf["dyn_seeds"] = [seed_line(other)]
        node.start()
    wait_for(lambda: first.call("mget", "deleted", "new") == [None, b"v"], 30)
    wait_for(lambda: "lacks the datacenter dc3" in alerts(first), 30)
    change(first, lost=["dc3"])
    wait_for(lambda: "dc3" not in alerts(first), 30)


def test_a_full_sync_ends_although_only_its_source_lists_a_third_datacenter(nodes):
    layout = {name: {"r1": 1} for name in ("dc1", "dc2", "dc3")}
    first, second, third = started(nodes, layout, datastore_persistence="aof_everysec")
    assert third.call("incr", "count") == 1
    wait_for(lambda: first.call("get", "count") and has_stored_tokens(first), 30)
    third.stop(), second.stop()
    shutil.rmtree(second.directory / "data")
    seeds, second.conf["dyn_seeds"] = second.conf["dyn_seeds"], [seed_line(first)]
    second.start()
    second.logged("the catch-up from dc1 is complete", 30)
    first.stop()
    wait_for(lambda: second.call("get", "count") == b"1", 30)
    second.conf["dyn_seeds"] = seeds
    second.restart()
    assert third.start() and wait_for(lambda: is_ready(third), 30) and third.call("incr", "count") == 2
    assert third.call("set", "later", "v") == b"OK"
    wait_for(lambda: second.call("mget", "count", "later") == [b"2", b"v"], 30)


def test_no_change_begins_while_the_seeds_omit_a_running_datacenter(nodes):
    first, second, far = without_other_datacenter(nodes, {"r1": 1, "r2": 1})
    far.start()
    wait_for(lambda: "lacks the datacenter dc2" in alerts(first), 30)
    with pytest.raises(Refused, match="which runs and has keys"):
        begin(first, remove=[address(second)])


def has_stored_tokens(node):
    return (node.directory / "data" / "cluster-map.json").exists()


@pytest.mark.parametrize("has_keys", [True, False], ids=["with keys", "empty"])
def test_a_mistyped_datacenter_undoes_no_writes_of_the_other_racks(nodes, has_keys):
    *others, node = started(nodes, {"dc1": {"r1": 1, "r2": 1, "r3": 1}}, datastore_persistence="aof_everysec")
    if has_keys:
        fill(node, 5)
        wait_for(lambda: has_stored_tokens(node), 30)
    node.stop()
    right = node.conf
    elsewhere = [seed.replace(":dc1:", ":dc11:") for seed in right["dyn_seeds"]]
    for mistake in {"datacenter": "dc11"}, {"dyn_seeds": elsewhere}, {"datacenter": "dc11", "enable_gossip": True}:
        node.conf = right | mistake
        assert is_refused_at_start(node)
    values = fill(others[0], 20)
    node.conf = right
    node.start()
    wait_for(lambda: is_ready(node) and read(node, list(values)) == values, 30)


def test_a_start_deletes_no_files_of_other_programs(nodes):
    node = nodes.make()
    foreign = [node.directory / "data" / "log" / name for name in ("app.log", "nginx/access.log")]
    foreign.append(node.runtime_dir / "spill" / "notes")
    for path in foreign:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("kept")
    assert node.start().call("set", "k", "v") == b"OK"
    assert [path.read_text() for path in foreign] == ["kept"] * 3


def test_a_replica_with_a_mistyped_rack_serves_no_keys(nodes):
    *others, node = started(nodes, {"dc1": {"r1": 1, "r2": 1, "r3": 1}}, datastore_persistence="aof_everysec")
    values, right = fill(node, 20), node.conf
    wait_for(lambda: all(map(has_stored_tokens, (*others, node))), 30)
    node.conf = right | {"rack": "r33"}
    node.restart()
    wait_for(lambda: refuses(node) and "correct `datacenter` and `rack`" in alerts(node), 30)
    assert not is_ready(node) and read(others[0], list(values)) == values
    node.conf = right
    node.restart()
    wait_for(lambda: is_ready(node), 30)
    assert read(node, list(values)) == values


def test_nodes_that_share_a_datastore_are_not_added(nodes):
    (first,) = started(nodes, {"dc1": {"r1": 1}})
    with rdb_values.server() as store:
        shared = {"join": address(first), "servers": [f"{store.host}:{store.port}:1"]}
        new = [nodes.start(**PATIENT, **shared, datacenter="dc1", rack="r1") for _ in range(2)]
        with pytest.raises(Refused, match="share one datastore"):
            change(first, add=list(map(address, new)))


def test_replicate_empty_tags_hides_no_keys(nodes):
    members = started(nodes, {"dc1": {"r1": 2}}, hash_tag='"{}"', datastore_persistence="aof_everysec")
    assert [node.call("set", "f({})", "local") for node in members] == [b"OK"] * 2
    wait_for(lambda: all(map(has_stored_tokens, members)), 30)
    for node in members:
        node.conf["replicate_empty_tags"] = True
        node.restart()
    (node,) = wait_for(lambda: [node for node in members if "such as 'f({})'" in alerts(node)], 30)
    assert refuses(node)
    (owner,) = set(members) - {node}
    wait_for(lambda: not read_stored(owner.directory / "data").has_local_tags, 30)
    node.conf["replicate_empty_tags"] = False
    assert node.restart().call("get", "f({})") == b"local"


def test_health_warns_about_stray_script_keys_at_a_node_with_two_shards(nodes):
    def warnings():
        lines = both.command("health", "--conf", str(both.conf_path)).stdout.splitlines()
        return [line for line in lines if "stray_script_keys" in line]

    both, *_ = started(nodes, {"dc1": {"r1": 1, "r2": 2}}, stray_script_keys=True)
    (warning,) = wait_for(warnings, 60, "the warning")
    assert f"warning: {address(both)}:" in warning


def test_a_reload_of_stray_script_keys_reaches_scripts_and_topology_changes(nodes):
    def is_allowed():
        return first.call("eval", "for n = 1, 50 do redis.call('set', 'k' .. n, 1) end return 1", 1, "own") == 1

    members = first, *_ = started(nodes, {"dc1": {"r1": 2, "r2": 2}})
    assert not is_allowed()
    for node in members:
        node.conf["stray_script_keys"] = True
        node.write_conf()
        assert node.command("reload", "--conf", str(node.conf_path)).returncode == 0
    wait_for(is_allowed, 30)
    with pytest.raises(Refused, match="stray_script_keys"):
        begin(first, remove=members[-1:])


@pytest.mark.slow
def test_a_distant_datacenter_that_no_peer_lists_does_not_answer_its_first_read_with_nil(nodes):
    first, other = started(nodes, {"dc1": {"r1": 1}, "dc2": {"r1": 1}}, debug_dc_delay_ms=80)
    key = min(fill(first, 5))
    wait_for(lambda: has_stored_tokens(first), 30)
    place = {"datacenter": "dc3", "rack": "r1", "tokens": "0", "dyn_seeds": [seed_line(first), seed_line(other)]}
    with nodes.start(**place, debug_dc_delay_ms=80, peer_silence_ms=2000).connect(60) as client:
        assert "dynomite-mp" in str(client.call("get", key))
