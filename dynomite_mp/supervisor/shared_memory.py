"""Creates the shared memory of a node: its ring buffers, and its counter slab with the identity that `status` shows.

The supervisor makes it once, after all earlier steps that can fail; the children inherit the mappings. If the previous
run was killed, the records left in its ring buffers are carried over, and so is the timestamp of the newest write that
the datastore may have. After a clean shutdown, keep_for_next_start() saves such state in data_dir.
"""

import logging
import os
from dataclasses import replace
from pathlib import Path

from dynomite_mp import __version__
from dynomite_mp.cluster.replicas.write_table import memory_bytes
from dynomite_mp.enums import Role
from dynomite_mp.ipc import leftovers, wiring
from dynomite_mp.ipc.counters import SlabWriter
from dynomite_mp.ipc.segment import Fabric
from dynomite_mp.ipc.slab import Slab, SlabError
from dynomite_mp.ipc.spill import SpillDirectory
from dynomite_mp.supervisor.boot import Boot

logger = logging.getLogger(__name__)


def make_memory(parts: Boot) -> tuple[Fabric, SpillDirectory]:
    """All shared memory of the node, and the directory of what is too large for it."""
    left = leftovers.collect(parts.paths.slab_name, __version__)
    newest = parts.identity.newest_stamp or _newest_of_killed(parts.paths.slab_name)
    fabric = _make_fabric(parts)
    for record in _io_records(fabric):
        record.newest_stamp = newest
    spill = SpillDirectory(parts.paths.runtime_dir / "spill", parts.config.spill_limit_bytes)
    spill.prepare()
    leftovers.hand_on(left, fabric, spill)
    kept = leftovers.kept_keys(parts.paths.data_dir)
    leftovers.hand_on(kept, fabric, spill, "keys had to be compared when the node was stopped; they are now")
    return fabric, spill


def keep_for_next_start(parts: Boot, fabric: Fabric) -> None:
    """Save the newest write's timestamp and the keys with a pending repair, after all processes have ended."""
    newest = max(record.newest_stamp for record in _io_records(fabric))
    try:
        replace(parts.identity, newest_stamp=newest).write(parts.paths.data_dir)
        leftovers.keep_keys(fabric, parts.paths.data_dir)
    except OSError as problem:  # the catch-up after the next start then takes longer
        logger.warning("%s cannot be written: %s", parts.paths.data_dir, problem)


def _io_records(fabric: Fabric) -> list[SlabWriter]:
    return [fabric.process_slab(endpoint) for endpoint in fabric.processes if endpoint.role is Role.IO]


def _newest_of_killed(name: str) -> int:
    """Return the newest write's timestamp from a killed run's slab, or 0 if there is none or the machine rebooted."""
    try:
        return max(process.newest_stamp for process in Slab.open(name).processes())
    except SlabError:
        return 0


def _make_fabric(parts: Boot) -> Fabric:
    config = parts.config
    sizes = {key: getattr(config, key) for key in wiring.size_keys()}
    identity = {
        "version": __version__,
        "pool": config.pool,
        "dc": config.datacenter,
        "rack": config.rack,
        "tokens": list(config.tokens),
        "listen": str(config.listen),
        "dyn_listen": str(config.dyn_listen),
        "stats_listen": str(config.stats_listen),
        "tls_listen": str(config.tls_listen or ""),
        "stats_tls": config.stats_tls,
        "data_dir": str(parts.paths.data_dir),
        "runtime_dir": str(parts.paths.runtime_dir),
        "conf": str(Path(parts.options.conf).absolute()) if parts.options.conf else "",
        "datastore": parts.store.binary.label if parts.store else str(config.datastore and config.datastore.address),
    }
    boot_id = int.from_bytes(os.urandom(8)) >> 1
    return Fabric.create(
        parts.paths.slab_name,
        wiring.expand(config.io_workers, sizes),
        identity=identity,
        boot_id=boot_id,
        io_memory_bytes=memory_bytes(),
    )
