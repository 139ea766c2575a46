"""Brings a running cluster to the layout and the pod template of a release.

    remove_nodes    before Helm's changes: the nodes that Helm is about to delete leave the cluster
    run             after them: outdated pods restart one rack at a time, and then new nodes are added

Invariants:
- A pod that serves clients is deleted only while every ready node reports /health/settled. That report covers the whole
  datacenter, so the other racks then have a current replica of every key.
- Only nodes of this release are added or removed.

The state is all in Kubernetes and in the nodes, so a second run continues where an interrupted one ended.
"""

import time
from collections.abc import Callable, Collection
from itertools import islice
from typing import Final

from dynomite_mp.deploy.pods import Pod, Pods, Refused, Unreachable
from dynomite_mp.deploy.release import Release

POLL_S: Final = 1.0


class Rollout:
    def __init__(
        self, release: Release, pods: Pods, say: Callable[[str], None], sleep: Callable[[float], None] = time.sleep
    ) -> None:
        self._release = release
        self._pods = pods
        self._say = say
        self._sleep = sleep

    def remove_nodes(self) -> None:
        """Return once no member of the cluster runs in a pod that the release no longer has. Raise Refused."""
        # An upgrade that deletes no pod asks no node, so that it can repair a cluster that is down.
        if surplus := self._pods.declared() - self._release.hosts.keys():
            addresses = set(map(self._release.address_of, surplus))
            self._change("remove", lambda members: addresses & members)

    def run(self) -> None:
        """Return once every pod is a current member, and the cluster is settled. The job's deadline limits the wait."""
        wanted = self._release.hosts
        pods = self._wait(lambda pods: "")
        # An outdated pod that is not ready may never settle, for example after an upgrade with a wrong setting.
        self._delete([pod for pod in pods.values() if pod.is_outdated and not pod.is_ready and pod.name in wanted])
        serving = {pod.name for pod in pods.values() if pod.is_ready and pod.name in wanted}
        for rack in self._release.racks:
            if any(pods[name].is_outdated and pods[name].rack == rack for name in serving & pods.keys()):
                pods = self._wait(lambda pods: self._unsettled(pods, serving))
                self._delete([pod for pod in pods.values() if pod.is_outdated and pod.rack == rack])
        addresses = set(map(self._release.address_of, wanted))
        self._change("add", lambda members: addresses - members)
        self._wait(lambda pods: self._unsettled(pods, wanted))
        self._say(f"all {len(wanted)} nodes are current and settled")

    def _change(self, verb: str, remaining: Callable[[set[str]], set[str]]) -> None:
        """Add or remove the addresses that `remaining` returns for the members, in one change of the topology."""
        has_begun = False

        def obstacle(pods: dict[str, Pod]) -> str:
            nonlocal has_begun
            status = self._pods.ask_member(pods.values(), "GET", "/topology")
            if status["state"] != "stable":
                waiting = (f"{row['address']}: {row['waits_for']}" for row in status["nodes"] if row["waits_for"])
                return "; ".join([f"the topology change is {status['state']}", *islice(waiting, 1)])
            addresses = sorted(remaining({row["address"] for row in status["nodes"]}))
            if not addresses:
                return ""
            if has_begun:
                raise Refused("the topology change has been aborted", "run helm rollback, or upgrade again")
            seen = {row["address"] for row in (*status["nodes"], *status["others"])}
            if absent := [address for address in addresses if address not in seen]:
                return f"{absent[0]} has not started"
            if verb == "add" and (reason := self._unsettled(pods, ())):
                return reason
            changes = ",".join(f"{verb}={address}" for address in addresses)
            plan = self._pods.ask_member(pods.values(), "POST", f"/topology/apply/{changes}")
            has_begun = True
            for line in (*(f"{verb}: {one}" for one in addresses), *(f"warning: {one}" for one in plan["warnings"])):
                self._say(line)
            return "the topology change has begun"

        self._wait(obstacle)

    def _delete(self, pods: Collection[Pod]) -> None:
        for pod in pods:
            self._say(f"restarting {pod.name}")
            self._pods.delete(pod)

    def _unsettled(self, pods: dict[str, Pod], needed: Collection[str]) -> str:
        """Return why the cluster is not settled, or "". The pods in `needed` must be ready."""
        for name in sorted(needed):
            if name not in pods or not pods[name].is_ready:
                return f"{name} is not ready"
        for name, pod in sorted(pods.items()):
            if pod.is_ready and (reasons := self._pods.unsettled_reasons(pod)):
                return f"{name} is not settled: {'; '.join(reasons)}"
        return ""

    def _wait(self, obstacle: Callable[[dict[str, Pod]], str]) -> dict[str, Pod]:
        """Wait until `obstacle` returns "" for the release's pods, and return them. Report each new obstacle."""
        reported = ""
        while True:
            try:
                if not (reason := obstacle(pods := self._pods.list())):
                    return pods
            except Unreachable as error:
                reason = str(error)
            if reason != reported:
                self._say(f"waiting: {reason}")
                reported = reason
            self._sleep(POLL_S)
