"""A real Kubernetes control plane as plain processes: etcd, the API server and the controllers that the chart needs."""

import contextlib
import http.client
import json
import secrets
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from tests.accept.deploy.containers import GATEWAY, output
from tests.kit.certificates import Authority
from tests.kit.nodes import REPO, wait_for

PROGRAMS = REPO / "build/programs/kubernetes"
PACKAGES = ("kubernetes-helm", "kubernetes-server", "kubernetes-client", "etcd", "docker-compose")
API_PORT = 6443
CONTROLLERS = "statefulset,job,serviceaccount,garbagecollector,root-ca-cert-publisher,pvc-protection,disruption"


def program(name: str) -> str | None:
    """Return the path of a program. Install the programs from conda-forge if it is not on PATH."""
    path = shutil.which(name, path=PROGRAMS / "bin") or shutil.which(name)
    if path is None and shutil.which("micromamba"):
        output("micromamba", "create", "--quiet", "--yes", "--prefix", PROGRAMS, "--channel=conda-forge", *PACKAGES)
    return path or shutil.which(name, path=PROGRAMS / "bin")


class ControlPlane:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.authority = Authority(directory, "kubernetes-ca")
        self.token = secrets.token_hex(16)
        self.kubeconfig = directory / "kubeconfig"
        self._context = self.authority.client_context()
        cluster = {"server": f"https://{GATEWAY}:{API_PORT}", "certificate-authority": str(self.authority.file)}
        config = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        self.kubeconfig.touch(0o600)
        self.kubeconfig.write_text(json.dumps(config))
        (directory / "tokens").write_text(f"{self.token},admin,admin,system:masters\n")

    def call(self, method: str, path: str, document: object = None) -> Any:
        """Return the answer, or None if the object is gone or has been replaced. Raise OSError for other errors."""
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
        with contextlib.closing(http.client.HTTPSConnection(GATEWAY, API_PORT, context=self._context)) as connection:
            connection.request(method, path, None if document is None else json.dumps(document), headers)
            response = connection.getresponse()
            body = response.read().decode()
        if response.status in (404, 409):
            return None
        if response.status >= 300:
            raise OSError(f"{method} {path}: {response.status} {body}")
        return json.loads(body) if body.startswith("{") else body

    def command(self, name: str, *words: str | Path, text: str | None = None) -> subprocess.CompletedProcess[str]:
        """Run helm or kubectl."""
        return subprocess.run(
            [program(name), f"--kubeconfig={self.kubeconfig}", *words],
            input=text, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False,
        )  # fmt: skip


@contextlib.contextmanager
def running_control_plane(directory: Path) -> Iterator[ControlPlane]:
    plane = ControlPlane(directory)
    cert, key = plane.authority.issue("api-server", GATEWAY)
    signing_cert, signing_key = plane.authority.issue("service-accounts")
    with contextlib.ExitStack() as stack:

        def start(name: str, *words: str) -> None:
            with open(directory / f"{name}.log", "ab") as log:
                process = subprocess.Popen([program(name), *words], stdout=log, stderr=log)
            stack.callback(process.wait)
            stack.callback(process.kill)

        start("etcd", f"--data-dir={directory}/etcd", "--unsafe-no-fsync", "--log-level=error")
        start(
            "kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", f"--bind-address={GATEWAY}",
            f"--advertise-address={GATEWAY}", f"--secure-port={API_PORT}", f"--tls-cert-file={cert}",
            f"--tls-private-key-file={key}", f"--token-auth-file={directory}/tokens", "--authorization-mode=RBAC",
            f"--service-account-key-file={signing_cert}", f"--service-account-signing-key-file={signing_key}",
            "--service-account-issuer=https://kubernetes.example", "--service-cluster-ip-range=10.96.0.0/24",
            "--endpoint-reconciler-type=none",
        )  # fmt: skip
        wait_for(lambda: plane.call("GET", "/readyz") == "ok", 180, "the API server", poll_s=0.5)
        start(
            "kube-controller-manager", f"--kubeconfig={plane.kubeconfig}", f"--controllers={CONTROLLERS}",
            f"--root-ca-file={plane.authority.file}", "--leader-elect=false", "--secure-port=0",
        )  # fmt: skip
        yield plane
