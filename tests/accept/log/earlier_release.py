"""Clusters of an earlier release, which is installed elsewhere. Not a script."""

from __future__ import annotations

import argparse
import contextlib
import functools
import json
import os
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from tests.kit.cluster import Cluster, Layout, keep_logs
from tests.kit.nodes import AddressBlock, Node, Nodes, wait_for
from tests.kit.scenarios.rolling_upgrade import is_ready

LEADS_TEXT = "leads its share"  # the log line of an earlier release


def add_earlier_option(parser: argparse.ArgumentParser) -> None:
    default = os.environ.get("DYNOMITE_MP_EARLIER")
    parser.add_argument("--earlier", default=default, metavar="PROGRAM", help="dynomite-mp of an earlier release")


def install_earlier(node: Node, program: str) -> None:
    node.conf.pop("debug_dc_delay_ms", None)
    node.program = ("-c", f"import os, sys; os.execv({program!r}, [{program!r}, *sys.argv[1:]])")
    node.environ = {"PYTHONPATH": ""}


class EarlierNode(Node):
    """Its shared memory has another layout, so it is asked through its admin port and its own `status` command."""

    def __init__(self, host: str, directory: Path, *, earlier: str, **conf: Any) -> None:
        super().__init__(host, directory, **conf)
        self._earlier = earlier

    def states(self) -> set[str]:
        return {"running"} if is_ready(self) else set()

    def status(self) -> dict[str, Any]:
        command = [self._earlier, "status", "--json", "--conf", str(self.conf_path)]
        return json.loads(subprocess.run(command, capture_output=True, check=False).stdout)


@contextlib.contextmanager
def earlier_cluster(
    program: str, layout: Layout, *, prepare: Callable[[list[Node]], None] | None = None, **conf: Any
) -> Iterator[Cluster]:
    """Like running_cluster."""
    factory = functools.partial(EarlierNode, earlier=program)
    classes = {name: {rack: [factory] * len(kinds) for rack, kinds in racks.items()} for name, racks in layout.items()}
    with tempfile.TemporaryDirectory(prefix="dmp-accept-") as directory, AddressBlock.acquire() as block:
        nodes = Nodes(block, Path(directory))
        try:
            made = nodes.cluster(classes, **conf)
            if prepare is not None:
                prepare(made)
            for node in made:
                install_earlier(node, program)
                node.start(wait=False)
            for node in made:
                node.wait_ready(120)
            wait_for(lambda: all(LEADS_TEXT in node.log() for node in made), 60, "the leaders of the earlier release")
            yield Cluster(made)
        finally:
            nodes.destroy()
            keep_logs(nodes)
