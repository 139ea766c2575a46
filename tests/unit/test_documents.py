"""What the documents, the package and the metrics say of themselves is there."""

import re
import tomllib
from pathlib import Path

from dynomite_mp.figures.metrics import SCALES
from dynomite_mp.ipc import counter_table
from dynomite_mp.proto.redis.command_page import page

ROOT = Path(__file__).parents[2]
PAGES = [ROOT / "README.md", *ROOT.glob("docs/*.md"), *ROOT.glob("docs/internals/*.md")]


def test_links_and_files_that_are_named_exist():
    missing = []
    for path in PAGES:
        for name in re.findall(r"(?:\]\((?!http)|`(?=\w+/))([\w./-]+\.(?:md|yml|pyx?|pxd))\b", path.read_text()):
            if not any((folder / name).exists() for folder in (path.parent, ROOT, ROOT / "dynomite_mp")):
                missing.append(f"{path.name}: {name}")
    assert not missing


def test_the_table_of_commands_is_that_of_the_code():
    how = "python -c 'from dynomite_mp.proto.redis.command_page import page; print(page(), end=\"\")'"
    assert (ROOT / "docs/command-table.md").read_text() == page(), how


def test_a_plain_installation_can_encrypt():
    needed = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    assert any(name.startswith("cryptography") for name in needed)


def test_no_metric_in_seconds_is_explained_in_another_unit():
    lines = [line for line in counter_table.describe().splitlines() if set(line.split()[:1]) & SCALES.keys()]
    assert len(lines) == len(SCALES)
    assert not [line for line in lines if re.search(r"\b(ms|ns|nanoseconds|milliseconds)\b", line)]
