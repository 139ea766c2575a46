"""Restarts the outdated pods of a release, one rack at a time.

Invariant: a pod that serves clients is deleted only while every ready node reports /health/settled. That report covers
the whole datacenter, so the other racks then have a current replica of every key.

The state is all in Kubernetes and in the nodes, so a second run continues where an interrupted one ended.
"""

import time
from collections.abc import Callable, Collection
from typing import Final

from dynomite_mp.deploy.pods import Pod, Pods, Unreachable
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

    def run(self) -> None:
        """Return once every pod is current and the cluster is settled. The job's deadline limits the wait."""
        pods = self._wait(lambda pods: "")
        # An outdated pod that is not ready may never settle, for example after an upgrade with a wrong setting.
        self._delete([pod for pod in pods.values() if pod.is_outdated and not pod.is_ready])
        serving = {pod.name for pod in pods.values() if pod.is_ready}
        for rack in self._release.racks:
            if any(pod.is_outdated and pod.is_ready and pod.rack == rack for pod in pods.values()):
                pods = self._wait(lambda pods: self._unsettled(pods, serving))
                self._delete([pod for pod in pods.values() if pod.is_outdated and pod.rack == rack])
        self._wait(lambda pods: self._unsettled(pods, self._release.hosts))
        self._say(f"all {len(self._release.hosts)} nodes are current and settled")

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
                wanted = self._release.hosts
                pods = {name: pod for name, pod in self._pods.list().items() if name in wanted}
                if not (reason := obstacle(pods)):
                    return pods
            except Unreachable as error:
                reason = str(error)
            if reason != reported:
                self._say(f"waiting: {reason}")
                reported = reason
            self._sleep(POLL_S)
