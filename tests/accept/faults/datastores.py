"""Racks with datastores of different versions, while these are filled, made read-only, killed and upgraded.

    r1 Redis 6.2  r2 Redis 7.4  r3 Valkey 9    the load of chaos    nothing wrong, lost or doubled

The versions come from conda-forge, by micromamba, into .venv/datastores. An upgrade goes to the next newer server of
the same kind, which Valkey lacks.
"""

from __future__ import annotations

import argparse
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path

from tests.accept.faults import chaos
from tests.kit.one_node import SKIPPED

TOPIC = "datastores"
TITLE = "datastores of different versions that are full, read-only, killed and upgraded"
SHORT = "--minutes 0.1 --rate 600"
FOLDER = Path(__file__).parents[3] / ".venv" / "datastores"
VERSIONS = ("redis-server=6.2.6", "redis-server=7.0.12", "redis-server=7.4.7", "redis-server=8.8.0")
OTHER_KIND = "valkey-server=9.1.0"


def installed(package: str) -> Path:
    """The folder with the program of a conda package, which is fetched if it is not there."""
    folder = FOLDER / package.replace("=", "-")
    if not (folder / "bin").is_dir():
        command = ["micromamba", "create", "-y", "-q", "-p", str(folder), "-c", "conda-forge", package]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
    return folder / "bin"


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="datastores", description=TITLE)
    parser.add_argument("--short", action="store_true", help="one minute")
    parser.add_argument("--minutes", type=float, default=10.0)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--rate", default="2000", help="requests a second, or `full`")
    parser.add_argument("--kinds", default="kill-datastore,full,read-only,upgrade", help="which faults, by comma")
    parser.add_argument("--keep-logs", default="/tmp", metavar="DIR")
    options = parser.parse_args(argv)
    if shutil.which("micromamba") is None:
        print("micromamba is missing, which brings the datastores")
        return SKIPPED
    oldest, *newer = map(installed, VERSIONS)
    racks = (oldest, *newer), newer, (installed(OTHER_KIND),)
    print(*(folders[0].parent.name for folders in racks), sep=", ")
    return chaos.main([
        "--layout", "1x3", "--kinds", options.kinds, "--seed", str(options.seed), "--rate", options.rate,
        "--stores", ",".join(":".join(map(str, folders)) for folders in racks),
        "--minutes", str(1.0 if options.short else options.minutes), "--keep-logs", options.keep_logs,
    ])  # fmt: skip
