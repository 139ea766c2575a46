"""Proves by log positions that a replica has every write that was acknowledged before the proof began.

    coordinator's outbox --> log without a majority --> log of another datacenter --> log of this one --> replica

A write moves only to the right. So the barrier visits the stages in that order. At each, it notes how far the stage
reaches, and waits until that much has moved on. Later writes do not prolong the wait.

Invariant: a stage is measured by answers that were requested after the previous stage had ended.
"""

from collections.abc import Generator, Mapping
from typing import Any, NamedTuple

Answers = Mapping[str, Mapping[str, Any]]
"""Each answering node's part of /backup/positions, by node id. It is empty under fan-out, and before 0.4.0."""
Replica = Mapping[str, Any]
ShardName = tuple[str, str]
"""The datacenter and the shard."""


class Wait(NamedTuple):
    reason: str = ""
    """Empty if the barrier only needs newer answers."""
    is_remote: bool = False


Stage = Generator[Wait, Answers, None]


def _shards(answers: Answers) -> dict[ShardName, list[Replica]]:
    found: dict[ShardName, list[Replica]] = {}
    for answer in filter(None, answers.values()):
        for name, replica in answer["replicas"].items():
            found.setdefault((answer["datacenter"], name), []).append(replica)
    return found


def _has_positions(answers: Answers, replica: Replica) -> bool:
    """Return whether all answering members of the replica's shard report positions."""
    return all(answers[one] for one in replica["members"] if one in answers)


def _end_of(replicas: list[Replica]) -> list[int] | None:
    """Return a position that no committed entry exceeds. That needs a majority, because a leader may be deposed."""
    leader = max((one for one in replicas if one["is_leader"]), key=lambda one: one["last"], default=None)
    if leader is None or 2 * len(replicas) <= len(leader["members"]):
        return None
    return list(max(one["last"] for one in replicas if one["log_id"] == leader["log_id"]))


def leaderless_datacenters(answers: Answers) -> set[str]:
    """Return the datacenters in which a shard has no leader with a quorum."""
    shards = _shards(answers).items()
    return {name for (name, _), rows in shards if _has_positions(answers, rows[0]) and _end_of(rows) is None}


class Barrier:
    """For the replicas of one datacenter. `wait` is None once `why_behind` can judge them."""

    def __init__(self, datacenter: str) -> None:
        self._datacenter = datacenter
        self._ends: dict[ShardName, list[int]] = {}
        self.is_delivered = False
        """All writes are in this datacenter's logs, so a read at a quorum level sees them."""
        self._stages = self._run()
        self.wait: Wait | None = next(self._stages)

    def advance(self, answers: Answers) -> None:
        try:
            self.wait = self._stages.send(answers)
        except StopIteration:
            self.wait = None

    def why_behind(self, node: str, answers: Answers) -> str:
        """Return why the node's datastore may be missing one of the writes, or ""."""
        if node not in answers:
            return "it does not report its log positions"
        for name, replica in answers[node].get("replicas", {}).items():
            if (end := self._ends.get((self._datacenter, name))) is None:
                return f"its shard {name} did not answer at first"
            if replica["applied"] < end:
                return f"it has not applied entry {end[1]} of shard {name}"
        return ""

    def _run(self) -> Stage:
        yield from self._drain_outboxes()
        yield from self._merge()
        yield from self._find_ends(is_remote=True)
        yield from self._deliver()
        self.is_delivered = True
        yield from self._find_ends(is_remote=False)

    def _drain_outboxes(self) -> Stage:
        answers = yield Wait()
        for node, serial in [(node, one["outbox_last"]) for node, one in answers.items() if one]:
            # A restarted process counts from 0, and confirms nothing before the outboxes of its predecessors.
            while not (now := answers.get(node)) or now["outbox_confirmed"] < min(serial, now["outbox_last"]):
                answers = yield Wait(f"the node {node} has acknowledged writes that no leader has confirmed")

    def _merge(self) -> Stage:
        answers = yield Wait()
        for node in [node for node, one in answers.items() if one.get("has_unmerged")]:
            while answers.get(node, {}).get("has_unmerged", True):
                answers = yield Wait(f"the node {node} has acknowledged writes that no majority has")

    def _find_ends(self, *, is_remote: bool) -> Stage:
        answers = yield Wait()
        shards = _shards(answers)
        for name, replicas in list(shards.items()):
            datacenter, _ = name
            if (datacenter != self._datacenter) == is_remote and _has_positions(answers, replicas[0]):
                while (end := _end_of(shards.get(name, []))) is None:
                    shards = _shards((yield Wait(f"shard {name[1]} of {name[0]} has no leader with a quorum")))
                self._ends[name] = end
            elif not is_remote:
                self._ends[name] = max(one["applied"] for one in replicas)

    def _deliver(self) -> Stage:
        shards = _shards((yield Wait())) if self._ends else {}
        for name, end in self._ends.items():
            while all(one["delivered"].get(self._datacenter, []) < end for one in shards.get(name, ())):
                why = f"the datacenter {name[0]} has not delivered entry {end[1]} of shard {name[1]}"
                shards = _shards((yield Wait(why, is_remote=True)))
