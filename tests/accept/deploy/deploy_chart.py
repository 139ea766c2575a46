"""Installs the chart into a real API server, runs its pods from the image, and upgrades it while clients write.

kubelet.py says what the stand-in for the kubelet leaves out. Name some of STEPS in ARGS to run only those.
"""

import contextlib
import http.client
import json
import time
from collections.abc import Sequence

import yaml

from tests.accept.deploy.containers import IMAGE, obstacle, running_engine
from tests.accept.deploy.control_plane import program, running_control_plane
from tests.accept.deploy.kubelet import PodRunner, running_kubelet
from tests.accept.deploy.release import CHART, COUNTERS, NAMESPACE, Release, Tally
from tests.kit.certificates import Authority
from tests.kit.nodes import CLIENT_PORT, REPO, STATS_PORT, wait_for
from tests.kit.one_node import SKIPPED, Findings
from tests.kit.sentinel import SERVICE

TOPIC = "deploy"
TITLE = "the chart installs, forms a cluster, upgrades one rack at a time, and scales"
SHORT = "mistakes"
OF_REMOVED_NODES = "this node is not a member of the cluster"
ALERTS = REPO / "conf/monitoring/alerts.yml"
BACKUP_CLAIM = {
    "metadata": {"name": "backups"},
    "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
}


def main(argv: Sequence[str]) -> int:
    if reason := obstacle(IMAGE) or ("" if program("kube-apiserver") else "Kubernetes and micromamba are missing"):
        print(reason)
        return SKIPPED
    findings, tally = Findings(), Tally()
    with (
        running_engine(IMAGE) as engine,
        running_control_plane(engine.directory) as plane,
        running_kubelet(plane, engine) as kubelet,
    ):
        release = Release("eu", plane, kubelet)
        install(release, findings)
        for step in [STEPS[name] for name in argv if name in STEPS] or STEPS.values():
            began_s = time.monotonic()
            with release.counting(tally):
                wait_for(lambda: len(tally.acknowledged) == COUNTERS, 60, "the first increments")
                step(release, findings)
            wrong = release.wrong_counters(tally)
            line = f"{tally.acknowledged.total()} increments are kept after {time.monotonic() - began_s:.0f} s"
            errors = [text for text in tally.errors if not (step is scaling and OF_REMOVED_NODES in text)]
            findings.check(not wrong and not errors, f"{line}; error replies: {dict(tally.errors)} {wrong[:3]}")
            tally.errors.clear()
        for pod in release.ready_pods():
            pod.container.stop(0)
    return findings.code


def must(outcome: tuple[bool, str]) -> None:
    assert outcome[0], outcome[1]


def definition_of(kind: str) -> dict:
    """Return a definition of one of the Prometheus Operator's kinds that accepts any content."""
    group, names = "monitoring.coreos.com", {"kind": kind, "plural": f"{kind.lower()}s"}
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    versions = [{"name": "v1", "served": True, "storage": True, "schema": schema}]
    spec = {"group": group, "scope": "Namespaced", "names": names, "versions": versions}
    return {"metadata": {"name": f"{names['plural']}.{group}"}, "spec": spec}


def install(release: Release, findings: Findings) -> None:
    plane = release.plane
    lint = plane.command("helm", "lint", "--strict", CHART)
    findings.check(lint.returncode == 0, f"helm lint: {lint.stdout.splitlines()[-1]}")
    restricted = {"pod-security.kubernetes.io/enforce": "restricted"}
    plane.call("POST", "/api/v1/namespaces", {"metadata": {"name": NAMESPACE, "labels": restricted}})
    for kind in ("ServiceMonitor", "PrometheusRule"):
        plane.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition_of(kind))
    plane.call("POST", f"/api/v1/namespaces/{NAMESPACE}/persistentvolumeclaims", BACKUP_CLAIM)
    racks = [{"name": f"rack{number}", "zone": f"zone{number}"} for number in (1, 2, 3)]
    must(release.apply(racks=racks, sentinel={"enabled": True, "auth": True}))
    said = release.log("rollout").splitlines()[-1]
    findings.check(len(release.ready_pods()) == 3, f"installed under the Pod Security level `restricted`: {said}")
    findings.check(release.hashes() == {"redis_slot"}, f"the pods of a new release have the hash {release.hashes()}")


