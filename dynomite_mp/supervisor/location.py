"""Notices at a start that data_dir was last used at another address, so that it may be a clone's."""

import logging
from pathlib import Path

from dynomite_mp.config.reading import Config, SeedProvider
from dynomite_mp.membership.gossip.record import is_wildcard
from dynomite_mp.membership.profiles import is_name
from dynomite_mp.membership.view import configured_topology
from dynomite_mp.node.identity import Location, NodeIdentity
from dynomite_mp.node.paths import log_directory
from dynomite_mp.node.takeovers import Takeovers
from dynomite_mp.workers.cluster_view import read_stored
from dynomite_mp.workers.gossip.sockets import own_address_towards
from dynomite_mp.workers.io.log.files import identity_of, mark_as_copies

log = logging.getLogger("dynomite_mp.supervisor")


def next_identity(config: Config, data_dir: Path) -> NodeIdentity:
    address = config.advertise or config.dyn_listen
    host = _source_address(config) if is_wildcard(address.host) else address.host
    location = Location(host, address.port or config.dyn_listen.port, str(identity_of(data_dir)))
    identity = NodeIdentity.next(data_dir, str(address), location)
    if identity.has_moved:
        mark_as_copies(data_dir)  # a disk image keeps the inodes, and is missing the original's later writes
        if _is_alone(config, data_dir):
            identity = identity.confirmed()
            identity.write(data_dir)
    if identity.has_moved or (identity.boot == 1 and not log_directory(data_dir).exists()):
        Takeovers(data_dir).take_over()
    return identity


def _is_alone(config: Config, data_dir: Path) -> bool:
    """Whether this node is the whole cluster, so that no peer could confirm its address."""
    stored = read_stored(data_dir)
    if stored.map is not None:
        return len(stored.map.nodes) == 1 and not stored.map.target
    has_provider = config.dyn_seed_provider is not SeedProvider.SIMPLE
    return len(stored.pinned) == len(list(configured_topology(config).nodes())) == 1 and not has_provider


def _source_address(config: Config) -> str:
    """Return this machine's address towards the seeds, or "". A start does not wait for DNS."""
    for host in (seed.address.host for seed in config.dyn_seeds if not is_name(seed.address.host)):
        try:
            return own_address_towards(host)
        except OSError as problem:
            log.info("this machine has no route to the seed %s: %s", host, problem)
    return ""
