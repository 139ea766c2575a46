"""Injects every fault of the test kit, and asks `health` at another node what is wrong.

    make accept TOPIC=monitoring_health ARGS="--faults pause-datastore partition"

A fault is named when a finding has the expected check and words, and names the victim. The command line is run once for
each fault; the times are measured at /health/cluster, which it prints.
"""

import argparse
import random
import time
from collections.abc import Sequence
from typing import Any

from dynomite_mp.enums import ExitCode
from tests.kit.admin_port import document
from tests.kit.faults import FAULTS, RECOVERY_FAULTS, Stage, running_stage
from tests.kit.nodes import Node, wait_for
from tests.kit.one_node import Findings

TOPIC = "monitoring"
TITLE = "`health` names each fault within 10 s, and is green again after recovery"
SHORT = "--faults kill-node partition full"
LAYOUT = {"dc1": {"r1": "o", "r2": "oo", "r3": "o"}, "dc2": {"r1": "o"}}
NAMED_S = 10.0
POLL_S = 0.25
DOWN, CRASHED = {"node_down": "down"}, {"process": "crashed"}
UNREACHABLE = {"node_unreachable": "unreachable"}
PARTITION = {"partition": "network partition", "node_unreachable": "network partition"}
EXPECTED: dict[str, dict[str, str]] = {
    "kill-node": DOWN,
    "term-node": DOWN,
    "kill-supervisor": DOWN,
    "upgrade": DOWN,
    "kill-worker": CRASHED,
    "kill-io": {"process": "io[0] crashed"},
    "kill-replication": {"process": "replication crashed"},
    "kill-datastore": {"process": "datastore crashed"},
    "pause-node": UNREACHABLE,
    "pause-io": UNREACHABLE,
    "pause-process": {"no_report": "replication process does not answer"},
    "pause-datastore": {"datastore": "does not answer"},
    **{name: PARTITION for name in FAULTS if name.startswith("partition")},
    "clock-jump": {"clock": "its clock is 2."},
    "fill-disks": {"disk": "full"},
    "full": {"memory": "is full"},
    "read-only": {"datastore": "read-only"},
}
"""For each fault: the checks that may name it, with words of their text."""
OPTIONS: dict[str, dict[str, Any]] = {"pause-process": {"names": ["replication"]}}  # the others have rows of their own


def is_healthy(node: Node) -> bool:
    return bool(document(node, "/health/cluster")["verdict"] == "healthy")


def naming(asked: Node, fault: str, culprit: Node) -> str:
    for finding in document(asked, "/health/cluster")["findings"]:
        words = EXPECTED[fault].get(finding["check"])
        is_serious = finding["severity"] != "note"
        if words and words in finding["text"] and is_serious and culprit.conf["dyn_listen"] in finding["nodes"]:
            return str(finding["text"])
    return ""


def try_fault(stage: Stage, fault: str, findings: Findings) -> None:
    victim, asked = stage.cluster.racks["dc1", "r2"][0], stage.cluster.nodes[0]
    asked = stage.cluster.nodes[-1] if fault == "partition-datacenter" else asked
    culprit = asked if fault == "fill-disks" else victim  # the disks of all other nodes are filled
    strike = FAULTS[fault](stage, victim, random.Random(1), **OPTIONS.get(fault, {}))
    struck_s = time.monotonic()
    try:
        text = wait_for(lambda: naming(asked, fault, culprit), 3 * NAMED_S, f"{fault} to be named", POLL_S)
        named_s = time.monotonic() - struck_s
        code = asked.command("health", asked.host).returncode
    except AssertionError:
        text, named_s, code = str(document(asked, "/health/cluster")["findings"]), float("inf"), 0
    finally:
        strike.heal()
    mended_s = time.monotonic()
    wait_for(lambda: is_healthy(asked), 90, f"a healthy cluster after {fault}", POLL_S)
    findings.check(
        named_s <= NAMED_S and code in (ExitCode.DEGRADED, ExitCode.CRITICAL),
        f"{fault}: named after {named_s:.1f} s, exit code {code}, healthy {time.monotonic() - mended_s:.1f} s after its"
        f" end\n         {text}",
    )


def main(argv: Sequence[str]) -> int:
    faults = [name for name in FAULTS if name != "none" and name not in RECOVERY_FAULTS]
    parser = argparse.ArgumentParser(prog=TOPIC, description=TITLE)
    parser.add_argument("--faults", nargs="+", choices=faults, default=faults)
    findings = Findings()
    with running_stage(LAYOUT, hint_disks=True, replication="log", datastore_persistence="aof_everysec") as stage:
        first = stage.cluster.nodes[0]
        wait_for(lambda: is_healthy(first), 60, "a healthy cluster", POLL_S)
        first.call("MSET", *(word for number in range(100) for word in (f"key:{number}", "value")))
        for fault in parser.parse_args(list(argv)).faults:
            if stage.allows(fault):
                try_fault(stage, fault, findings)
            else:
                print(f"left out: {fault} needs root")
    return findings.code
