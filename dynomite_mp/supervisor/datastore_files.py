"""Prepares the files of the managed datastore for each of its starts, and for a start after it has refused them.

Invariant: a damaged disk engine is moved away only while other replicas are known to hold all of its shards whole.
"""

import contextlib
import logging
import os
import signal
from dataclasses import replace
from pathlib import Path

from dynomite_mp import checked_files
from dynomite_mp.datastore import append_only, managed
from dynomite_mp.datastore.engines import DAMAGED_EXIT_CODE, ENGINES, DiskOptions
from dynomite_mp.errors import DynomiteError
from dynomite_mp.ipc.bulletin import LOSS, Bulletin
from dynomite_mp.ipc.slab import Slab
from dynomite_mp.membership.view import configured_topology
from dynomite_mp.metrics.node import read_cluster
from dynomite_mp.replication.moves.cluster_map import ClusterMap
from dynomite_mp.supervisor.boot import Boot
from dynomite_mp.supervisor.restart_policy import Exit
from dynomite_mp.workers.cluster_view import read_stored

LAST_WORDS_BYTES = 1000

logger = logging.getLogger(__name__)


def prepare(parts: Boot, *, drops_damaged_keys: bool = False) -> None:
    """Run in the datastore's process before it executes the server, because this may read gigabytes.

    Raise DynomiteError or OSError.
    """
    store = parts.store
    assert store is not None
    if store.disk_options is not None:
        options = replace(store.disk_options, has_replicas=has_replicas(parts), drops_damaged_keys=drops_damaged_keys)
        managed.write_disk_options(options)
    elif store.has_append_only_file:
        append_only.check(Path(store.directory), has_replicas=has_replicas(parts))


def give_up_if_damaged(parts: Boot, how: Exit, *, was_starting: bool) -> bool:
    """Move the append-only files away if the server has refused them, and the node has replicas.

    Only the server can tell that a command's name is damaged. Return whether another start is worth trying.
    """
    store, said = parts.store, last_words(parts)
    assert store is not None
    try:
        if not (was_starting and store.has_append_only_file and append_only.REFUSAL in said and has_replicas(parts)):
            return False
        append_only.move_away(Path(store.directory), f"the datastore cannot load its files: {said}")
    except (DynomiteError, OSError) as problem:
        logger.error("the datastore's files cannot be moved away: %s", problem)
        return False
    return True


class EngineDamage:
    """Decides about the engine of a disk store that has ended because of damage."""

    def __init__(self, parts: Boot, slab: Slab) -> None:
        self._parts = parts
        self._slab = slab
        self.why = ""
        """The damage. The supervisor clears it when the store runs again."""

    def on_exit(self, how: Exit, *, may_drop: bool) -> bool:
        """Return whether the store has found damage that replicas or the dropping of keys may heal."""
        self.why = _engine_damage(self._parts, how)
        if not self.why:
            return False
        if self.give_up_engine():
            return True
        stay = "They stay, because no other replica is known to be whole"
        logger.error("%s. %s. %s", self.why, stay, _ways_out(self._parts))
        return may_drop or has_replicas(self._parts)

    def give_up_engine(self) -> bool:
        """Move a damaged engine away if other replicas are whole, and return whether it was. The store must be down."""
        parts = self._parts
        if not (self.why and (directory := _disk_options(parts).engine_directory).exists()):  # MySQL has no folder
            return False
        if not is_whole_elsewhere(read_cluster(self._slab)):
            return False
        try:
            kept = checked_files.move_away(directory, parts.paths.data_dir)  # the next start moves the journal
        except (DynomiteError, OSError) as problem:
            logger.error("the datastore's files cannot be moved away: %s", problem)
            return False
        logger.error("%s. The datastore starts empty, and gets a full sync. Its files are kept in %s", self.why, kept)
        self.why = ""
        return True


def _engine_damage(parts: Boot, how: Exit) -> str:
    """Return the damage that has ended a disk store, or "".

    LMDB trusts its pages. A damaged one makes it read behind the end of its mapped file, or fail an assertion.
    """
    if parts.store is None or parts.store.disk_options is None:
        return ""
    said = last_words(parts).rpartition(" | ")[2]
    is_assertion = how.signal == signal.SIGABRT and "failed in mdb_" in said
    if how.code == DAMAGED_EXIT_CODE or how.signal == signal.SIGBUS or is_assertion:
        return f"the datastore's files are damaged: {said if how.code else how.text}"
    return ""


def is_whole_elsewhere(cluster: Bulletin) -> bool:
    """Return whether each shard of this node has another elected leader, or all its other replicas are in sync.

    After an unclean election a leader may be empty, so it is no proof until an operator has accepted the loss.
    """
    rows = cluster.replicas
    own = {f"{host}:{one.port}" for one in cluster.members if one.is_local for host in (one.host, f"[{one.host}]")}
    shards = {row.shard for row in rows if row.address in own}
    if not shards or any(row.state == LOSS and row.shard in shards for row in cluster.recoveries):
        return False
    others = ({row.role for row in rows if row.shard == shard and row.address not in own} for shard in shards)
    return all("leader" in roles or roles == {"follower"} for roles in others)


def _ways_out(parts: Boot) -> str:
    """Return what an operator can do about a damaged engine that stays."""
    options = _disk_options(parts)
    drop = "To drop only the damaged keys, set `datastore_drop_damaged_keys: true` and reload or start the node. "
    other = f"To give up all keys of this node, stop it, and move {options.directory} away or restore a backup"
    return other if ENGINES[options.engine].has_checksums else drop + other


def _disk_options(parts: Boot) -> DiskOptions:
    assert parts.store is not None and parts.store.disk_options is not None
    return parts.store.disk_options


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
