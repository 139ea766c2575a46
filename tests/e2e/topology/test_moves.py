"""Nodes, racks and datacenters are added and removed on real processes, while clients run."""

import itertools
import json
import random
import shutil
import socket

import pytest

from tests.kit.cluster import rest
from tests.kit.load.bare_store import BareStore
from tests.kit.nodes import CLIENT_PORT, wait_for
from tests.kit.scenarios.moves import (
    QUICK,
    Refused,
    address,
    begin,
    change,
    checked_load,
    crash,
    fill,
    has_no_keys,
    is_ready,
    order,
    read,
    start_waiting,
    started,
    wait_equal_racks,
    wait_stable,
)

THREE_RACKS = {"dc1": {"r1": 1, "r2": 1, "r3": 1}}
SLOW_RATE = 20_000  # the copy of 600 keys lasts for seconds


@pytest.fixture(autouse=True)
def no_tracebacks(nodes):
    yield
    assert not [node.tail(40) for node in nodes.made if "Traceback" in node.log()]


def test_a_node_is_added_to_one_of_three_racks_and_removed_again(nodes):
    members = started(nodes, THREE_RACKS)
    first = members[0]
    values, in_database = fill(first, 600), fill(first, 50, database=1)
    assert {first.call("expire", key, 3600) for key in list(values)[:20]} == {1}  # deadlines move too
    (new,) = start_waiting(nodes, first, [("dc1", "r1")])
    assert "not a member" in str(new.call("get", "filler:1"))
    assert not is_ready(new)

    with checked_load(members, "DC_QUORUM"):
        done = first.command("topology", "apply", "--conf", str(first.conf_path), "--add", "all", timeout_s=90)
        assert done.returncode == 0, done.stderr
    assert f"{address(new)}  dc1/r1  joins   0.0% -> 50.0%" in done.stdout
    wait_equal_racks([*members, new])
    assert read(new, list(values)) == values
    wait_for(lambda: [node.call("dbsize") for node in (*members, new)] == [len(values)] * 4, 30)
    wait_for(lambda: is_ready(new), 30)
    assert not begin(first, add=["all"])["changes"]

    deleted = list(values)[::2]
    assert new.call("del", *deleted) == len(deleted)
    with checked_load(members[:1], "DC_ONE"):
        change(members[1], remove=[new])
    wait_equal_racks(members)
    assert read(first, list(values)) == {key: value for key, value in values.items() if key not in deleted}
    assert read(first, list(in_database), 1) == in_database
    assert has_no_keys(new)
    assert "not a member" in str(new.call("get", "filler:1"))


def test_a_node_is_added_to_the_only_rack_and_takes_over_all_keys(nodes):
    (first,) = started(nodes, {"dc1": {"r1": 1}})
    values, in_databases = fill(first, 600), [fill(first, 20, database) for database in (1, 2, 3, 4)]
    (new,) = start_waiting(nodes, first, [("dc1", "r1")])
    with first.connect(30) as blocked:
        blocked.send("blpop", *(f"jobs:{number}" for number in range(8)), 0)
        with checked_load([first], "DC_ONE"):
            change(first, add=[new])
        assert new.call("rpush", "jobs:7", "job") == 1
        assert blocked.reply() == [b"jobs:7", b"job"]
    assert read(new, list(values)) == values
    wait_for(lambda: first.call("dbsize") == len(values), 30)

    change(new, remove=[first])
    assert [read(new, list(own), database) for database, own in enumerate(in_databases, 1)] == in_databases
    wait_for(lambda: set(new.call("keys", "*")) == set(values), 30)
    assert has_no_keys(first)


def test_an_aborted_change_leaves_nothing_behind_and_bad_orders_are_refused(nodes):
    first, second = started(nodes, {"dc1": {"r1": 1, "r2": 1}})
    values = fill(first, 600)
    (new,) = start_waiting(nodes, first, [("dc1", "r1")])
    with new.store() as store:
        store.call("set", "precious", 1)
        for changes, reason in (
            ({"add": [new]}, "has keys in its datastore"),
            ({"add": ["nonsense"]}, "is no peer address"),
            ({"remove": ["dc1/r7"]}, "has no node, rack or datacenter dc1/r7"),
            ({"remove": ["dc1"]}, "would remove every node"),
            ({"lost": [second]}, "is running, so it is not lost"),
            ({"grow": 1}, "is no change"),
        ):
            with pytest.raises(Refused, match=reason):
                begin(first, **changes)
        assert store.call("del", "precious") == 1
        assert store.call("config", "set", "maxmemory", 100_000) == b"OK"
        assert "may use 0.1 MiB" in order(first, f"/plan/add={address(new)}", "POST")["refusal"]
        with pytest.raises(Refused, match="would need about"):
            begin(first, add=[new])
        assert store.call("config", "set", "maxmemory", 0) == b"OK"
    assert order(first)["version"] == 0

    begin(first, add=[new], rate=1000)
    wait_for(lambda: any(row["copied_keys"] for row in order(second)["nodes"]), 30)
    with pytest.raises(Refused, match="another change is under way"):
        begin(second, remove=[second])
    order(second, "/abort", "POST")
    assert [row["address"] for row in wait_stable(first)["nodes"]] == [address(first), address(second)]
    wait_for(lambda: has_no_keys(new), 30)
    assert read(second, list(values)) == values
    wait_for(lambda: first.call("dbsize") == len(values), 30)


