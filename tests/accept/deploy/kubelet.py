"""A stand-in for the scheduler, the kubelet and cluster DNS: it runs each pod of the API server as containers.

It does what the chart relies on: init containers, variables, volumes, readiness probes, restarts and graceful deletion.
Each new pod gets a new address. It ignores resources, affinity, other probes and lifecycle hooks. A real kubelet would
change the machine's cgroups and kernel settings.
"""

import base64
import contextlib
import http.client
import re
import ssl
import threading
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any

from tests.accept.deploy.containers import GATEWAY, Container, Engine, Mount
from tests.accept.deploy.control_plane import API_PORT, ControlPlane

POLL_S = 0.5
RESTART_S = 3.0
Document = dict[str, Any]


class PodRunner:
    def __init__(self, pod: Document, plane: ControlPlane, engine: Engine) -> None:
        self.name, self.uid, self.spec = pod["metadata"]["name"], pod["metadata"]["uid"], pod["spec"]
        self.labels = pod["metadata"].get("labels", {})
        self.namespace = pod["metadata"]["namespace"]
        self.deleted = threading.Event()
        self.is_ready = False
        self.container: Container | None = None
        self.volumes: dict[str, Path] = {}
        self._plane, self._engine = plane, engine
        self._api = f"/api/v1/namespaces/{self.namespace}"
        self.sandbox = engine.sandbox()

    def run(self) -> None:
        path, own = f"{self._api}/pods/{self.name}", {"name": self.name, "uid": self.uid}
        self._plane.call("POST", f"{path}/binding", {"metadata": own, "target": {"kind": "Node", "name": "machine"}})
        dns_name = f"{self.name}.{self.spec.get('subdomain', 'none')}.{self.namespace}.svc.cluster.local"
        self._engine.set_name(dns_name, self.sandbox.address)
        self.volumes = {volume["name"]: self._volume(volume) for volume in self.spec["volumes"]}
        code = 0
        for container in (*self.spec.get("initContainers", ()), *self.spec["containers"]):
            while (code := self._run_container(container)) and self.spec["restartPolicy"] == "Always":
                if self.deleted.wait(RESTART_S):
                    break
            if code or self.deleted.is_set():
                break
        self._engine.set_name(dns_name, None)
        self.sandbox.close()
        if not self.deleted.is_set():
            state = {"terminated": {"exitCode": code}}
            row = {"name": container["name"], "image": container["image"], "imageID": "", "state": state}
            self._report(phase="Failed" if code else "Succeeded", containerStatuses=[row])
            self.deleted.wait()
        self._plane.call("DELETE", path, {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}})

    def execute(self, *command: str) -> int:
        """Run a command with the network and the volumes of the pod's container. Return its exit code."""
        mounts = self._mounts(self.spec["containers"][0])
        return self._engine.run(f"exec-{self.name}", self.sandbox, command, {}, mounts).process.wait(120)

    def _mounts(self, spec: Document) -> list[Mount]:
        rows = spec["volumeMounts"]
        return [Mount(self.volumes[row["name"]], row["mountPath"], row.get("readOnly", False)) for row in rows]

    def _run_container(self, spec: Document) -> int:
        environ = {"KUBERNETES_SERVICE_HOST": GATEWAY, "KUBERNETES_SERVICE_PORT": str(API_PORT)}
        environ |= {variable["name"]: self._value(variable) for variable in spec.get("env", ())}
        arguments = [re.sub(r"\$\((\w+)\)", lambda found: environ[found[1]], word) for word in spec["args"]]
        command = [*self._engine.config["Entrypoint"], *arguments]
        self.container = container = self._engine.run(self.name, self.sandbox, command, environ, self._mounts(spec))
        while container.process.poll() is None and not self.deleted.wait(POLL_S):
            if "readinessProbe" in spec:
                self._set_ready(self._probe(spec))
        self._set_ready(False)
        return container.stop(self.spec["terminationGracePeriodSeconds"])

    def _probe(self, spec: Document) -> bool:
        probe = spec["readinessProbe"]["httpGet"]
        (port,) = (row["containerPort"] for row in spec["ports"] if row["name"] == probe["port"])
        connection = http.client.HTTPConnection(self.sandbox.address, port, timeout=10)
        if probe["scheme"] == "HTTPS":
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
            connection = http.client.HTTPSConnection(self.sandbox.address, port, timeout=10, context=context)
        with contextlib.closing(connection), contextlib.suppress(OSError, http.client.HTTPException):
            connection.request("GET", probe["path"])
            return connection.getresponse().status == 200
        return False

    def _set_ready(self, is_ready: bool) -> None:
        if is_ready != self.is_ready:
            self.is_ready = is_ready
            conditions = [{"type": "Ready", "status": str(is_ready)}]
            self._report(phase="Running", conditions=conditions, podIP=self.sandbox.address)

    def _report(self, **status: object) -> None:
        self._plane.call("PATCH", f"{self._api}/pods/{self.name}/status", {"status": status})

    def _value(self, variable: Document) -> str:
        source = variable.get("valueFrom", {})
        if reference := source.get("configMapKeyRef"):
            return self._data("configmaps", reference["name"])[reference["key"]].decode()
        return {"metadata.name": self.name}[source["fieldRef"]["fieldPath"]] if source else variable["value"]

    def _data(self, kind: str, name: str) -> dict[str, bytes]:
        data = self._plane.call("GET", f"{self._api}/{kind}/{name}")["data"]
        return {key: base64.b64decode(value) if kind == "secrets" else value.encode() for key, value in data.items()}

    def _volume(self, volume: Document) -> Path:
        group = self.spec["securityContext"]["fsGroup"]
        if claim := volume.get("persistentVolumeClaim"):
            claimed = self._plane.call("GET", f"{self._api}/persistentvolumeclaims/{claim['claimName']}")
            return self._engine.volume(claimed["metadata"]["uid"], group=group, mode=0o2775)
        directory = self._engine.volume(f"{self.uid}-{volume['name']}", group=group, mode=0o2777)
        files = self._data("secrets", volume["secret"]["secretName"]) if "secret" in volume else {}
        for source in volume.get("projected", {}).get("sources", ()):
            files |= self._projected(source)
        for name, content in files.items():
            (directory / name).write_bytes(content)
            (directory / name).chmod((volume.get("secret") or volume["projected"])["defaultMode"])
        return directory

    def _projected(self, source: Document) -> dict[str, bytes]:
        if token := source.get("serviceAccountToken"):
            path = f"{self._api}/serviceaccounts/{self.spec['serviceAccountName']}/token"
            return {token["path"]: self._plane.call("POST", path, {"spec": {}})["status"]["token"].encode()}
        for field, kind in (("secret", "secrets"), ("configMap", "configmaps")):
            if field in source:
                data = self._data(kind, source[field]["name"])
                return {item["path"]: data[item["key"]] for item in source[field]["items"]}
        return {}


