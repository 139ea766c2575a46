"""The verdict of `health` on a cluster of three racks, for each thing that can be wrong with it."""

import json
from collections.abc import Mapping
from dataclasses import asdict, replace
from typing import Any

import pytest

from dynomite_mp.cli.health import health_text
from dynomite_mp.datastore.inspection import Usage
from dynomite_mp.ipc.bulletin import CertificateRow, LagRow, ReplicaRow
from dynomite_mp.membership.topology import Node, Topology
from dynomite_mp.metrics.documents import restored
from dynomite_mp.metrics.findings import findings_of, verdict_of
from dynomite_mp.metrics.overview import health_document, hotspots_document
from dynomite_mp.metrics.report import BigKey, KeyLists, NodeReport, ProcessHealth, Unreached
from dynomite_mp.metrics.samples import HotKey
from dynomite_mp.metrics.survey import Response, Survey
from dynomite_mp.replication.log.shards import shards_of

TOPOLOGY = Topology.build(Node("dc", name, name, 1, (0,), is_local=name == "a") for name in "abc")
SHARD = shards_of(TOPOLOGY.local_dc)[0].name
A, B, C = "dc/a/0", "dc/b/0", "dc/c/0"
NOW_S, DAY_S = 1_800_000_000, 86_400
REFUSED = "Connection refused"


def rows(*roles: str, lag_ms: int = 0) -> tuple[ReplicaRow, ...]:
    return tuple(ReplicaRow(SHARD, name, role, lag_ms=lag_ms) for name, role in zip((A, B, C), roles, strict=True))


WELL = NodeReport(version="1", datastore=Usage(), replicas=rows("leader", "follower", "follower"))


def survey(changes: Mapping[str, dict[str, Any] | None], has_log: bool = True, **everywhere: Any) -> Survey:
    """A node whose changes are None gives no report."""
    responses = {}
    for name in (A, B, C):
        own = changes.get(name, {})
        responses[name] = Response(error="why") if own is None else Response(replace(WELL, **everywhere | own))
    return Survey(TOPOLOGY, responses, has_log, 1000, NOW_S)


def judged(given: Survey) -> tuple[str, list[tuple[str, tuple[str, ...]]]]:
    findings = findings_of(given)
    assert all(one.text and one.advice for one in findings)
    return verdict_of(findings), [(one.check, one.nodes) for one in findings]


def test_a_cluster_without_problems_is_healthy() -> None:
    assert judged(survey({})) == ("healthy", [])
    assert judged(survey({}, replicas=rows("leader", "follower", "catching up", lag_ms=30))) == ("healthy", [])


def test_nodes_that_share_a_datastore_are_critical() -> None:
    shared, copied = {"datastore": Usage(ids=("run", "stream"))}, {"datastore": Usage(ids=("run", "other"))}
    assert judged(survey({A: shared, B: copied, C: shared})) == ("critical", [("datastore", (A, C))])


ONE_NODE = {
    "hung datastore": ({"datastore": None, "datastore_error": "no reply"}, "degraded", "datastore"),
    "read-only datastore": ({"datastore": Usage(refusal="read-only")}, "degraded", "datastore"),
    "full follower": ({"datastore": Usage(100, 100)}, "degraded", "memory"),
    "nearly full": ({"datastore": Usage(91, 100)}, "degraded", "memory"),
    "limit above the container's": ({"datastore": Usage(85, 200, 100, evicts=True)}, "degraded", "memory"),
    "unsuitable": ({"shortcoming": "it refuses DUMP"}, "degraded", "datastore"),
    "no limit": ({"datastore": Usage(85, 0, 100)}, "degraded", "memory"),
    "full disk": ({"disk_free_bytes": 1, "disk_bytes": 100}, "degraded", "disk"),
    "standby": ({"state": "STANDBY"}, "degraded", "state"),
    "clock ahead": ({"wall_ms": 1500}, "degraded", "clock"),
    "clock behind": ({"wall_ms": -1500}, "degraded", "clock"),
    "hung process": ({"processes": (ProcessHealth("gossip", silent_s=4),)}, "degraded", "process"),
    "failed process": ({"processes": (ProcessHealth("gossip", "failed"),)}, "degraded", "process"),
    "new crash": ({"processes": (ProcessHealth("gossip", restarts=1, uptime_s=2),)}, "degraded", "process"),
    "old crash": ({"processes": (ProcessHealth("gossip", restarts=1, uptime_s=99),)}, "healthy", "process"),
    "remote lag": ({"lags": (LagRow("far", oldest_ms=60_000),)}, "degraded", "lag"),
    "expiring": ({"certificates": (CertificateRow("f", "", NOW_S + DAY_S),)}, "degraded", "certificate"),
    "expired": ({"certificates": (CertificateRow("f", "", NOW_S - 1),)}, "critical", "certificate"),
    "other seeds": ({"mismatches": ("a:1 disagrees",)}, "degraded", "configuration"),
    "taken out": ({"unreached": (Unreached(B, is_taken_out=True),)}, "degraded", "state"),
    "refuses keys": ({"is_outside": True}, "critical", "membership"),
    "being removed": ({"is_outside": True, "is_changing": True, "alerts": ("changing",)}, "healthy", "notice"),
    "unclean election": ({"unclean_elections": 1}, "healthy", "election"),
}


@pytest.mark.parametrize("case", ONE_NODE)
def test_a_problem_of_one_node_is_named_with_that_node(case: str) -> None:
    changes, verdict, check = ONE_NODE[case]
    assert judged(survey({C: changes})) == (verdict, [(check, (C,))])


