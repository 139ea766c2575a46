"""Prepares the files of the managed datastore for each of its starts, and for a start after it has refused them.

Invariant: files that the datastore refuses are moved away only while other replicas are known to hold all of its shards
whole.
"""

import contextlib
import logging
import os
import signal
import time
from dataclasses import replace
from pathlib import Path

from dynomite_mp import checked_files
from dynomite_mp.datastore import append_only, managed
from dynomite_mp.datastore.engines import DAMAGED_EXIT_CODE, ENGINES
from dynomite_mp.errors import DynomiteError
from dynomite_mp.ipc.bulletin import LOSS, Bulletin
from dynomite_mp.ipc.slab import Slab
from dynomite_mp.membership.view import configured_topology
from dynomite_mp.metrics.node import read_cluster
from dynomite_mp.node.paths import log_directory
from dynomite_mp.replication.moves.cluster_map import ClusterMap
from dynomite_mp.supervisor.boot import Boot
from dynomite_mp.supervisor.restart_policy import Exit
from dynomite_mp.workers.cluster_view import read_stored
from dynomite_mp.workers.io.log.files import ShardFiles, shards_in

LAST_WORDS_BYTES = 1000

logger = logging.getLogger(__name__)


def prepare(parts: Boot, *, drops_damaged_keys: bool = False) -> None:
    """Run in the datastore's process before it executes the server, because this may read gigabytes.

    Raise DynomiteError or OSError.
    """
    store = parts.store
    assert store is not None
    if store.record is not None and not (lost := Path(store.directory)).exists() and has_replicas(parts):
        logger.error("%s is missing. The datastore starts empty, and gets a full sync", lost)
        lost.mkdir(mode=0o700)
        managed.write_record(lost, store.record)
    if store.disk_options is not None:
        options = replace(store.disk_options, has_replicas=has_replicas(parts), drops_damaged_keys=drops_damaged_keys)
        managed.write_disk_options(options)
    elif store.has_append_only_file:
        directory, syncs_each = Path(store.directory), not parts.config.datastore_sync_ms
        append_only.check(directory, has_replicas=has_replicas(parts), syncs_each=syncs_each, run_id=parts.run_id)
        if store.binary.name == "redis" and store.binary.version >= (7, 4, 0):
            append_only.protect_persisted_fields(directory)
    _note_clock(parts)


def _note_clock(parts: Boot) -> None:
    """The datastore expires keys before the io worker reads the clock, which may be corrected in between."""
    directory = log_directory(parts.paths.data_dir)
    now_ms = time.time_ns() // 1_000_000 + parts.config.debug_clock_offset_ms
    for name in shards_in(directory):
        try:
            files = ShardFiles(directory / name)
            files.note_clock(max(files.noted_clock_ms, now_ms))
        except OSError as failure:  # the node must start on a failing disk too
            logger.error("%s cannot be written: %s; check the disk of data_dir", directory / name, failure.strerror)


class StoreDamage:
    """Decides about the files of a managed datastore that has ended because it cannot read them."""

    def __init__(self, parts: Boot, slab: Slab) -> None:
        self._parts = parts
        self._slab = slab
        self.why = ""
        """The damage. The supervisor clears it when the store runs again."""

    def on_exit(self, how: Exit, *, was_starting: bool, may_drop: bool) -> bool:
        """Return whether the store has found damage that replicas or the dropping of keys may heal."""
        engine_damage = _engine_damage(self._parts, how)
        self.why = engine_damage or (_refusal(self._parts) if was_starting else "")
        if not self.why:
            return False
        if self.give_up_files():
            return True
        stay = "They stay, because no other replica is known to be whole"
        logger.error("%s. %s. %s", self.why, stay, _ways_out(self._parts))
        return (may_drop and bool(engine_damage)) or has_replicas(self._parts)

    def give_up_files(self) -> bool:
        """Move damaged files away if other replicas are whole, and return whether they were. The store must be down."""
        store = self._parts.store
        if not self.why or store is None:
            return False
        engine = store.disk_options.engine_directory if store.disk_options else None
        if (engine and not engine.exists()) or not is_whole_elsewhere(read_cluster(self._slab)):  # MySQL has no folder
            return False
        try:
            if engine:
                kept = checked_files.move_away(engine, self._parts.paths.data_dir)  # the next start moves the journal
                empty = "The datastore starts empty, and gets a full sync"
                logger.error("%s. %s. Its files are kept in %s", self.why, empty, kept)
            else:
                append_only.move_away(Path(store.directory), self.why)
        except (DynomiteError, OSError) as problem:
            logger.error("the datastore's files cannot be moved away: %s", problem)
            return False
        self.why = ""
        return True


def _refusal(parts: Boot) -> str:
    """Return why the server has refused its append-only file, or "".

    Only the server can tell that a command's name is damaged. It says the same about the command of a module that is
    not loaded, and then every replica may refuse its files.
    """
    said = last_words(parts)
    is_refused = parts.store and parts.store.has_append_only_file and append_only.REFUSAL.search(said)
    return f"the datastore cannot load its files: {said}" if is_refused else ""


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
    own = cluster.own_addresses
    shards = {row.shard for row in rows if row.address in own}
    if not shards or any(row.state == LOSS and row.shard in shards for row in cluster.recoveries):
        return False
    others = ({row.role for row in rows if row.shard == shard and row.address not in own} for shard in shards)
    return all("leader" in roles or roles == {"follower"} for roles in others)


def _ways_out(parts: Boot) -> str:
    """Return what an operator can do about damaged files that stay."""
    assert parts.store is not None
    other = f"To give up all keys of this node, stop it, and move {parts.store.directory} away or restore a backup"
    if (options := parts.store.disk_options) is None:
        return f"If a module is missing, add its `loadmodule` line to datastore_config, and restart the node. {other}"
    drop = "To drop only the damaged keys, set `datastore_drop_damaged_keys: true` and reload or start the node. "
    return other if ENGINES[options.engine].has_checksums else drop + other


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
