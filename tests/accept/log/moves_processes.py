"""Runs all of tests/e2e/topology, including the slow tests that `make test` leaves out. ARGS go to pytest."""

import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

TOPIC = "moves"
TITLE = "each change of the topology works or is refused, on real processes and datastores"


def main(argv: Sequence[str]) -> int:
    words = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "tests/e2e/topology", *argv]
    return subprocess.run(words, cwd=Path(__file__).parents[3], check=False).returncode
