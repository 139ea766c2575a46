"""Creates the shared memory of a node: its ring buffers, and its counter slab with the identity that `status` shows.

The supervisor makes it once, after all earlier steps that can fail; the children inherit the mappings. If the previous
run was killed, the records left in its ring buffers are carried over.
"""

import os
from pathlib import Path

from dynomite_mp import __version__
from dynomite_mp.ipc import leftovers, wiring
from dynomite_mp.ipc.segment import Fabric
from dynomite_mp.ipc.spill import SpillDirectory
from dynomite_mp.supervisor.boot import Boot


def make_memory(parts: Boot) -> tuple[Fabric, SpillDirectory]:
    """All shared memory of the node, and the directory of what is too large for it."""
    left = leftovers.collect(parts.paths.slab_name, __version__)
    fabric = _make_fabric(parts)
    spill = SpillDirectory(parts.paths.runtime_dir / "spill", parts.config.spill_limit_bytes)
    spill.prepare()
    leftovers.hand_on(left, fabric, spill)
    return fabric, spill


def _make_fabric(parts: Boot) -> Fabric:
    config = parts.config
    sizes = {key: getattr(config, key) for key in wiring.size_keys()}
    identity = {
        "version": __version__,
        "pool": config.pool,
        "cluster_names": list(config.cluster_names),
        "dc": config.datacenter,
        "rack": config.rack,
        "tokens": list(config.tokens),
        "listen": str(config.listen),
        "dyn_listen": str(config.dyn_listen),
        "stats_listen": str(config.stats_listen),
        "tls_listen": str(config.tls_listen or ""),
        "sentinel_listen": str(config.sentinel_listen or ""),
        "datastore_socket": parts.store.socket_path if parts.store else "",
        "stats_tls": config.stats_tls,
        "data_dir": str(parts.paths.data_dir),
        "runtime_dir": str(parts.paths.runtime_dir),
        "reports_reloads": True,
        "conf": str(Path(parts.options.conf).absolute()) if parts.options.conf else "",
        "datastore": parts.store.binary.label if parts.store else str(config.datastore and config.datastore.address),
    }
    boot_id = int.from_bytes(os.urandom(8)) >> 1
    return Fabric.create(
        parts.paths.slab_name,
        wiring.expand(config.io_workers, sizes),
        identity=identity,
        boot_id=boot_id,
    )
