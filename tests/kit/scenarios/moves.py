"""Changes of the topology on real processes: starting nodes that wait, giving orders, and checking the datastores."""

import contextlib
import itertools
import json
import signal
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any

from tests.kit import history
from tests.kit.cluster import Cluster, contents, keep_logs, rack_of, same_value, targets
from tests.kit.driver import Driver
from tests.kit.faults import signal_all
from tests.kit.nodes import PEER_PORT, STATS_PORT, AddressBlock, Node, Nodes, Resp, wait_for
from tests.kit.operations import Conditions, Outcome, key_of
from tests.kit.processes import has_ended
from tests.kit.workloads import KINDS, Workloads

PATIENT = {"datastore_persistence": "none", "hash_tag": '"{}"', "peer_silence_ms": 5000, "timeout": 30_000}
"""A busy machine causes no election, and ends no pause."""
QUICK = {"peer_silence_ms": 1000, "timeout": 10_000}
OWN_KEYS = frozenset({"listen", "dyn_listen", "stats_listen", "data_dir", "runtime_dir", "tokens", "dyn_seeds", "join"})
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Refused(Exception):
    """The node has answered with HTTP 409."""


def address(node: Node) -> str:
    return f"{node.host}:{PEER_PORT}"


def started(nodes: Nodes, layout: Any, **conf: Any) -> list[Node]:
    made = nodes.cluster(layout, **PATIENT | conf)
    cluster = Cluster(made)
    cluster.start()
    cluster.wait_leading()
    return made


def crash(node: Node) -> None:
    """Kills all its processes at once."""
    processes = node.processes()
    signal_all(processes, signal.SIGKILL)
    node.wait()
    wait_for(lambda: all(map(has_ended, processes)), 30)


def is_ready(node: Node) -> bool:
    try:
        with OPENER.open(f"http://{node.host}:{STATS_PORT}/health/ready", timeout=15):
            return True
    except urllib.error.HTTPError as error:
        error.close()
        return False


def has_no_keys(node: Node) -> bool:
    """In any database, the log's own keys included."""
    with node.store() as store:
        return b"keys=" not in store.call("info", "keyspace")


def order(node: Node, path: str = "", method: str = "GET") -> Any:
    """Requests /topology, or a path below it."""
    asked = urllib.request.Request(f"http://{node.host}:{STATS_PORT}/topology{path}", method=method)
    try:
        with OPENER.open(asked, timeout=15) as response:
            return json.load(response)
    except urllib.error.HTTPError as error:
        with error:
            raise Refused(error.read().decode().strip()) from None


def start_waiting(nodes: Nodes, member: Node, places: Sequence[tuple[str, str]], **conf: Any) -> list[Node]:
    """Starts a node with the member's settings for each (datacenter, rack), and waits until the member lists it."""
    shared = {key: value for key, value in member.conf.items() if key not in OWN_KEYS}
    made = [
        nodes.make(**shared | {"datacenter": datacenter, "rack": rack, "join": [address(member)]} | conf)
        for datacenter, rack in places
    ]
    for node in made:
        node.start(wait=False)
    for node in made:
        node.wait_ready(60)
    wait_for(lambda: {address(one) for one in made} <= {row["address"] for row in order(member)["others"]}, 30)
    return made


def begin(node: Node, **changes: Any) -> Any:
    """Takes lists of nodes or of names for `add`, `remove` and `lost`, and a number for `rate`."""
    parts = [
        f"{word}={address(one) if isinstance(one, Node) else one}".replace("/", "%2F")
        for word, own in changes.items()
        for one in (own if isinstance(own, list) else [own])
    ]
    return order(node, f"/apply/{','.join(parts)}", "POST")


def wait_stable(node: Node, timeout_s: float = 200.0) -> Any:
    try:
        return wait_for(lambda: (found := order(node))["state"] == "stable" and found, timeout_s, poll_s=0.05)
    except AssertionError:
        raise AssertionError(f"the change does not end: {order(node)}") from None


def change(node: Node, **changes: Any) -> float:
    """Makes a change, and returns the seconds that it took."""
    began_s = time.monotonic()
    assert begin(node, **changes)["changes"]
    wait_stable(node)
    return time.monotonic() - began_s


def fill(node: Node, count: int, database: int = 0) -> dict[bytes, bytes]:
    values = {b"filler:%d" % number: b"value:%d" % number for number in range(count)}
    with node.connect(30) as client:
        assert client.call("select", database) == b"OK"
        for key, value in values.items():
            client.send("set", key, value)
        assert {client.reply() for _ in values} == {b"OK"}
    return values


def read(node: Node, keys: Sequence[bytes], database: int = 0) -> dict[bytes, bytes]:
    """The values of those keys that exist."""
    with node.connect(30) as client:
        assert client.call("select", database) == b"OK"
        return {key: value for key, value in zip(keys, client.call("mget", *keys), strict=True) if value is not None}


def rack_problems(members: Sequence[Node], database: int = 0) -> list[str]:
    """Every rack must hold each key once, and with the same value."""
    racks: dict[tuple[str, str], dict[bytes, Any]] = {}
    found = []
    for node in members:
        own, rack = contents(node, database=database), racks.setdefault(rack_of(node), {})
        found += [f"{key!r} is twice in {rack_of(node)}" for key in own.keys() & rack.keys()]
        rack |= own
    first, *others = racks.values()
    for other in others:
        found += [f"{key!r} is not in every rack" for key in first.keys() ^ other.keys()]
        found += [f"{key!r} differs" for key in first.keys() & other.keys() if not same_value(first[key], other[key])]
    return found[:10]


def wait_equal_racks(members: Sequence[Node], database: int = 0) -> None:
    try:
        wait_for(lambda: not rack_problems(members, database), 30, poll_s=0.1)
    except AssertionError:
        raise AssertionError(rack_problems(members, database)) from None


@contextlib.contextmanager
def checked_load(at: Sequence[Node], level: str, *, allows_errors: bool = False, **others: Any) -> Iterator[Workloads]:
    """Clients run during the block. Then their history must keep the contract."""
    workloads = Workloads(1, [kind for kind in KINDS if kind != "expiring"])
    driver = Driver(workloads, targets(at), level, **{"clients_per_node": 1, "rest_s": 0.02} | others)
    with driver:
        yield workloads
    settled_s = driver.now_s() + 0.2
    wait_for(lambda: driver.now_s() > settled_s)
    driver.read_all()
    failed = [str(one) for one in workloads.history if one.outcome is not Outcome.REPLY]
    assert allows_errors or not failed, failed[:5]
    assert [str(one) for one in history.check(workloads.history, Conditions(0.25, (), (), settled_s))] == []
    with at[0].connect(30) as client:  # the next load uses the same names
        for words in workloads.final_reads():
            client.call("del", key_of(words))


@contextlib.contextmanager
def own_nodes() -> Iterator[Nodes]:
    """For acceptance scripts: what the fixture `nodes` is for tests."""
    with tempfile.TemporaryDirectory(prefix="dmp-accept-") as directory, AddressBlock.acquire() as block:
        nodes = Nodes(block, Path(directory))
        try:
            yield nodes
        finally:
            keep_logs(nodes)
            nodes.destroy()


def store_all(store: Resp, items: Iterable[tuple[bytes, bytes]]) -> None:
    """Writes many keys quickly."""
    pending = iter(items)
    while words := [word for item in itertools.islice(pending, 500) for word in item]:
        assert store.call("mset", *words) == b"OK"
