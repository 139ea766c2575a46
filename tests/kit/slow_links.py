"""Limits what each node can send to the others, as its network card would. It needs root and `tc`.

    with slow_links() as links:                            this thread and its new children are in a network namespace
        with running_cluster(layout, prepare=links.limit) as cluster: ...
        links.sent_bytes()

Clients connect from 127.0.0.1, so their traffic is not limited.
"""

import contextlib
import os
import re
import shutil
import subprocess
from collections.abc import Iterator, Sequence

from tests.kit.lossy_network import own_namespace
from tests.kit.nodes import Node


def is_usable() -> bool:
    if os.geteuid() or not (shutil.which("tc") and shutil.which("unshare")):
        return False
    command = ["unshare", "--net", "tc", "qdisc", "add", "dev", "lo", "root", "htb"]
    return not subprocess.run(command, capture_output=True, check=False).returncode


class Links:
    def __init__(self, megabits_per_s: int) -> None:
        self._rate = f"{megabits_per_s}mbit"

    def limit(self, nodes: Sequence[Node]) -> None:
        for node in nodes:  # a node that is forked from the preloaded process would be outside the namespace
            node.environ["PYTHONUNBUFFERED"] = "1"
        lines = ["qdisc add dev lo root handle 1: htb"]
        for number, node in enumerate(nodes, 1):
            lines.append(f"class add dev lo parent 1: classid 1:{number} htb rate {self._rate} burst 64k quantum 60000")
            matches = (f"match ip src {node.host} match ip dst {other.host}" for other in nodes if other is not node)
            lines += [f"filter add dev lo parent 1: protocol ip u32 {one} flowid 1:{number}" for one in matches]
        subprocess.run(["tc", "-batch", "-"], input="\n".join([*lines, ""]).encode(), check=True)

    def sent_bytes(self) -> int:
        """Of all nodes to each other."""
        shown = subprocess.run(["tc", "-s", "class", "show", "dev", "lo"], capture_output=True, check=True).stdout
        return sum(map(int, re.findall(rb"Sent (\d+) bytes", shown)))


@contextlib.contextmanager
def slow_links(megabits_per_s: int = 100) -> Iterator[Links]:
    with own_namespace():
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
        yield Links(megabits_per_s)
