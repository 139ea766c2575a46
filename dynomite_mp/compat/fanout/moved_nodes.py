"""A node that returns under another address gets what was kept for it: it is its place in the ring, not a text.

    topology --take--> {address before: address now}, whose logs go along
                       [address], of nodes whose records another may have got

What it is not: it moves no log (hint_delivery does).

Invariant: where a node was last is on file before a log for it can have a record, so a restart between does no harm.
"""

import json
import logging
from pathlib import Path
from typing import Final

from dynomite_mp.atomic_file import write_atomically
from dynomite_mp.membership.places import place_of
from dynomite_mp.membership.topology import Topology

log = logging.getLogger("dynomite_mp.hints")

TAKEN: Final = ""  # for an address: another node has it, and the log that is named by it


class KnownAddresses:
    """Of all places, as this node knew them last; also of those that it does not see now."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._addresses = self._read()

    def take(self, topology: Topology) -> tuple[dict[str, str], list[str]]:
        """What has changed since the last time."""
        now = {place_of(node): node.address for node in topology.nodes()}
        there = set(now.values())
        moved, unsure = {}, []
        known = self._addresses | now
        for place, before in self._addresses.items():
            after = now.get(place)
            if after is None and before in there:
                known[place] = TAKEN
            elif after not in (None, before):
                if before == TAKEN:
                    unsure.append(after)
                else:
                    moved[before] = after
        if known != self._addresses:
            self._addresses = known
            self._save()
        return moved, unsure

    def _save(self) -> None:
        self._path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        write_atomically(self._path, json.dumps(self._addresses), is_durable=False)

    def _read(self) -> dict[str, str]:
        try:
            return {str(place): str(address) for place, address in json.loads(self._path.read_text()).items()}
        except FileNotFoundError:
            return {}
        except (ValueError, AttributeError) as problem:
            log.error("%s cannot be read (%s): a node that returns elsewhere has to be compared", self._path, problem)
            return {}
