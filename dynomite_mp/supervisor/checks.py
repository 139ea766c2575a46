"""Checks for problems that a second start would not fix. `conf check` runs the same checks without starting anything.

    Config --check--> nothing, or ConfigError, TopologyError, StoreError

Not here: problems that may be gone at the next attempt, such as an address in use or a full disk (boot.py).
"""

import os
from collections.abc import Mapping
from pathlib import Path

from dynomite_mp.config.credentials import Credentials, read_credentials
from dynomite_mp.config.reading import Config
from dynomite_mp.config.values import Address, SeedProvider
from dynomite_mp.datastore import managed
from dynomite_mp.enums import DataStore, SecureServerOption
from dynomite_mp.errors import TopologyError
from dynomite_mp.membership.gossip.record import is_wildcard
from dynomite_mp.membership.topology import Topology
from dynomite_mp.membership.view import configured_topology
from dynomite_mp.node.identity import last_start
from dynomite_mp.node.paths import NodePaths
from dynomite_mp.node.user_file import read_users
from dynomite_mp.replication.moves.ports import Stored
from dynomite_mp.workers.cluster_view import read_stored
from dynomite_mp.workers.io.log.members import check_racks


def check(config: Config, environ: Mapping[str, str] = os.environ) -> Credentials:
    """Check that the configuration and this machine allow a start, and return the checked credentials."""
    topology = configured_topology(config)
    data_dir = NodePaths.of(config).data_dir
    stored = read_stored(data_dir)
    check_owner(config, topology, stored, data_dir)
    if stored.map is None and not config.join:  # else the seeds do not count
        _check_homes(config, topology)
    if config.has_log and (stored.pinned or not config.join):
        finds_nodes = config.enable_gossip or config.dyn_seed_provider is not SeedProvider.SIMPLE
        check_racks(topology, stored, data_dir, finds_nodes=finds_nodes)
    read_users(config)
    credentials = read_credentials(config)
    if config.secure_server_option is not SecureServerOption.NONE:
        from dynomite_mp.compat.netflix.node_key import node_key  # only if needed, to save memory

        node_key(config)
    if config.datastore is None:
        if config.data_store is DataStore.MEMCACHE:
            managed.check_no_stored_keys(managed.directory_of(data_dir))
            managed.find_memcached(environ)
        elif config.is_on_disk:
            managed.find_workbench(NodePaths.of(config).data_dir, config.datastore_engine.value, environ)
        else:
            managed.find(NodePaths.of(config).data_dir, config.datastore_persistence.value, environ)
    return credentials


def check_owner(config: Config, topology: Topology, stored: Stored, data_dir: Path) -> None:
    """Refuse the data_dir of a member at another address, as on a cloned machine.

    The stored nodes would overrule the file. This node would then acknowledge writes in that member's place, while the
    other nodes go on using the member.
    """
    nodes = stored.map.nodes if stored.map else stored.pinned
    owner = next((node for node in nodes if node.id == stored.id), None)
    if owner is None or is_wildcard(owner.host) or is_wildcard(topology.local.host):
        return
    address = str(Address(owner.host, owner.port))
    # Behind NAT or a DNS name, the configured address has never been the stored one.
    configured = str(config.advertise), str(config.dyn_listen)
    has_moved = address == last_start(data_dir).address and address not in configured
    is_overruled = len(nodes) > 1 and (stored.map is not None or set(owner.tokens) != set(topology.local.tokens))
    if has_moved and (is_overruled or config.join):
        raise TopologyError(
            f"{data_dir} belongs to the node {address}, but this node is {config.advertise or config.dyn_listen}",
            "correct `data_dir` or the address; give a new node an empty data_dir",
        )


def _check_homes(config: Config, topology: Topology) -> None:
    """Check that `homes` names known datacenters. Skip this with gossip, where the seeds need not name them all."""
    names = [dc.name for dc in topology.datacenters]
    for home in config.homes if not config.enable_gossip else ():
        if home.datacenter not in names:
            raise TopologyError(f"`homes` names the datacenter {home.datacenter}", f"choose from {', '.join(names)}")