def tls_values(release: Release, authority: Authority) -> dict[str, str]:
    release.authority, secret = authority, f"{release.name}-tls"
    cert, key = authority.issue(secret, f"*.{release.domain}", f"{release.prefix}.{NAMESPACE}.svc")
    files = {"tls.crt": cert, "tls.key": key, "ca.crt": authority.file}
    release.kubectl("create", "secret", "generic", secret, *(f"--from-file={name}={at}" for name, at in files.items()))
    return {"existingSecret": secret}


def secure(release: Release, findings: Findings) -> None:
    """Turn on TLS, backups and monitoring in one upgrade, which restarts every pod."""
    tls = tls_values(release, Authority(release.plane.directory, "nodes-ca"))
    before, password = release.ready_pods(), release.secret("password")
    backup = {"enabled": True, "existingClaim": "backups", "keep": 1}
    monitoring = {"serviceMonitor": {"enabled": True}, "prometheusRule": {"enabled": True}}
    must(release.apply(tls=tls, backup=backup, initialHash="murmur", **monitoring))
    findings.check(release.hashes() == {"redis_slot"}, f"an upgrade with another initialHash keeps {release.hashes()}")
    is_replaced = len(release.ready_pods()) == len(before) and not set(before) & set(release.ready_pods())
    racks_down = release.kubelet.most_racks_down
    findings.check(is_replaced and racks_down == 1, f"an upgrade to TLS replaces all pods, {racks_down} rack at a time")
    health = release.ready_pods()[0].execute("dynomite-mp", "health", "--conf=/etc/dynomite-mp/node.yml", "--wait=30")
    findings.check(health == 0, f"`dynomite-mp health` in a pod exits with {health}")
    findings.check(release.secret("password") == password, "the upgrade keeps the generated secrets")
    (endpoint,) = json.loads(release.kubectl("get", "servicemonitor", release.prefix, "-o=json"))["spec"]["endpoints"]
    token = release.secret(endpoint["authorization"]["credentials"]["key"])
    statuses = [scrape(release, endpoint, headers) for headers in ({}, {"Authorization": f"Bearer {token}"})]
    findings.check(statuses == [401, 200], f"/metrics without and with the ServiceMonitor's credentials: {statuses}")
    rules = json.loads(release.kubectl("get", "prometheusrule", release.prefix, "-o=json"))["spec"]
    findings.check(rules == yaml.safe_load(ALERTS.read_text()), "the PrometheusRule has the project's alert rules")
    for name in ("first", "second"):
        release.kubectl("create", "job", f"{release.prefix}-{name}", f"--from=cronjob/{release.prefix}-backup")
        release.kubectl("wait", "--for=condition=complete", "--timeout=120s", f"job/{release.prefix}-{name}")
    kept = list(release.kubelet.pod(f"{release.prefix}-second").volumes["backups"].iterdir())
    said = release.log("second")
    findings.check("50 keys" in said and len(kept) == 1, f"the CronJob backs up and prunes: {said.splitlines()[-2:]}")


def scrape(release: Release, endpoint: dict, headers: dict[str, str]) -> int:
    connection = http.client.HTTPConnection(release.ready_pods()[0].sandbox.address, STATS_PORT, timeout=30)
    with contextlib.closing(connection):
        connection.connect()
        context = release.authority.client_context()
        connection.sock = context.wrap_socket(connection.sock, server_hostname=endpoint["tlsConfig"]["serverName"])
        connection.request("GET", "/metrics", headers=headers)
        return connection.getresponse().status


