"""The events that tell a Sentinel's subscriber how the master and the replicas for its host have changed.

Invariant: every change has an event other than `+switch-master`, because node-redis does not subscribe to that one.
"""

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

SWITCH_MASTER: Final = b"+switch-master"
DOWN: Final = b"+sdown"
UP: Final = b"-sdown"
NEW_REPLICA: Final = b"+slave"
CHANNELS: Final = (SWITCH_MASTER, DOWN, UP, NEW_REPLICA)

Address = tuple[str, int]


class Named(NamedTuple):
    master: Address
    replicas: Sequence[Address]


def events_between(
    old: Named | None, new: Named | None, service: str, *, was_down: bool
) -> Iterator[tuple[bytes, str]]:
    """Yield channels and messages. `old` is the last state with a master. `was_down`: there has been none since."""
    if new is None:
        if old is not None and not was_down:
            yield DOWN, f"master {service} {_words(old.master)}"
        return
    has_switched = old is None or old.master != new.master
    if has_switched:
        yield SWITCH_MASTER, f"{service} {_words((old or new).master)} {_words(new.master)}"
    elif was_down:
        yield UP, f"master {service} {_words(new.master)}"
    before = [old.master, *old.replicas] if old else []
    changes = [(NEW_REPLICA, one) for one in new.replicas if has_switched or one not in before]
    changes += [(DOWN, one) for one in before if one != new.master and one not in new.replicas]
    for channel, (host, port) in changes:
        yield channel, f"slave {host}:{port} {host} {port} @ {service} {_words(new.master)}"


def _words(address: Address) -> str:
    return f"{address[0]} {address[1]}"
