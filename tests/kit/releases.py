"""Earlier releases, built from this repository's history.

    program("6ef748fb")                       the path of that release's `dynomite-mp`; the first call builds it
    install(node, "6ef748fb")                 the node's next start runs that release
    install_current(node)                     the node's next start runs this tree
    python -m tests.kit.releases              builds all of RELEASES, and prints their programs

A build takes over a minute, so it is kept outside the tree, in DYNOMITE_MP_RELEASES or in the user's cache directory.
It runs with this tree's Python and dependencies. Measure its speed only with `is_optimised`, a slower second build.
"""

import contextlib
import fcntl
import functools
import hashlib
import json
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from tests.kit.admin_port import get
from tests.kit.cluster import Cluster, Layout, is_in_sync, keep_logs
from tests.kit.nodes import PRODUCT, REPO, AddressBlock, Node, Nodes, wait_for

LAST_WITH_FANOUT = "9a0b631"
LAST = "6ef748fb"
RELEASES = {LAST_WITH_FANOUT: "0.2.0", LAST: "0.3.0"}
LEADS_TEXT = "leads its share"  # in the log of a node of LAST_WITH_FANOUT
LAUNCHER = """#!/bin/sh
PYTHONPATH={tree} PYTHONSAFEPATH=1 exec {python} -m dynomite_mp "$@"
"""


def cache() -> Path:
    default = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "dynomite-mp" / "releases"
    return Path(os.environ.get("DYNOMITE_MP_RELEASES") or default)


@functools.cache
def program(commit: str, is_optimised: bool = False) -> str:
    """Return the path of the commit's `dynomite-mp`. Of several callers, one builds it and the others wait."""
    found = subprocess.run(["git", "rev-parse", "--verify", f"{commit}^{{commit}}"], cwd=REPO, capture_output=True)
    if found.returncode:
        raise RuntimeError(f"{REPO} has no commit {commit}. In a shallow clone, run `git fetch --unshallow`.")
    name = found.stdout.decode().strip()
    tree = cache() / f"{name}-{sys.implementation.cache_tag}{'-optimised' * is_optimised}"
    launcher = tree / "bin" / hashlib.sha256(sys.executable.encode()).hexdigest()[:12] / "dynomite-mp"
    cache().mkdir(parents=True, exist_ok=True)
    with open(f"{tree}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (tree / "built").exists():
            _build(name, tree, is_optimised)
        if not launcher.exists():
            launcher.parent.mkdir(parents=True, exist_ok=True)
            launcher.write_text(LAUNCHER.format(tree=shlex.quote(str(tree)), python=shlex.quote(sys.executable)))
            launcher.chmod(0o755)
    return str(launcher)


def _build(commit: str, tree: Path, is_optimised: bool) -> None:
    shutil.rmtree(tree, ignore_errors=True)
    tree.mkdir()
    archive = subprocess.run(["git", "archive", commit], cwd=REPO, stdout=subprocess.PIPE, check=True).stdout
    subprocess.run(["tar", "-x"], cwd=tree, input=archive, check=True)
    setup = tree / "setup.py"
    if not is_optimised:
        setup.write_text(setup.read_text().replace('"-O2"', '"-O0"').replace('"O1"', '"O0"'))
    for words in (("setup.py", "--quiet", "build_ext", "--inplace"), ("-m", "compileall", "-q", "dynomite_mp")):
        subprocess.run([sys.executable, *words], cwd=tree, env={**os.environ, "PYTHONPATH": ""}, check=True)
    shutil.rmtree(tree / "build")
    (tree / "built").touch()


def is_ready(node: Node) -> bool:
    """Tell whether a node of any release serves reads."""
    try:
        return get(node, "/health/ready")[0] == 200 and "NORMAL" in get(node, "/state/get_state")[1]
    except OSError:
        return False


def install(node: Node, commit: str, is_optimised: bool = False) -> None:
    """Its shared memory has another layout, so the node is asked through its admin port and its own `status`."""
    path = program(commit, is_optimised)
    if commit == LAST_WITH_FANOUT:
        node.conf.pop("debug_dc_delay_ms", None)
    node.program = ("-c", f"import os, sys; os.execv({path!r}, [{path!r}, *sys.argv[1:]])")
    node.states = lambda: {"running"} if is_ready(node) else set()
    status = [path, "status", "--json", "--conf", str(node.conf_path)]
    node.status = lambda: json.loads(subprocess.run(status, capture_output=True, check=False).stdout)


def install_current(node: Node) -> None:
    node.program = PRODUCT
    for name in ("states", "status"):
        vars(node).pop(name, None)


@contextlib.contextmanager
def earlier_cluster(
    commit: str,
    layout: Layout,
    *,
    prepare: Callable[[list[Node]], None] | None = None,
    is_optimised: bool = False,
    **conf: Any,
) -> Iterator[Cluster]:
    """Start a cluster of an earlier release, as running_cluster does for this tree, and wait for its leaders."""
    sizes = {name: {rack: len(kinds) for rack, kinds in racks.items()} for name, racks in layout.items()}
    has_leaders = (lambda node: LEADS_TEXT in node.log()) if commit == LAST_WITH_FANOUT else is_in_sync
    with tempfile.TemporaryDirectory(prefix="dmp-accept-") as directory, AddressBlock.acquire() as block:
        nodes = Nodes(block, Path(directory))
        try:
            made = nodes.cluster(sizes, **conf)
            if prepare is not None:
                prepare(made)
            for node in made:
                install(node, commit, is_optimised)
                node.start(wait=False)
            for node in made:
                node.wait_ready(120)
            for node in made:
                wait_for(functools.partial(has_leaders, node), 60, f"the leaders of {commit}", poll_s=0.2)
            yield Cluster(made)
        except AssertionError as error:
            for node in nodes.made:
                error.add_note(node.tail(12))
            raise
        finally:
            nodes.destroy()
            keep_logs(nodes)


if __name__ == "__main__":
    for commit in sys.argv[1:] or RELEASES:
        print(program(commit))