def sentinel(release: Release, findings: Findings) -> None:
    """A Sentinel client finds the master by a pod's name, and is told of the next master when that pod is deleted."""
    pods = {release.host_of(pod): pod for pod in release.ready_pods()}

    def named_by(pod: PodRunner) -> str:
        with release.connect(pod, at_sentinel=True) as client:
            return b":".join(client.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", SERVICE) or ()).decode()

    wait_for(lambda: len(set(map(named_by, pods.values()))) == 1, 60, "one master")
    address = named_by(release.ready_pods()[0])
    findings.check(address in {f"{host}:{CLIENT_PORT}" for host in pods}, f"all Sentinels name {address}")
    master = pods.pop(address.partition(":")[0])
    with release.connect(next(iter(pods.values())), at_sentinel=True) as listener:
        listener.call("SUBSCRIBE", "+switch-master")
        release.kubectl("delete", f"pod/{master.name}", "--wait=false")
        message = listener.reply()[2].decode()
    with release.connect(pods[message.split()[3]]) as client:
        replies = client.call("ROLE")[0], client.call("INCRBY", "counter:0", 0)
    findings.check(replies[0] == b"master" and isinstance(replies[1], int), f"+switch-master {message}: {replies}")
    wait_for(lambda: len(set(release.ready_pods()) - {master}) == len(pods) + 1, 120, "the pod's successor")


def mistakes(release: Release, findings: Findings) -> None:
    """Wrong values must leave the cluster serving."""
    before = release.ready_pods()
    is_done, said = release.apply(settings={"hash": "md5"})
    findings.check(not is_done and "cannot change" in said, "a change of the hash is refused")
    is_done, _ = release.apply(settings={"io_worker": 2})
    is_untouched = not is_done and release.ready_pods() == before
    findings.check(is_untouched, f"a misspelt setting restarts no pod: {release.log('prepare').strip()}")
    is_done, _ = release.apply(settings={"aclfile": "/nowhere"}, timeout_s=30)
    racks = {pod.labels["dynomite-mp/rack"] for pod in release.ready_pods()}
    findings.check(not is_done and racks == {"rack2", "rack3"}, f"a failed start leaves {sorted(racks)} serving")
    history = json.loads(release.plane.command("helm", "history", f"-n={NAMESPACE}", release.name, "-o=json").stdout)
    last_good = max(row["revision"] for row in history if row["status"] == "deployed")
    must(release.helm("rollback", release.name, str(last_good)))
    restarted = {pod.labels["dynomite-mp/rack"] for pod in set(release.ready_pods()) - set(before)}
    findings.check(restarted == {"rack1"}, f"helm rollback restarts only {sorted(restarted)}")


def scaling(release: Release, findings: Findings) -> None:
    """The last step brings back a node of the first layout and a later one, whose volumes were kept."""
    racks = release.values["racks"]
    for wanted, nodes in ((racks, 2), ([*racks[1:], {"name": "rack4"}], 1), (racks, 2)):
        must(release.apply(racks=wanted, nodesPerRack=nodes))
        pods = release.ready_pods()
        with release.connect(pods[-1]) as client:
            keys = client.call("DBSIZE")
        line = f"{[rack['name'] for rack in wanted]} x {nodes}: {len(pods)} pods are ready, DBSIZE is {keys}"
        findings.check((len(pods), keys) == (3 * nodes, COUNTERS), line)


def lost_volume(release: Release, findings: Findings) -> None:
    """A pod whose claim is deleted returns empty, and copies its keys from the other racks."""
    pod = release.ready_pods()[-1]
    release.kubectl("delete", f"pvc/data-{pod.name}", f"pod/{pod.name}")
    must(release.apply())
    successor = release.kubelet.pod(pod.name)
    is_new = successor.is_ready and successor.volumes["data"] != pod.volumes["data"]
    findings.check(is_new, f"{pod.name} is settled again with a new volume")


def datacenter(release: Release, findings: Findings) -> None:
    """A second release joins the cluster."""
    other = Release("us", release.plane, release.kubelet)
    must(
        other.apply(
            datacenter="dc2", racks=[{"name": "rack1"}], join=[f"{release.ready_pods()[0].name}.{release.domain}"],
            auth={"existingSecret": release.prefix}, settings={"cluster_name": f"{release.name}.{NAMESPACE}"},
            tls=tls_values(other, release.authority) if release.authority else {},
        )
    )  # fmt: skip
    with release.connect(release.ready_pods()[0]) as here, other.connect(other.ready_pods()[0]) as there:
        keys = there.call("DBSIZE")
        there.call("SET", "greeting", "hello")
        wait_for(lambda: here.call("GET", "greeting") == b"hello", 60, "the write of the other datacenter")
    findings.check(keys == COUNTERS, f"a second datacenter has {keys} keys, and its writes reach the first")


STEPS = {step.__name__: step for step in (secure, sentinel, mistakes, scaling, lost_volume, datacenter)}
