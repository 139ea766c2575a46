"""Runs all of tests/e2e/log, including the slow tests that `make test` leaves out. ARGS go to pytest."""

import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

TOPIC = "log"
TITLE = "the replication log keeps its promises on real processes and datastores"


def main(argv: Sequence[str]) -> int:
    words = [sys.executable, "-m", "pytest", "-q", "-n", "2", "-p", "no:cacheprovider", "tests/e2e/log", *argv]
    return subprocess.run(words, cwd=Path(__file__).parents[3], check=False).returncode
