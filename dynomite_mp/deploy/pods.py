"""The pods of a release, as a job sees them: through the Kubernetes API, and at their admin ports."""

import http
import json
import os
import ssl
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlencode

from dynomite_mp.config.credentials import trusting
from dynomite_mp.config.reading import Address
from dynomite_mp.deploy.release import Release
from dynomite_mp.errors import DynomiteError
from dynomite_mp.local_cluster.addresses import STATS_PORT
from dynomite_mp.node.connections import Destination

SERVICE_ACCOUNT: Final = Path("/var/run/secrets/kubernetes.io/serviceaccount")
ANSWER_S: Final = 15.0


class Unreachable(DynomiteError):
    """The API server or a node gave no usable answer. Another attempt may succeed."""


class Refused(DynomiteError):
    """The API server or a node refused a request."""


@dataclass(frozen=True, slots=True)
class Pod:
    name: str
    uid: str
    rack: str
    is_ready: bool
    is_outdated: bool
    """The pod's StatefulSet has a newer template."""
    has_tls: bool
    """It follows from the pod and not from the release, because an upgrade may turn TLS on or off."""


class Pods:
    def __init__(self, release: Release, admin_token: str, context: ssl.SSLContext) -> None:
        self._release = release
        self._admin_token = admin_token
        self._context = context
        self._failures = 0  # after each failure, the next member is asked
        if "KUBERNETES_SERVICE_HOST" not in os.environ:
            raise Refused("this is not a Kubernetes pod", "the jobs of the Helm chart run this command")
        self._api = os.environ["KUBERNETES_SERVICE_HOST"], int(os.environ["KUBERNETES_SERVICE_PORT"])
        self._api_context = trusting(SERVICE_ACCOUNT / "ca.crt")

    def list(self) -> dict[str, Pod]:
        """Return the pods of the nodes by name. Raise Unreachable while a StatefulSet's revision is not known."""
        revisions = set()
        for one in self._items("/apis/apps/v1", "statefulsets"):
            if one["status"].get("observedGeneration") != one["metadata"]["generation"]:
                raise Unreachable(f"Kubernetes has not yet processed the StatefulSet {one['metadata']['name']}")
            revisions.add(one["status"]["updateRevision"])
        found = (pod_of(one, revisions) for one in self._items("/api/v1", "pods"))
        return {pod.name: pod for pod in found}

    def declared(self) -> set[str]:
        """Return the names of the pods that the StatefulSets ask for now, whether they exist or not."""
        found = self._items("/apis/apps/v1", "statefulsets")
        return {f"{one['metadata']['name']}-{number}" for one in found for number in range(one["spec"]["replicas"])}

    def delete(self, pod: Pod) -> None:
        """Delete this instance of the pod. A successor with the same name is left alone."""
        self._call("DELETE", "/api/v1", f"pods/{pod.name}", {"preconditions": {"uid": pod.uid}})

    def unsettled_reasons(self, pod: Pod) -> tuple[str, ...]:
        """Ask /health/settled. Like a probe of Kubernetes, the request has no secret and checks no certificate."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        host = f"{pod.name}.{self._release.domain}"
        admin = Destination(Address(host, STATS_PORT), context if pod.has_tls else None, host)
        status, body = _request(admin, "GET", "/health/settled")
        if status == http.HTTPStatus.OK:
            return ()
        return tuple(json.loads(body)["reasons"]) if body.startswith("{") else (f"HTTP status {status}",)

    def ask_member(self, pods: Iterable[Pod], method: str, path: str) -> Any:
        """Send a request with the admin token to a member: a ready pod, or else a node of the value `join`."""
        members = [(f"{pod.name}.{self._release.domain}", pod.has_tls) for pod in pods if pod.is_ready]
        members += [(name, self._release.settings.get("stats_tls") == "true") for name in self._release.join]
        if not members:
            raise Unreachable("no node is ready")
        host, has_tls = members[self._failures % len(members)]
        admin = Destination(Address(host, STATS_PORT), self._context if has_tls else None, host)
        try:
            status, body = _request(admin, method, path, self._admin_token)
            if status >= 500:
                raise Unreachable(f"{host} answers: {body.strip()}")
        except Unreachable:
            self._failures += 1
            raise
        if status != http.HTTPStatus.OK:
            raise Refused(f"{host} answers: {body.strip()}")
        return json.loads(body)

    def _items(self, group: str, kind: str) -> Any:
        labels = f"app.kubernetes.io/instance={self._release.instance},app.kubernetes.io/component=node"
        query = urlencode({"labelSelector": f"app.kubernetes.io/name=dynomite-mp,{labels}"})
        return self._call("GET", group, f"{kind}?{query}")["items"]

    def _call(self, method: str, group: str, resource: str, document: object = None) -> Any:
        api = Destination(Address(*self._api), self._api_context, self._api[0])
        token = (SERVICE_ACCOUNT / "token").read_text().strip()  # Kubernetes renews the file
        path = f"{group}/namespaces/{self._release.namespace}/{resource}"
        status, body = _request(api, method, path, token, document)
        if status < 300 or (method == "DELETE" and status in (http.HTTPStatus.NOT_FOUND, http.HTTPStatus.CONFLICT)):
            return json.loads(body)
        detail = f"the API server answers {method} {path} with {status}: {body[:300]}"
        raise Unreachable(detail) if status >= 500 or status == http.HTTPStatus.TOO_MANY_REQUESTS else Refused(detail)


def pod_of(document: dict[str, Any], revisions: set[str]) -> Pod:
    """Read a pod of the API. `revisions` are the newest revisions of the StatefulSets."""
    metadata = document["metadata"]
    conditions = {row["type"]: row["status"] for row in document["status"].get("conditions", ())}
    (node,) = (container for container in document["spec"]["containers"] if container["name"] == "node")
    return Pod(
        metadata["name"],
        metadata["uid"],
        metadata["labels"]["dynomite-mp/rack"],
        is_ready=conditions.get("Ready") == "True" and "deletionTimestamp" not in metadata,
        is_outdated=metadata["labels"]["controller-revision-hash"] not in revisions,
        has_tls=node["startupProbe"]["httpGet"]["scheme"] == "HTTPS",
    )


def _request(server: Destination, method: str, path: str, token: str = "", document: object = None) -> tuple[int, str]:
    headers = {"Host": str(server.address), "Content-Type": "application/json"}
    headers |= {"Authorization": f"Bearer {token}"} if token else {}
    try:
        status, body = server.http(method, path, headers, ANSWER_S, None if document is None else json.dumps(document))
    except OSError as error:
        raise Unreachable(f"{server.address.host} does not answer: {error}") from None
    return status, body.decode(errors="replace")
