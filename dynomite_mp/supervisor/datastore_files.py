"""Prepares the files of the managed datastore for each of its starts, and for a start after it has refused them."""

import contextlib
import logging
import os
import signal
from dataclasses import replace
from pathlib import Path

from dynomite_mp import checked_files
from dynomite_mp.datastore import append_only, managed
from dynomite_mp.datastore.engines import DAMAGED_EXIT_CODE, DiskOptions
from dynomite_mp.errors import DynomiteError
from dynomite_mp.membership.view import configured_topology
from dynomite_mp.replication.moves.cluster_map import ClusterMap
from dynomite_mp.supervisor.boot import Boot
from dynomite_mp.supervisor.restart_policy import Exit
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


def give_up_if_damaged(parts: Boot, how: Exit, *, was_starting: bool) -> bool:
    """Move the datastore's files away if it has ended because they are damaged, and other nodes have the keys.

    Only the server can tell that a command's name is damaged, and a disk store may find damage at any read. Return
    whether another start is worth trying.
    """
    store, said = parts.store, last_words(parts)
    assert store is not None
    try:
        if store.disk_options is not None:
            return _is_damage(how, said) and _give_up_engine(parts, store.disk_options, how, said)
        if not (was_starting and store.has_append_only_file and append_only.REFUSAL in said and has_replicas(parts)):
            return False
        append_only.move_away(Path(store.directory), f"the datastore cannot load its files: {said}")
    except (DynomiteError, OSError) as problem:
        logger.error("the datastore's files cannot be moved away: %s", problem)
        return False
    return True


def _is_damage(how: Exit, said: str) -> bool:
    """LMDB trusts its pages. A damaged one makes it read behind the end of its mapped file, or fail an assertion."""
    is_assertion = how.signal == signal.SIGABRT and "failed in mdb_" in said.rpartition(" | ")[2]
    return how.code == DAMAGED_EXIT_CODE or how.signal == signal.SIGBUS or is_assertion


def _give_up_engine(parts: Boot, options: DiskOptions, how: Exit, said: str) -> bool:
    why = f"the datastore's files are damaged: {said.rpartition(' | ')[2] if how.code else how.text}"
    if not (options.engine_directory.exists() and has_replicas(parts)):  # MySQL has no folder
        logger.error("%s. The node cannot repair them; restore a backup, or start with empty files", why)
        return False
    kept = checked_files.move_away(options.engine_directory, parts.paths.data_dir)  # the next start moves the journal
    logger.error("%s. The datastore starts empty, and gets a full sync. Its files are kept in %s", why, kept)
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
