"""A release of the chart in a test's control plane, and clients that check its data."""

import base64
import contextlib
import itertools
import json
import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import Any

import hiredis
import yaml

from tests.accept.deploy.control_plane import ControlPlane
from tests.accept.deploy.kubelet import Kubelet, PodRunner
from tests.kit.certificates import Authority
from tests.kit.nodes import CLIENT_PORT, REPO, Resp
from tests.kit.sentinel import SENTINEL_PORT

CHART = REPO / "packaging/helm/dynomite-mp"
NAMESPACE = "shop"
COUNTERS = 50


@dataclass
class Tally:
    acknowledged: Counter[str] = field(default_factory=Counter)
    unknown: Counter[str] = field(default_factory=Counter)
    errors: Counter[str] = field(default_factory=Counter)


class Release:
    def __init__(self, name: str, plane: ControlPlane, kubelet: Kubelet) -> None:
        self.name, self.prefix = name, f"{name}-dynomite-mp"
        self.domain = f"{self.prefix}-nodes.{NAMESPACE}.svc.cluster.local"
        self.plane, self.kubelet = plane, kubelet
        self.values: dict[str, Any] = {}
        self.authority: Authority | None = None

    def helm(self, *words: str, timeout_s: int = 240) -> tuple[bool, str]:
        done = self.plane.command("helm", f"--namespace={NAMESPACE}", *words, "--wait", f"--timeout={timeout_s}s")
        return done.returncode == 0, done.stdout

    def apply(self, *, timeout_s: int = 240, **changes: Any) -> tuple[bool, str]:
        """Install or upgrade with these top-level values. Keep them for later upgrades if that succeeds."""
        file = self.plane.directory / f"{self.name}.json"
        file.write_text(json.dumps(self.values | changes))
        is_done, said = self.helm("upgrade", "--install", self.name, str(CHART), f"-f={file}", timeout_s=timeout_s)
        self.values |= changes if is_done else {}
        return is_done, said

    def kubectl(self, *words: str) -> str:
        done = self.plane.command("kubectl", f"--namespace={NAMESPACE}", *words)
        assert done.returncode == 0, done.stdout
        return done.stdout

    def secret(self, key: str) -> str:
        name = self.values.get("auth", {}).get("existingSecret", self.prefix)
        secret = self.plane.call("GET", f"/api/v1/namespaces/{NAMESPACE}/secrets/{name}")
        return base64.b64decode(secret["data"][key]).decode()

    def log(self, pod: str) -> str:
        return self.kubelet.pod(f"{self.prefix}-{pod}").container.log.read_text()

    def ready_pods(self) -> list[PodRunner]:
        """Return the pods to which the Service sends new clients."""
        pods = [pod for pod in list(self.kubelet.runners.values()) if pod.name.startswith(self.prefix)]
        return sorted((pod for pod in pods if pod.is_ready and not pod.deleted.is_set()), key=lambda pod: pod.name)

    def host_of(self, pod: PodRunner) -> str:
        return f"{pod.name}.{self.domain}"

    def hashes(self) -> set[str]:
        files = (pod.volumes["config"] / "node.yml" for pod in self.ready_pods())
        return {yaml.safe_load(file.read_text())["dyn_o_mite"].get("hash") for file in files}

    def connect(self, pod: PodRunner, *, at_sentinel: bool = False) -> Resp:
        """With TLS, the certificate must carry the pod's name, which is the name that Sentinels give."""
        client = Resp(pod.sandbox.address, SENTINEL_PORT if at_sentinel else CLIENT_PORT, 60)
        if "tls" in pod.volumes:
            client.sock = self.authority.client_context().wrap_socket(client.sock, server_hostname=self.host_of(pod))
        assert client.call("AUTH", self.secret("sentinel-password" if at_sentinel else "password")) == b"OK"
        return client

    @contextlib.contextmanager
    def counting(self, tally: Tally) -> Iterator[None]:
        """Increment counters through the ready pods while the block runs. A client reconnects if its pod ends."""
        stop = threading.Event()

        def count(first: int) -> None:
            for turn in itertools.count(first):
                if stop.wait(0.1):
                    return
                if pods := self.ready_pods():
                    with contextlib.suppress(OSError), self.connect(pods[turn % len(pods)]) as client:
                        _count(client, tally, stop, range(first, COUNTERS, 3))

        with ThreadPoolExecutor() as pool:
            clients = [pool.submit(count, first) for first in range(3)]
            try:
                yield
            finally:
                stop.set()
            for client in clients:
                client.result()

    def wrong_counters(self, tally: Tally) -> list[str]:
        """Return the counters that miss an acknowledged increment, or have too many, at any ready pod."""
        wrong = []
        for pod in self.ready_pods():
            with self.connect(pod) as client:
                for key, least in tally.acknowledged.items():
                    value = client.call("GET", key)
                    if not (isinstance(value, bytes) and least <= int(value) <= least + tally.unknown[key]):
                        wrong.append(f"{key} at {pod.name} is {value!r}, not {least}")
        return wrong


def _count(client: Resp, tally: Tally, stop: threading.Event, numbers: range) -> None:
    for number in itertools.cycle(numbers):
        if stop.wait(0.05):
            return
        key = f"counter:{number}"
        tally.unknown[key] += 1
        reply = client.call("INCR", key)
        if isinstance(reply, hiredis.ReplyError):
            tally.errors[str(reply)] += 1
        else:
            tally.unknown[key] -= 1
            tally.acknowledged[key] += 1
