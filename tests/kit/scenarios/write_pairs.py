"""Races pairs of write commands on the same keys through all nodes, then compares the replicas."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field

import hiredis

from tests.kit.cluster import Cluster, many, targets
from tests.kit.faults import Strike
from tests.kit.load.pair_load import Answers, Course, run_clients
from tests.kit.load.write_pairs import Pair, Way, full_keys, pair_of_key, unwritten, written_ways
from tests.kit.load.write_rows import FILLS, LIBRARY, SCRIPT
from tests.kit.nodes import Node, wait_for
from tests.kit.replica_values import Difference, differing

LAYOUTS = {
    "3-racks": {"dc1": {"r1": "o", "r2": "o", "r3": "o"}},
    "2x2": {"dc1": {"r1": "o", "r2": "o"}, "dc2": {"r1": "o", "r2": "o"}},
    "3x1": {"dc1": {"r1": "o"}, "dc2": {"r1": "o"}, "dc3": {"r1": "o"}},
    "1-node": {"dc1": {"r1": "o"}},  # nothing can differ: whatever is found is wrong with the script
}
TURN_S = 50.0  # each pair comes again after about so long
EQUAL_AFTER_S = 5.0
LOOK_ON_S = 60.0
SHOWN = 12
PREFIX = b"pairs:"


@dataclass
class Outcome:
    """What a load on one cluster has shown."""

    pairs: Sequence[Pair]
    keys: int
    load_s: float
    answers: Answers
    differences: dict[bytes, Difference] = field(default_factory=dict)  # soon after the load
    equal_s: float | None = 0.0  # after the load; None: not while it was looked at
    still: dict[bytes, Difference] = field(default_factory=dict)  # what differed in the end


# ---- before the load -------------------------------------------------------------------------------------------------


def known_ways(node: Node) -> tuple[list[Way], dict[str, str]]:
    """What can be sent to this datastore, and the commands that are left out with the reason."""
    ways = written_ways()
    assert not unwritten(), f"write_rows and the command table differ: {unwritten()}"
    names = sorted({way.command for way in ways})
    with node.store() as store:
        infos = many(store, [(b"COMMAND", b"INFO", name.encode()) for name in names])
    left_out = {
        name: "the datastore does not know it" for name, info in zip(names, infos, strict=True) if info[0] is None
    }
    return [way for way in ways if way.command not in left_out], left_out


def make_dumps(node: Node, kinds: Collection[str]) -> dict[str, bytes]:
    """For each kind what DUMP gives for its first value."""
    dumps = {}
    with node.connect() as client:
        for kind in kinds:
            for line in FILLS[kind].split("; "):
                reply = client.call(*(word.replace("key", f"fill:{kind}") for word in line.split()))
                assert not isinstance(reply, hiredis.ReplyError), f"{line}: {reply}"
            dumps[kind] = client.call("DUMP", f"fill:{kind}")
            client.call("DEL", f"fill:{kind}")
    return dumps


def prepare_scripts(cluster: Cluster) -> None:
    """The script by its digest, and as a function, which only the datastores themselves load."""
    cluster.nodes[0].call("SCRIPT", "LOAD", SCRIPT)
    for node in cluster.nodes:
        with node.store() as store:
            store.call("FUNCTION", "LOAD", "REPLACE", LIBRARY % SCRIPT)


def fill(cluster: Cluster, course: Course, dumps: Mapping[str, bytes]) -> None:
    """Values for the keys that have one before the race, at every replica."""
    keys = [(key, dumps[pair.kind]) for turn, pairs in course.slices for pair in pairs for key in full_keys(pair, turn)]
    with cluster.nodes[0].connect(timeout_s=60) as client:
        replies = many(client, [(b"RESTORE", key, b"0", dump, b"REPLACE") for key, dump in keys])
    assert all(reply == b"OK" for reply in replies), next(reply for reply in replies if reply != b"OK")
    cluster.wait_quiet(60)
    wait_for(lambda: not differing(cluster.nodes, PREFIX), 60, "equal replicas before the load")


# ---- the load, and what it leaves ------------------------------------------------------------------------------------


def race(
    cluster: Cluster, pairs: Sequence[Pair], seconds: float, seed: int, *,
    equal_after_s: float = EQUAL_AFTER_S, look_on_s: float = LOOK_ON_S,
    fault: Callable[[], Strike] | None = None,
) -> Outcome:  # fmt: skip
    """All pairs for so long; equal_after_s later replicas are compared, until they are equal or for look_on_s.
    The fault lasts as long as the load."""
    course = Course.of(pairs, seconds, max(1, round(seconds / TURN_S)), seed)
    dumps = make_dumps(cluster.nodes[0], {pair.kind for pair in pairs})
    prepare_scripts(cluster)
    fill(cluster, course, dumps)
    strike = fault() if fault is not None else None
    started = time.monotonic()
    answers = run_clients(course, targets(cluster.nodes), dumps)
    if strike is not None:
        strike.heal()
    outcome = Outcome(pairs, 0, answers.ended - started, answers)
    time.sleep(max(0.0, answers.ended + equal_after_s - time.monotonic()))
    outcome.differences = outcome.still = differing(cluster.nodes, PREFIX)
    while outcome.still and time.monotonic() < answers.ended + look_on_s:
        time.sleep(0.5)
        outcome.still = differing(cluster.nodes, PREFIX, outcome.still)
    if outcome.differences:
        outcome.equal_s = None if outcome.still else time.monotonic() - answers.ended
    with cluster.nodes[0].store() as store:
        outcome.keys = int(store.call("DBSIZE"))
    return outcome


def summed(differences: Mapping[bytes, Difference]) -> list[str]:
    """Counts by pair, with groups and kinds; then by command; then examples."""
    by_pair: dict[str, Counter[str]] = {}
    for key, difference in differences.items():
        pair, group = pair_of_key(key)
        by_pair.setdefault(pair, Counter()).update([group, difference.kind])
    rows = sorted(by_pair.items(), key=lambda row: (-row[1].total(), row[0]))
    lines = [f"{counts.total() // 2:4} {pair}  {dict(counts)}" for pair, counts in rows]
    commands = Counter(label for pair in by_pair for label in set(pair.partition(":")[2].split("+")))
    lines.append("pairs that differ, by command: " + ", ".join(f"{name} {n}" for name, n in commands.most_common()))
    lines += [f"{key.decode()} {difference}" for key, difference in list(differences.items())[:SHOWN]]
    return lines
