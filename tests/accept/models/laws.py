"""The tests of tests/property, with ten times their examples. The short form runs only one file."""

import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from tests.kit.one_node import options
from tests.property.effort import TIMES

TOPIC = "laws"
TITLE = "parsers, formats and tables keep their laws"


def main(argv: Sequence[str]) -> int:
    words = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider"]
    words += ["tests/property/test_clock.py"] if options(argv, TITLE).short else ["-n", "2", "tests/property"]
    return subprocess.run(words, cwd=Path(__file__).parents[3], env={**os.environ, TIMES: "10"}, check=False).returncode
