"""Runs a barrier against a cluster. Time only limits the wait: a node that has not passed by then counts as stale."""

import time
from collections.abc import Collection
from typing import Final

from dynomite_mp.backup.barrier import Answers, Barrier, leaderless_datacenters
from dynomite_mp.backup.cluster import Cluster, Member
from dynomite_mp.backup.progress import Progress

LOCAL_S: Final = 10.0  # enough for an election
REMOTE_S: Final = 30.0
APPLY_S: Final = 2.0
POLL_S: Final = 0.1


class Proof:
    """Covers the writes that were acknowledged before its first use.

    With `skips_leaderless`, it leaves out another datacenter that elects no leader in time, and says so in a note.
    """

    def __init__(self, cluster: Cluster, datacenter: str, progress: Progress, *, skips_leaderless: bool) -> None:
        self._cluster, self._progress = cluster, progress
        self._datacenter, self._skips_leaderless = datacenter, skips_leaderless
        self._skipped: set[str] = set()
        self._barrier = Barrier(datacenter)
        self._members = cluster.members
        self._begun_s = 0.0

    def _ask(self) -> Answers:
        answers = self._cluster.positions(self._members)
        if not self._begun_s:
            self._begun_s = time.monotonic()
            if silent := ", ".join(one.address for one in self._members if one.id not in answers):
                self._progress.note(f"no answer from {silent}: writes at DC_ONE that no other node has are not covered")
            self._members = [one for one in self._members if one.id in answers]
        return {node: one for node, one in answers.items() if one.get("datacenter") not in self._skipped}

    def _restart_without(self, datacenters: set[str]) -> None:
        for name in sorted(datacenters):
            self._progress.note(f"the datacenter {name} has no leader with a quorum: its last writes may be missing")
        self._skipped |= datacenters
        self._barrier, self._begun_s = Barrier(self._datacenter), time.monotonic()

    def obstacle(self, *, reads_by_quorum: bool = False) -> str:
        """Return why the whole datacenter may be missing writes, or ""."""
        while (barrier := self._barrier).wait is not None and not (reads_by_quorum and barrier.is_delivered):
            barrier.advance(answers := self._ask())
            if (wait := barrier.wait) is not None and wait.reason:
                if time.monotonic() > self._begun_s + (REMOTE_S if wait.is_remote else LOCAL_S):
                    leaderless = leaderless_datacenters(answers) - {self._datacenter}
                    if not (self._skips_leaderless and leaderless):
                        return wait.reason
                    self._restart_without(leaderless)
                self._progress.wait(POLL_S)
        return ""

    def stale(self, members: Collection[Member]) -> dict[Member, str]:
        """Return those of these nodes whose datastores may be missing writes, and why."""
        if not members or len(self._cluster.members) == 1:
            return {}
        if why := self.obstacle():
            return dict.fromkeys(members, why)
        end_s = time.monotonic() + APPLY_S
        while True:
            answers = self._cluster.positions(members)
            found = {one: why for one in members if (why := self._barrier.why_behind(one.id, answers))}
            if not found or time.monotonic() > end_s:
                return found
            self._progress.wait(POLL_S)