class Kubelet:
    def __init__(self, plane: ControlPlane, engine: Engine) -> None:
        self._plane, self._engine = plane, engine
        self.runners: dict[str, PodRunner] = {}
        """Every pod that has ever run, by uid, oldest first."""
        self.most_racks_down = 0
        """The largest number of racks that had a deleted pod without a ready successor at the same time."""

    def pod(self, prefix: str) -> PodRunner:
        """Return the newest pod whose name starts with `prefix`."""
        return [runner for runner in list(self.runners.values()) if runner.name.startswith(prefix)][-1]

    def watch(self, pool: ThreadPoolExecutor, stop: threading.Event) -> None:
        futures: list[Future[None]] = []
        restarting: dict[str, str] = {}
        try:
            while not stop.wait(POLL_S):
                pods = {pod["metadata"]["uid"]: pod for pod in self._plane.call("GET", "/api/v1/pods")["items"]}
                for uid in pods.keys() - self.runners.keys():
                    self.runners[uid] = PodRunner(pods[uid], self._plane, self._engine)
                    futures.append(pool.submit(self.runners[uid].run))
                for uid, runner in self.runners.items():
                    is_deleted = uid not in pods or "deletionTimestamp" in pods[uid]["metadata"]
                    if is_deleted and not runner.deleted.is_set():
                        runner.deleted.set()
                        if "dynomite-mp/rack" in runner.labels:
                            restarting[runner.name] = runner.labels["dynomite-mp/rack"]
                    elif runner.is_ready and not runner.deleted.is_set():
                        restarting.pop(runner.name, None)
                self.most_racks_down = max(self.most_racks_down, len(set(restarting.values())))
                for future in filter(Future.done, futures):
                    future.result()
        except Exception as error:
            print(f"the stand-in for the kubelet failed: {error!r}", flush=True)
            raise
        finally:
            for runner in self.runners.values():
                runner.deleted.set()


@contextlib.contextmanager
def running_kubelet(plane: ControlPlane, engine: Engine) -> Iterator[Kubelet]:
    kubelet, stop = Kubelet(plane, engine), threading.Event()
    with ThreadPoolExecutor(64) as pool:
        watching = pool.submit(kubelet.watch, pool, stop)
        try:
            yield kubelet
        finally:
            stop.set()
            watching.result()
