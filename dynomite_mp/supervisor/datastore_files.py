"""Prepares the files of the managed datastore for each of its starts, and for a start after it has refused them."""

import contextlib
import logging
import os
from dataclasses import replace
from pathlib import Path

from dynomite_mp.datastore import append_only, managed
from dynomite_mp.errors import DynomiteError
from dynomite_mp.membership.view import configured_topology
from dynomite_mp.replication.moves.cluster_map import ClusterMap
from dynomite_mp.supervisor.boot import Boot
from dynomite_mp.workers.cluster_view import read_stored

LAST_WORDS_BYTES = 1000

logger = logging.getLogger(__name__)


def prepare(parts: Boot) -> None:
    """Run in the datastore's process before it executes the server, because this may read gigabytes.

    Raise DynomiteError or OSError.
    """
    store = parts.store
    assert store is not None
    if store.disk_options is not None:
        managed.write_disk_options(replace(store.disk_options, has_replicas=has_replicas(parts)))
    elif store.has_append_only_file:
        append_only.check(Path(store.directory), has_replicas=has_replicas(parts))


def give_up_if_refused(parts: Boot, last_words: str) -> bool:
    """Move the append-only files away if the server cannot load them, and other nodes have the keys.

    Only the server can tell that a command's name is damaged. Return whether another start is worth trying.
    """
    store = parts.store
    if store is None or not store.has_append_only_file or append_only.REFUSAL not in last_words:
        return False
    try:
        if not has_replicas(parts):
            return False
        append_only.move_away(Path(store.directory), f"the datastore cannot load its files: {last_words}")
    except (DynomiteError, OSError) as problem:
        logger.error("the datastore's files cannot be moved away: %s", problem)
        return False
    return True


def last_words(parts: Boot) -> str:
    """Return the end of the datastore's log, which says why it could not start."""
    if parts.store is None:
        return ""
    path = Path(parts.store.log_path)
    with contextlib.suppress(OSError):
        with open(path, "rb") as file:
            file.seek(-min(LAST_WORDS_BYTES, path.stat().st_size), os.SEEK_END)
            lines = file.read().decode(errors="replace").strip().splitlines()
        return f"{' | '.join(lines[-3:])} (see {path})"
    return ""


def has_replicas(parts: Boot) -> bool:
    """Return whether another rack holds this node's keys. The stored nodes overrule the seeds."""
    stored = read_stored(parts.paths.data_dir)
    configured = ClusterMap.of_topology(configured_topology(parts.config)).nodes
    return len({(node.dc, node.rack) for node in (stored.map.nodes if stored.map else stored.pinned + configured)}) > 1
