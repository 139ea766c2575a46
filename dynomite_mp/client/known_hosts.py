"""What this process has learnt about the cluster behind a list of seeds. It outlives the client that learnt it.

Frameworks such as Celery answer a connection error by making a new client from the same URL. That client would
otherwise know only the seed, which may be the node that has just failed.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Final

from dynomite_mp.client.hosts import Host

CLUSTERS_MOST: Final = 256


@dataclass(slots=True)
class KnownHosts:
    hosts: Sequence[Host] = ()
    """Of the last topology."""
    down: set[str] = field(default_factory=set)
    """The addresses of the hosts that were last found DOWN."""
    refused_s: dict[str, float] = field(default_factory=dict)
    """By address: when the host last answered with an error of its own, or closed a connection instead."""
    teller: Host | None = None
    """The seed that first described the cluster, as the topology has it. Its rack is the default rack."""

    def in_order(self, seeds: Sequence[Host]) -> list[Host]:
        """Return the seeds and then the other hosts, but those that were DOWN last."""
        return sorted((*seeds, *self.hosts), key=lambda host: host.address in self.down)


def known_hosts(seeds: Sequence[str]) -> KnownHosts:
    return _behind(tuple(seeds)) if seeds else KnownHosts()


@lru_cache(CLUSTERS_MOST)
def _behind(_seeds: tuple[str, ...]) -> KnownHosts:
    return KnownHosts()