@pytest.mark.slow
def test_writes_that_span_moving_and_staying_keys_reach_the_new_owner(nodes):
    first, second = started(nodes, {"dc1": {"r1": 1, "r2": 1}})
    fill(first, 3000)  # the copy lasts for seconds
    (new,) = start_waiting(nodes, first, [("dc1", "r1")])
    rng = random.Random(1)
    with first.connect(30) as client:
        begin(first, add=[new], rate=SLOW_RATE * 4)
        wait_for(lambda: any(row["copied_keys"] for row in order(first)["nodes"]), 30)
        assert client.call("eval", "return _G.redis.call('SET', 'unnamed', 1)", 0) == b"OK"
        for number in itertools.takewhile(lambda _: order(first)["state"] == "copying", itertools.count()):
            one, other = (f"{rng.randrange(30)}" for _ in "ab")
            client.call("mset", f"filler:{one}", number, f"filler:{other}", number)
            client.call("rename", f"filler:{other}", f"filler:{rng.randrange(300)}")
            client.call("sadd", f"set:{one}", number)
            client.call("sunionstore", f"set:{other}", f"set:{one}", f"set:{other}")
            client.call("lpush", f"list:{one}", number)
            client.call("rpoplpush", f"list:{one}", f"list:{other}")
            client.call("del", f"filler:{one}", f"set:{rng.randrange(60)}")
    wait_stable(first)
    wait_equal_racks([first, new, second])
    assert "full sync" not in new.log()


@pytest.mark.slow
def test_a_copy_goes_on_while_databases_are_flushed(nodes):
    first, second = started(nodes, {"dc1": {"r1": 1, "r2": 1}})
    values = [fill(first, 150, database) for database in range(1, 5)]
    (new,) = start_waiting(nodes, first, [("dc1", "r1")])
    flushed = (0, *range(5, 11))  # some of them move
    begin(first, add=[new], rate=SLOW_RATE * 2)
    with first.connect(30) as client:
        for number in itertools.takewhile(lambda _: not order(first)["generation"], itertools.count()):
            assert "starts its part of the topology change again" not in new.log() + first.log()
            database = flushed[number % len(flushed)]
            assert [client.call("select", database), client.call("flushdb")] == [b"OK"] * 2
            if database:
                assert client.call("eval", "return redis.call('flushdb', 'sync')", 0) == b"OK"
                assert [client.call(one) for one in ("multi", "FlushDb", "exec")] == [b"OK", b"QUEUED", [b"OK"]]
            assert client.call("mset", *(f"{number}:{word}" for word in range(8))) == b"OK"
    wait_stable(first)
    assert [read(new, list(own), database) for database, own in enumerate(values, 1)] == values
    for database in flushed:
        wait_equal_racks([first, new, second], database)


@pytest.mark.slow
def test_a_removed_node_is_added_again_over_tls(nodes):
    secured = {"cluster_name": "shop", "cluster_key": "a key that is long enough for this test", "peer_tls": "require"}
    first, second, third = started(nodes, THREE_RACKS, **secured)
    values = fill(first, 300)
    change(first, remove=[third])
    assert not begin(first, add=["all"])["changes"]
    deleted = list(values)[:100]
    assert first.call("del", *deleted) == len(deleted)
    change(second, add=[third])
    wait_equal_racks([first, second, third])
    assert read(third, list(values)) == dict(list(values.items())[100:])


def test_a_datastore_that_is_missing_a_database_with_keys_is_not_added(nodes):
    first, _ = started(nodes, {"dc1": {"r1": 1, "r2": 1}})
    with first.connect(30) as client, BareStore(options=("--databases", "3")) as store:
        assert [client.call("SELECT", 3), client.call("INCR", "k")] == [b"OK", 1]
        (new,) = start_waiting(nodes, first, [("dc1", "r3")], servers=[f"{store.host}:{store.port}:1"])
        with pytest.raises(Refused, match="lacks database 3"):
            begin(first, add=[new])


