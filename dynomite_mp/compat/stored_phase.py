"""The file `replication` in data_dir. It keeps the node's phase (compat.switch) across restarts, as one word."""

import json
import logging
from pathlib import Path
from typing import Final

from dynomite_mp import checked_files
from dynomite_mp.atomic_file import write_atomically
from dynomite_mp.compat.switch import Phase
from dynomite_mp.errors import ConfigError

log = logging.getLogger("dynomite_mp.supervisor")

FILE: Final = "replication"
ADDRESSES: Final = Path("hints", "addresses")  # of the cluster's nodes; only fan-out writes it, in every release


def prepare(data_dir: Path, *, is_pinned: bool) -> None:
    """Work out the phase for a start, and store it. The caller must hold the data directory's lock.

    An earlier release may have used the directory since the phase was stored. A pinned node that has run the log keeps
    its phase, until its first io worker has found no peer that still runs the log.
    """
    if is_pinned and any(path.stat().st_size for path in (data_dir / "log").glob("*/outbox-*")):
        raise ConfigError(
            f"{data_dir / 'log'} has acknowledged writes that no leader has confirmed",
            "start all nodes with `replication: log`, stop the clients, and switch when log_outbox_writes is 0",
        )
    known = _known_nodes(data_dir)
    try:
        phase = read(data_dir)
    except ConfigError as damage:
        kept = checked_files.move_away(data_dir / FILE, data_dir)
        log.error("%s, and is kept in %s; this node takes the replication mode of its peers", damage.detail, kept)
    if not (data_dir / FILE).exists():  # under fan-out, a start would delete the log
        has_hints_only = (data_dir / "hints").exists() and not (data_dir / "log").exists()
        phase = Phase.FANOUT if not known and has_hints_only else Phase.UNDECIDED
    fans_out = (is_pinned and phase < Phase.SWITCHED) or (known > 1 and phase is not Phase.DRAINED)
    write(data_dir, Phase.FANOUT if fans_out else phase)


def read(data_dir: Path) -> Phase:
    path = data_dir / FILE
    word = _word_in(path).strip().upper() if path.exists() else Phase.UNDECIDED.name
    if word not in Phase.__members__:
        raise ConfigError(f"{path} is damaged", "restart the node")
    return Phase[word]


def write(data_dir: Path, phase: Phase) -> None:
    """Store a phase durably. READY and PAUSED end with the process, so they are stored as FANOUT."""
    path = data_dir / FILE
    word = (Phase.FANOUT if phase in (Phase.READY, Phase.PAUSED) else phase).name.lower() + "\n"
    if path.exists() and _word_in(path) == word:
        return
    if phase >= Phase.SWITCHED:
        (data_dir / ADDRESSES).unlink(missing_ok=True)
    write_atomically(path, word)


def _word_in(path: Path) -> str:
    return checked_files.content_of(path).decode(errors="replace")


def _known_nodes(data_dir: Path) -> int:
    try:
        return len(json.loads(checked_files.content_of(data_dir / ADDRESSES)))
    except (FileNotFoundError, ValueError, TypeError):
        return 0