def test_a_full_leader_is_critical_and_a_full_cache_is_healthy() -> None:
    assert judged(survey({A: {"datastore": Usage(100, 100)}})) == ("critical", [("memory", (A,))])
    assert judged(survey({}, datastore=Usage(100, 100, evicts=True))) == ("healthy", [])


def test_a_slow_answer_is_no_wrong_clock() -> None:
    slow = Response(replace(WELL, wall_ms=2900), "", 0, 3000)
    assert judged(replace(survey({}), responses={**survey({}).responses, C: slow})) == ("healthy", [])


def test_the_later_of_two_clocks_is_blamed() -> None:
    _, findings = judged(survey({B: {"wall_ms": 900_000}, C: None}))
    assert [nodes for check, nodes in findings if check == "clock"] == [(B,)]


def test_different_versions_are_only_noted() -> None:
    assert judged(survey({C: {"version": "2"}})) == ("healthy", [("version", ())])


@pytest.mark.parametrize(("error", "check"), [(REFUSED, "node_down"), ("", "node_unreachable")])
def test_one_absent_node_costs_a_replica(error: str, check: str) -> None:
    given = survey({C: None}, unreached=(Unreached(C, error),), replicas=rows("leader", "follower", "unreachable"))
    assert judged(given) == ("degraded", [(check, (C,)), ("replicas", ())])
    assert [node["health"] for node in health_document(given)["nodes"]][-1] == check.removeprefix("node_")
    assert health_text(health_document(given)).startswith("DEGRADED: 2 of 3 nodes answered a:1\n  warning: c:1: ")


@pytest.mark.parametrize(("role", "check"), [("isolated", "quorum"), ("no datastore", "coverage")])
def test_two_absent_nodes_are_critical(role: str, check: str) -> None:
    unreached = Unreached(B, REFUSED), Unreached(C, REFUSED)
    verdict, found = judged(survey({B: None, C: None}, unreached=unreached, replicas=rows(role, *["unreachable"] * 2)))
    assert (verdict, found[:2]) == ("critical", [(check, ()), ("node_down", (B, C))])


def test_a_node_that_others_reach_is_behind_a_partition() -> None:
    assert judged(survey({A: {"unreached": (Unreached(C),)}, C: None})) == ("degraded", [("partition", (A, C))])
    both = {B: {"unreached": (Unreached(C),)}, C: {"unreached": (Unreached(B),)}}
    assert judged(survey(both)) == ("degraded", [("partition", (B, C))])


def test_a_node_without_a_report_still_counts_as_a_replica() -> None:
    assert judged(survey({B: None, C: None})) == ("degraded", [("no_report", (B, C))])


def test_a_replica_that_is_behind_is_reported_unless_its_cause_is() -> None:
    syncing = rows("leader", "follower", "full sync")
    assert judged(survey({}, replicas=syncing))[1] == [("replica", (C,)), ("replicas", ())]
    assert judged(survey({C: {"state": "STANDBY"}}, replicas=syncing))[1] == [("state", (C,)), ("replicas", ())]


def test_without_the_log_a_rack_with_a_node_down_serves_only_part_of_the_ring() -> None:
    topology = Topology.build([Node("dc", "r", "a", 1, (0,), is_local=True), Node("dc", "r", "b", 1, (2**30,))])
    own = replace(WELL, replicas=(), unreached=(Unreached(f"dc/r/{2**30}", REFUSED),))
    given = Survey(topology, {"dc/r/0": Response(own), f"dc/r/{2**30}": Response()}, False, 1000, NOW_S)
    assert findings_of(given)[0].text == "dc: 25 % of the token ring is not served (1 of 2 shards)"
    assert health_document(given)["datacenters"][0]["coverage"] == {"one": 0.75, "majority": 0.75, "all": 0.75}


@pytest.mark.parametrize(
    ("hash_name", "token", "size"),
    [("redis_slot", 2**12, 2**14), ("crc32", 2**13, 2**15), ("redis_slot", 2**30, 2**32)],
)
def test_shares_refer_to_the_tokens_that_the_hash_can_give(hash_name: str, token: int, size: int) -> None:
    topology = Topology.build([Node("dc", "r", "a", 1, (0,), is_local=True), Node("dc", "r", "b", 1, (token,))])
    own = replace(WELL, replicas=(), unreached=(Unreached(f"dc/r/{token}", REFUSED),))
    given = Survey(topology, {"dc/r/0": Response(own), f"dc/r/{token}": Response()}, False, 1000, NOW_S, hash_name)
    assert findings_of(given)[0].text == "dc: 25 % of the token ring is not served (1 of 2 shards)"
    (datacenter,) = health_document(given)["datacenters"]
    assert (datacenter["ring_size"], datacenter["coverage"]["one"]) == (size, 0.75)


def test_hot_keys_are_added_up_and_big_keys_are_listed_once() -> None:
    found = hotspots_document(survey({}, keys=KeyLists((HotKey("k", 0, "get", 10),), (BigKey("k", 0, "set", 9),))))
    assert [one["per_s"] for one in found["hot_keys"]] == [30]
    assert [one["size_bytes"] for one in found["big_keys"]] == [9]


def test_a_report_of_another_release_is_read() -> None:
    document = json.loads(json.dumps(asdict(WELL)))
    document["later"] = document["datastore"]["later"] = 1
    del document["alerts"]
    assert restored(NodeReport, document) == WELL