def test_memcached_keeps_its_items(nodes):
    first, second = started(nodes, {"dc1": {"r1": 1, "r2": 1}}, data_store=1)
    keys = [b"item:%d" % number for number in range(200)]

    def ask(node, request, end):
        with socket.create_connection((node.host, CLIENT_PORT), 30) as connection:
            connection.sendall(request + b"version\r\n")
            reply = b""
            while b"VERSION" not in reply:
                reply += connection.recv(1 << 16)
        return reply.count(end)

    assert ask(first, b"".join(b"set %b 7 600 2\r\nok\r\n" % key for key in keys), b"STORED") == len(keys)
    (new,) = start_waiting(nodes, first, [("dc1", "r2")])
    change(first, add=[new])
    change(new, remove=[first, second])
    assert ask(new, b"get %b\r\n" % b" ".join(keys), b" 7 2\r\nok\r\n") == len(keys)


@pytest.mark.slow
@pytest.mark.parametrize(
    "conf",
    [{}, {"enable_gossip": "true"}, {"io_workers": 2}, {"datastore_engine": "lmdb"}, {"hash": "redis_slot"}],
    ids=["plain", "gossip", "two workers", "disk", "slots"],
)
def test_every_rack_gains_a_node_and_all_restart(nodes, conf):
    members = started(nodes, THREE_RACKS, **{"datastore_persistence": "aof_everysec"} | conf)
    values, in_database = fill(members[0], 600), fill(members[0], 20, database=1)
    new = start_waiting(nodes, members[0], [("dc1", rack) for rack in ("r1", "r2", "r3")])
    with checked_load(members, "DC_QUORUM"):
        change(members[2], add=["all"])
    members += new
    wait_equal_racks(members)
    wait_for(lambda: all(rest(node, "/cluster_describe").count('"NORMAL"') == 6 for node in members), 30)

    for node in members:
        node.stop()
    for node in members:
        node.start(wait=False)
    for node in members:
        node.wait_ready(60)
    wait_for(lambda: all(node.call("dbsize") == len(values) for node in members), 30)
    assert (read(new[0], list(values)), read(new[1], list(in_database), 1)) == (values, in_database)
    assert not any("full sync" in node.log() for node in members)


@pytest.mark.slow
def test_a_datacenter_is_added_and_the_first_one_removed(nodes):
    members = started(nodes, {"dc1": {"r1": 1, "r2": 1}}, debug_dc_delay_ms=40)
    values = fill(members[0], 600)
    new = start_waiting(nodes, members[0], [("dc2", "r1"), ("dc2", "r1"), ("dc2", "r2")])
    with checked_load(members, "DC_QUORUM"):
        change(members[0], add=new)
    assert new[0].call("set", "from", "dc2") == b"OK"
    wait_equal_racks([*members, *new])
    assert not any("all keys are sent" in node.log() for node in nodes.made)
    with checked_load(new, "DC_QUORUM"):
        change(new[0], remove=["dc1"])
    wait_equal_racks(new)
    assert read(new[2], list(values)) == values


@pytest.mark.slow
@pytest.mark.parametrize("role", ["driver", "old owner", "new owner"])
def test_a_change_ends_although_a_node_is_killed(nodes, role):
    members = started(nodes, THREE_RACKS, **QUICK, datastore_persistence="aof_everysec")
    values = fill(members[0], 600)
    (new,) = start_waiting(nodes, members[0], [("dc1", "r2")])
    victim = {"driver": members[0], "old owner": members[1], "new owner": new}[role]
    with checked_load(members[2:], "DC_QUORUM", allows_errors=True):
        begin(members[2], add=[new], rate=SLOW_RATE)
        wait_for(lambda: any(row["copied_keys"] for row in order(members[2])["nodes"]), 30)
        crash(victim)
        wait_for(lambda: any("does not answer" in row["waits_for"] for row in order(members[2])["nodes"]), 30)
        victim.start()
        assert len(wait_stable(members[2])["nodes"]) == 4
    wait_equal_racks([*members, new])
    assert read(new, list(values)) == values


@pytest.mark.slow
def test_dead_nodes_are_replaced_at_their_own_address_and_at_another(nodes):
    members = started(nodes, THREE_RACKS, **QUICK)
    first, second, third = members
    values = fill(first, 600)
    crash(third)
    (new,) = start_waiting(nodes, first, [("dc1", "r3")])
    with pytest.raises(Refused, match="does not answer"):
        begin(first, add=[new], remove=[third])
    change(first, add=[new], lost=[third])
    wait_equal_racks([first, second, new])

    third.start()
    wait_for(lambda: "not a member" in str(third.call("get", "filler:1")), 30)
    crash(new)
    shutil.rmtree(new.conf["data_dir"])
    new.start()
    wait_equal_racks([first, second, new])
    assert read(new, list(values)) == values


