"""The tests of tests/property, with ten times their examples."""

import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from tests.property.effort import TIMES

TOPIC = "laws"
TITLE = "parsers, formats and tables keep their laws"
SHORT = ""


def main(_argv: Sequence[str]) -> int:
    words = [sys.executable, "-m", "pytest", "-q", "-n", "2", "-p", "no:cacheprovider", "tests/property"]
    return subprocess.run(words, cwd=Path(__file__).parents[3], env={**os.environ, TIMES: "10"}, check=False).returncode
