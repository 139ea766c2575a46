"""Filters `dyn_seeds` down to the other nodes.

Often all nodes share one list, which includes this node, or a node is listed twice. Netflix Dynomite accepts both.
"""

from collections.abc import Sequence
from ipaddress import ip_address

from dynomite_mp.config.settings import Config
from dynomite_mp.config.values import Address, Seed


def other_nodes(config: Config) -> tuple[tuple[Seed, ...], list[str]]:
    """Return the other nodes, each once, and a note for each seed that was skipped."""
    kept: list[Seed] = []
    notes = []
    for seed in config.dyn_seeds:
        if is_this_node(seed, config):
            notes.append(f"dyn_seeds: {seed.address} is this node itself, and is passed over")
        elif any(is_same(seed, other) for other in kept):
            notes.append(f"dyn_seeds: {seed.address} stands there more than once")
        else:
            kept.append(seed)
    return tuple(kept), notes


def is_this_node(seed: Seed, config: Config) -> bool:
    """Return whether a seed is this node. With the same place but another address, it is a misconfigured peer."""
    own = config.advertise or config.dyn_listen
    if (seed.datacenter, seed.rack) != (config.datacenter, config.rack) or not shared(seed.tokens, config.tokens):
        return False
    return seed.address == own or (seed.address.port == own.port and not (is_exact(seed.address) and is_exact(own)))


def shared(some: Sequence[int], others: Sequence[int]) -> bool:
    return not others or not set(some).isdisjoint(others)


def is_same(seed: Seed, other: Seed) -> bool:
    return (seed.address, seed.datacenter, seed.rack, sorted(seed.tokens)) == (
        other.address, other.datacenter, other.rack, sorted(other.tokens),
    )  # fmt: skip


def is_exact(address: Address) -> bool:
    """Return whether an address identifies one machine by its text: it is neither a name nor a wildcard."""
    try:
        return not ip_address(address.host).is_unspecified
    except ValueError:
        return False