@pytest.mark.slow
def test_three_of_six_racks_are_retired_under_gossip(nodes):
    members = started(nodes, {"dc1": {f"r{rack}": 1 for rack in range(6)}}, enable_gossip="true")
    values = fill(members[0], 100)
    change(members[0], remove=members[3:])
    for node in members[3:]:
        node.stop()
    members[1].restart()
    with checked_load(members[:3], "DC_QUORUM"):
        assert read(members[1], list(values)) == values


@pytest.mark.slow
def test_half_of_the_racks_are_declared_lost(nodes):
    first, second = started(nodes, {"dc1": {"r1": 1, "r2": 1}}, **QUICK)
    values = fill(first, 100)
    wait_equal_racks([first, second])
    crash(second)
    begin(first, lost=[second])
    wait_for(lambda: "dynomite-mp recover" in order(first)["nodes"][0]["waits_for"], 30)
    rest(first, "/election/force")
    wait_stable(first)
    with checked_load([first], "DC_QUORUM"):
        assert read(first, list(values)) == values


@pytest.mark.slow
def test_a_removal_is_refused_if_the_remaining_node_has_too_little_memory(nodes):
    first, second = started(nodes, {"dc1": {"r1": 2}})
    assert {first.call("set", f"large:{number}", "x" * 100_000) for number in range(60)} == {b"OK"}
    with first.store() as store:
        used_bytes = int(store.call("info", "memory").split(b"used_memory:")[1].split()[0])
        assert store.call("config", "set", "maxmemory", used_bytes + (1 << 20)) == b"OK"
    for verb in (["plan"], ["apply", "--yes"]):
        done = first.command("topology", *verb, "--conf", str(first.conf_path), "--remove", address(second))
        assert f"{address(first)} would need about" in done.stdout + done.stderr
    assert done.returncode != 0
    assert order(first)["version"] == 0


@pytest.mark.slow
def test_a_plan_counts_the_memory_of_deadlines(nodes):
    def needed_bytes():
        return max(row["needs_bytes"] for row in order(first, f"/plan/remove={address(second)}", "POST")["nodes"])

    first, second = started(nodes, {"dc1": {"r1": 2}})
    with second.store() as store:  # only the node that leaves gets them
        script = "for i = 1, 20000 do redis.call(ARGV[1], 'k' .. i, 9000) end"
        store.call("eval", script, 0, "set")
        before = needed_bytes()
        store.call("eval", script, 0, "expire")
    assert needed_bytes() > before + 20_000 * 24


def test_a_copied_key_is_reloaded_if_a_script_of_its_future_owner_writes_it(nodes):
    def keys_at(node):
        with node.store() as store:
            return set(store.call("keys", "filler:*"))

    first, second = started(nodes, {"dc1": {"r1": 2}})
    values = fill(first, 1200)
    own = keys_at(first)
    begin(first, remove=[second], rate=SLOW_RATE)
    copied = min(wait_for(lambda: keys_at(first) - own, 60, "the first page"))
    reply = first.call("eval", "return redis.call('set', ARGV[1], 'new')", 1, min(own), copied)
    wait_stable(first)
    has_switched = reply == b"OK"  # before the script, on a very busy machine
    assert read(first, list(values)) == values | ({copied: b"new"} if has_switched else {})


def test_a_plan_counts_a_numbered_database_as_a_whole(nodes):
    (first,) = started(nodes, {"dc1": {"r1": 1}})
    with first.connect(30) as client:
        assert client.call("select", 2) == b"OK"
        assert {client.call("set", number, "x") for number in range(100)} == {b"OK"}
    (new,) = start_waiting(nodes, first, [("dc1", "r1")])
    done = first.command("topology", "plan", "--json", "--conf", str(first.conf_path), "--add", address(new))
    planned = sum(row["copies_keys"] for row in json.loads(done.stdout)["nodes"])
    change(first, add=[new])
    with new.store() as store:
        assert store.call("select", 2) == b"OK"
        assert store.call("dbsize") == planned == 100


@pytest.mark.slow
@pytest.mark.parametrize("expiry", [(), ("ex", 9000)], ids=["refused", "keys with deadlines"])
def test_a_volatile_policy_makes_room_only_for_keys_with_deadlines(nodes, expiry):
    first, second = members = started(nodes, {"dc1": {"r1": 2}})
    assert {first.call("set", f"large:{number}", "x" * 100_000, *expiry) for number in range(100)} == {b"OK"}
    for node in members:
        with node.store() as store:
            used_bytes = int(store.call("info", "memory").split(b"used_memory:")[1].split()[0])
            assert store.call("config", "set", "maxmemory-policy", "volatile-lru") == b"OK"
            assert store.call("config", "set", "maxmemory", used_bytes + (1 << 20)) == b"OK"
    done = first.command("topology", "plan", "--conf", str(first.conf_path), "--remove", address(second))
    assert "would need about" in done.stdout + done.stderr
    assert ("keep more nodes" in done.stdout + done.stderr) == (not expiry)
