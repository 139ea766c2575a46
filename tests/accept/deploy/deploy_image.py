"""Runs the image of `make image`: alone with its default command, and as the three services of compose.yaml."""

import json
import signal
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from tests.accept.deploy.containers import IMAGE, Container, Engine, Mount, Sandbox, obstacle, output, running_engine
from tests.accept.deploy.control_plane import program
from tests.kit.nodes import PEER_PORT, REPO, Resp, wait_for
from tests.kit.one_node import SKIPPED, Findings

TOPIC = "deploy"
TITLE = "the image serves as a non-root process 1 on a read-only root, and compose.yaml forms a cluster"
SHORT = ""
DATA = "/var/lib/dynomite-mp"


def main(_argv: Sequence[str]) -> int:
    compose = program("docker-compose")
    if reason := obstacle(IMAGE) or ("" if compose else "docker-compose and micromamba are missing"):
        print(reason)
        return SKIPPED
    findings = Findings()
    services = json.loads(output(compose, "--file", REPO / "compose.yaml", "config", "--format=json"))["services"]
    with running_engine(IMAGE) as engine:
        print(f"     the image has {int(output('du', '-sb', engine.root).split()[0]) / 1e6:.0f} MB")
        single_node(engine, findings)
        three_racks(engine, services, findings)
    return findings.code


def call(sandbox: Sandbox, *words: str) -> object:
    with Resp(sandbox.address, timeout_s=30) as client:
        return client.call(*words)


def start(engine: Engine, name: str, sandbox: Sandbox, environ: dict[str, str]) -> Container:
    """Start the image's default command. As with Docker, a new volume has the owner of the image's directory."""
    in_image = (engine.root / DATA.lstrip("/")).stat()
    data = engine.volume(name, group=in_image.st_gid, mode=in_image.st_mode & 0o777)
    output("chown", str(in_image.st_uid), data)
    mounts = [Mount(data, DATA), Mount(engine.volume(f"tmp-{sandbox.address}"), "/tmp")]
    return engine.run(name, sandbox, [*engine.config["Entrypoint"], *engine.config["Cmd"]], environ, mounts)


def single_node(engine: Engine, findings: Findings) -> None:
    sandbox = engine.sandbox()
    container = start(engine, "single", sandbox, {})
    wait_for(lambda: call(sandbox, "SET", "greeting", "hello") == b"OK", 120, "a write", poll_s=0.2)
    processes = container.processes()
    users = {uid for process in processes for uid in process.uids()}
    findings.check(users == {10001} and len(processes) >= 6, f"{len(processes)} processes serve as the users {users}")
    status = dict(line.split(":", 1) for line in Path(f"/proc/{processes[0].pid}/status").read_text().splitlines())
    is_confined = status["NSpid"].split()[-1] == "1" and int(status["CapEff"], 16) == 0
    findings.check(is_confined, "the supervisor is process 1 and has no capabilities")
    try:
        Resp(sandbox.address, PEER_PORT).close()
        findings.check(False, "the peer port is open to other hosts")
    except ConnectionRefusedError:
        findings.check(True, "the peer port is closed to other hosts")
    findings.check((code := container.stop(60)) == 0, f"TERM ends it with exit code {code}")
    sandbox = engine.sandbox()
    container = start(engine, "single", sandbox, {})
    wait_for(lambda: call(sandbox, "GET", "greeting") == b"hello", 120, "the value", poll_s=0.2)
    findings.check(container.stop(60) == 0, "a new container has the data of the volume")


def three_racks(engine: Engine, services: dict[str, dict], findings: Findings) -> None:
    sandboxes: dict[str, Sandbox] = {}

    def start_service(name: str) -> Container:
        sandboxes[name] = engine.sandbox()
        engine.set_name(name, sandboxes[name].address)
        return start(engine, name, sandboxes[name], services[name]["environment"])

    def is_healthy(name: str) -> bool:
        check = engine.run("health-check", sandboxes[name], services[name]["healthcheck"]["test"][1:], {}, [])
        return check.process.wait(60) == 0

    findings.check({service["image"] for service in services.values()} == {IMAGE}, f"compose.yaml uses {IMAGE}")
    first, second, third = services
    containers = {first: start_service(first)}
    wait_for(lambda: call(sandboxes[first], "PING") == b"PONG", 120, "the first node", poll_s=0.2)
    findings.check(not is_healthy(first), "the health check fails while a node has no quorum")
    containers |= {name: start_service(name) for name in (second, third)}
    for name in services:
        wait_for(partial(is_healthy, name), 120, f"the health check of {name}", poll_s=1)
    call(sandboxes[first], "SET", "greeting", "hello")
    findings.check(call(sandboxes[third], "GET", "greeting") == b"hello", "three services replicate a write")
    containers[first].signal(signal.SIGKILL)
    containers[first].process.wait(30)
    wait_for(lambda: call(sandboxes[second], "SET", "greeting", "again") == b"OK", 60, "a write without one rack")
    start_service(first)
    wait_for(lambda: call(sandboxes[first], "GET", "greeting") == b"again", 120, "the restarted node", poll_s=0.2)
    findings.check(True, "a killed service returns at a new address")
