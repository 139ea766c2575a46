"""The outcome of a node's last reload. The supervisor writes it, and `dynomite-mp reload` prints it."""

import json
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

FILE: Final = "reload.json"


class ReloadResult(NamedTuple):
    begun_ns: int
    """When the supervisor began to read the file, by the machine's monotonic clock."""
    failed: bool = False
    lines: Sequence[str] = ()


def write(runtime_dir: Path, result: ReloadResult) -> None:
    fresh = runtime_dir / f"{FILE}.new"
    fresh.write_text(json.dumps(result))
    fresh.replace(runtime_dir / FILE)


def read(runtime_dir: Path) -> ReloadResult | None:
    try:
        return ReloadResult(*json.loads((runtime_dir / FILE).read_bytes()))
    except (OSError, ValueError, TypeError):
        return None
