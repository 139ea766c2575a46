"""Tells other nodes this node's profile, and finds out from theirs whether it would put keys in the wrong place."""

import logging
from collections.abc import Callable, Iterable

from dynomite_mp.membership.places import place_of
from dynomite_mp.membership.profiles import Profile, difference, outvoted_by
from dynomite_mp.membership.topology import Topology
from dynomite_mp.workers.links.peer_link import PeerLink
from dynomite_mp.workers.links.security import SECURITY

log = logging.getLogger("dynomite_mp.io")


class PlacementWatch:
    """`has_keys()` tells whether keys are stored by this node's placement. `on_change()` hears a new objection."""

    def __init__(self, has_keys: Callable[[], bool], on_change: Callable[[], None]) -> None:
        self.objection = ""
        """Why this node must not serve keys."""
        self._has_keys, self._on_change = has_keys, on_change
        self._links: list[PeerLink] = []

    def swap(self, topology: Topology, links: Iterable[PeerLink], *, is_member: bool) -> None:
        local, self._links = topology.local, [link for link in links if link.index == 0]
        is_sharded = any(len(rack.nodes) > 1 for dc in topology.datacenters for rack in dc.racks)
        told = local.address, place_of(local) if is_member else "", SECURITY.placement, is_sharded
        SECURITY.profile = lambda: Profile(*told, self._has_keys()).packed()
        for link in self._links:
            link.on_profile = self._judge
        self._judge()

    def _judge(self) -> None:
        own = SECURITY.placement
        peers = [link.profile._replace(address=link.node.address) for link in self._links if link.profile is not None]
        other = outvoted_by(own, self._has_keys(), peers) if any(difference(own, one) for one in peers) else None
        objection = ""
        if other is not None:
            objection = (
                f"this node serves no keys, because it would put them elsewhere than {other.address}:"
                f" {difference(own, other)}; give all nodes the same setting, and restart this one"
            )
        if bool(objection) != bool(self.objection):
            self.objection = objection
            log.log(logging.ERROR if objection else logging.INFO, "%s", objection or "this node serves keys again")
            self._on_change()
