"""`health`, remote `status`, the console's files and data, and the metrics of the datastore, on real nodes."""

import contextlib
import json
import os
import random
import re
import shutil
import signal
from typing import Any

import hiredis
import pytest
from prometheus_client.parser import text_string_to_metric_families

from dynomite_mp.enums import ExitCode
from tests.kit.admin_port import document, get, is_settled
from tests.kit.cluster import LAYOUTS
from tests.kit.faults import FAULTS, running_stage
from tests.kit.load.memcache_client import Text
from tests.kit.nodes import Node, Nodes, wait_for

POLL_S = 0.2
MIB = 1 << 20


def metric(node: Node, name: str, **labels: str) -> float:
    samples = (one for family in text_string_to_metric_families(get(node, "/metrics")[1]) for one in family.samples)
    named = (one for one in samples if one.name == f"dynomite_mp_{name}")
    return sum(one.value for one in named if labels.items() <= one.labels.items())


def wait_finding(node: Node, check: str, culprit: Node) -> None:
    def is_named() -> bool:
        findings = document(node, "/health/cluster")["findings"]
        return any(one["check"] == check and one["nodes"] == [culprit.conf["dyn_listen"]] for one in findings)

    wait_for(is_named, 30, f"the finding {check}", POLL_S)


def repeat(node: Node, times: int, *words: Any, database: int = 0) -> None:
    with node.connect(30) as client:
        client.call("SELECT", database)
        client.send_raw(hiredis.pack_command(words) * times)
        for _ in range(times):
            client.reply()


def test_health_follows_a_cluster_through_failures() -> None:
    with running_stage(LAYOUTS["1x3"], replication="log", peer_silence_ms=5000) as stage:
        first, second, third = stage.cluster.nodes
        done = first.command("health", first.host, "--wait", "30", timeout_s=60)
        assert (done.returncode, done.stdout[:30]) == (ExitCode.OK, "HEALTHY: 3 of 3 nodes answered"), done

        os.kill(second.pid_of("datastore"), signal.SIGSTOP)
        wait_finding(first, "datastore", second)
        os.kill(second.pid_of("datastore"), signal.SIGCONT)

        strike = FAULTS["kill-node"](stage, third, random.Random(0))
        wait_finding(first, "node_down", third)
        assert not is_settled(first)
        wait_for(lambda: metric(first, "ring_coverage_ratio", replicas="majority") == 1, 30, "a quorum", POLL_S)
        wait_for(lambda: metric(first, "ring_coverage_ratio", replicas="all") == 0, 30, "a missing replica", POLL_S)
        strike.heal()
        wait_for(lambda: is_settled(third), 60, "the restarted node to be settled", POLL_S)

        for node in (second, third):
            FAULTS["kill-node"](stage, node, random.Random(0))
        wait_for(lambda: document(first, "/health/cluster")["verdict"] == "critical", 30, "the verdict", POLL_S)
        done = first.command("health", third.host, first.host, "--json")
        assert (done.returncode, json.loads(done.stdout)["verdict"]) == (ExitCode.CRITICAL, "critical")
        assert "Traceback" not in first.log()


def test_status_and_health_ask_a_remote_admin_port(node: Node) -> None:
    done = node.command("status", "--node", node.host)
    assert done.returncode == ExitCode.OK and f"peers {node.conf['dyn_listen']}" in done.stdout
    assert "requests/s" in done.stdout and re.search(r"io\[0\] +\d+ +running", done.stdout)
    assert document(node, "/status").keys() == node.status().keys()
    absent = node.command("health", f"{node.host}:1")
    assert absent.returncode == ExitCode.NOT_RUNNING and "cannot be reached" in absent.stderr


def test_the_console_is_served_with_everything_that_it_loads(node: Node) -> None:
    status, page = get(node, "/console")
    files = re.findall(r'(?:src|href)="(?!data:)([^"]+)"', page)
    assert status == 200 and [get(node, f"/{name}")[0] for name in files] == [200, 200]
    assert get(node, "/console/__init__.py")[0] == 404


def test_hot_keys_big_keys_and_slow_commands_are_found(nodes: Nodes) -> None:
    node = nodes.start(io_workers=2)
    repeat(node, 1, "SET", "big", "secret" * 20_000, database=2)
    node.call("MSET", *(word for number in range(500) for word in (f"small:{number}", "v")))
    with node.store() as store:
        store.call("CONFIG", "SET", "slowlog-log-slower-than", 0)
        store.call("SET", "slow", "secret")
        store.call("CONFIG", "SET", "slowlog-log-slower-than", -1)

    def complete() -> Any:
        repeat(node, 2000, "GET", "<hot>", database=3)
        found = document(node, "/hotspots")
        return None if found["big_keys_notes"] or found["slow_commands_notes"] or not found["hot_keys"] else found

    found = wait_for(complete, 30, "the first scan", POLL_S)
    assert [(one["key"], one["database"], one["command"]) for one in found["hot_keys"]] == [("<hot>", 3, "get")]
    assert [(one["key"], one["database"], one["kind"]) for one in found["big_keys"]] == [("big", 2, "string")]
    assert ("set", "slow") in [(one["command"], one["key"]) for one in found["slow_commands"]]
    assert "secret" not in json.dumps(found)


def test_each_command_of_a_client_is_timed_once(node: Node) -> None:
    repeat(node, 7, "INCR", "n")
    repeat(node, 3, "EVAL", "return redis.call('INCR', KEYS[1])", 1, "n")
    node.call("BLPOP", "empty", "0.05")
    counts = {name: metric(node, "command_duration_seconds_count", command=name) for name in ("incr", "eval", "blpop")}
    assert counts == {"incr": 7, "eval": 3, "blpop": 1}
    assert metric(node, "command_duration_seconds_bucket", command="blpop", le=repr(2**25 / 1e9)) == 0


def test_the_managed_datastore_evicts_at_its_limit(nodes: Nodes) -> None:
    node = nodes.start(datastore_maxmemory_bytes=8 * MIB, datastore_eviction_policy="allkeys-lru")
    with node.connect(30) as client:
        assert {client.call("SET", f"key:{number}", "v" * 100_000) for number in range(120)} == {b"OK"}
    wait_for(lambda: metric(node, "datastore_evicted_keys_total"), 30, "evictions", POLL_S)
    wait_for(lambda: metric(node, "datastore_max_memory_bytes") == 8 * MIB, 30, "the limit", POLL_S)
    wait_for(lambda: 0 < metric(node, "datastore_keys") < 120, 30, "fewer keys", POLL_S)


@pytest.mark.skipif(not shutil.which("memcached"), reason="no memcached")
def test_memcached_has_usage_and_hot_keys(nodes: Nodes) -> None:
    node = nodes.start(data_store="memcache")
    with contextlib.closing(Text(node.host)) as client:
        client.set(b"hot", b"v")

        def hot_keys() -> list[tuple[str, str]]:
            for _ in range(300):
                client.get([b"hot"])
            return [(one["key"], one["command"]) for one in document(node, "/hotspots")["hot_keys"]]

        assert wait_for(hot_keys, 30, "a hot key") == [("hot", "get")]
    wait_for(lambda: metric(node, "datastore_keys") == 1, 30, "the item", POLL_S)
