"""Values that a client sets at one node and every datastore needs: function libraries and keyspace event flags.

    tell(name, value) --broadcast--> every io worker: the last value of each name wins
    periodically: a worker offers its timestamps --> workers with older values, or none, get the new ones

A node that was down or joins later therefore has the values within OFFER_TICKS seconds. Nothing is sent until a
value has been set.

Values that outlast a restart in the datastore need a file, which has their timestamps and the deletions. Without it, a
node that has missed a change could not be told from one that has made it.
"""

import asyncio
import logging
import time
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Final, NamedTuple

from dynomite_mp import checked_files
from dynomite_mp.enums import Consistency
from dynomite_mp.membership.places import place_of
from dynomite_mp.membership.topology import Node
from dynomite_mp.protocol.dnode.questions import ALL_NODES
from dynomite_mp.protocol.redis.replies import error_line
from dynomite_mp.workers.io.commands.context import CommandContext
from dynomite_mp.workers.io.commands.sessions import Session

log = logging.getLogger("dynomite_mp.io")

OFFER_TICKS: Final = 3


class Entry(NamedTuple):
    timestamp: int
    value: bytes


class ClusterValues:
    """The values of one subject.

    The first io worker of each node calls `apply(name, value)` for each new value. An empty value deletes the name.
    It does not call `apply` for the values that it reads from `path`.
    """

    def __init__(
        self, context: CommandContext, subject: str, apply: Callable[[bytes, bytes], object], path: Path | None = None
    ) -> None:
        self._context = context
        self._subject = subject
        self._apply = apply
        self._path = path
        self._entries: dict[bytes, Entry] = _read(path) if path else {}
        self._is_unsaved = self._has_failed = False
        self._ticks = 0
        context.broadcasts.handlers |= {subject: self._take, f"{subject}?": self._wanted}

    @property
    def values(self) -> dict[bytes, bytes]:
        return {name: value for name, (_, value) in self._entries.items() if value}

    @property
    def names(self) -> list[bytes]:
        """All names, the deleted ones included."""
        return list(self._entries)

    def set_by_client(self, name: bytes) -> bytes:
        """Return the value, or empty bytes if it is deleted or was only found in a datastore."""
        told, value = self._entries.get(name, (0, b""))
        return value if told else b""

    async def tell(
        self, values: Mapping[bytes, bytes], session: Session | None = None, *, is_found: bool = False
    ) -> None:
        """Broadcast values. With `is_found` they come from the local datastore, and lose to any set by a client."""
        newest = 0 if is_found else max([time.time_ns(), *(told + 1 for told, _ in self._entries.values())])
        if values:
            entries = {name: (newest, value) for name, value in values.items()}
            await self._context.broadcasts.ask(self._context.whom_to_tell(session), self._subject, entries)

    async def refusal(self, session: Session) -> bytes:
        """Return the error for a change that cannot reach a majority, or empty bytes. Ask before the change is made,
        because it would replace the majority's values when a partition ends."""
        return b"" if await self._has_majority(session, {}) else error_line("no_majority")

    async def change(self, values: Mapping[bytes, bytes], session: Session) -> bytes:
        """Broadcast a client's values. Return an error if too few nodes have them for its level, or empty bytes."""
        await self.tell(values, session)
        times = {name: self._entries[name].timestamp for name in values}
        return b"" if await self._has_majority(session, times) else error_line("outcome_unknown")

    async def _has_majority(self, session: Session, times: Mapping[bytes, int]) -> bool:
        """Return whether the client's level is met: a node in most racks of each of its datacenters has the values."""
        context = self._context
        if session.write_consistency is Consistency.DC_ONE or not context.command_path.is_logged:
            return True
        is_each = session.write_consistency is Consistency.DC_EACH_SAFE_QUORUM
        nodes = [*context.near, *context.remote] if is_each else context.near
        asked = (context.broadcasts.ask(place_of(node), f"{self._subject}?", times) for node in nodes)
        answers = zip(nodes, await asyncio.gather(*asked), strict=True)
        confirmed = _racks(node for node, wanted in answers if wanted and not any(wanted))
        return all(2 * confirmed[datacenter] > racks for datacenter, racks in _racks(nodes).items())

    def tick(self) -> None:
        self._ticks += 1
        if self._is_unsaved:
            self._save()
        if self._entries and self._ticks % OFFER_TICKS == 0:
            self._context.spawn(self._offer())

    async def _offer(self) -> None:
        times = {name: told for name, (told, _) in self._entries.items()}
        wanted = await self._context.broadcasts.ask(ALL_NODES, f"{self._subject}?", times)
        if entries := {name: tuple(self._entries[name]) for names in wanted for name in names}:
            await self._context.broadcasts.ask(ALL_NODES, self._subject, entries)

    def _wanted(self, times: Mapping[bytes, int]) -> list[bytes]:
        return [name for name, at in times.items() if name not in self._entries or self._entries[name].timestamp < at]

    def _take(self, entries: Mapping[bytes, tuple[int, bytes]]) -> None:
        newer = {
            name: Entry(told, value)
            for name, (told, value) in entries.items()
            if (told, value) > self._entries.get(name, (-1, b""))
        }
        stored = {name: value for name, (told, value) in self._entries.items() if told}
        self._entries |= newer
        if not self._context.command_path.is_first_worker:
            return
        self._is_unsaved |= any(told for told, _ in newer.values())
        if any(told and value != stored.get(name) for name, (told, value) in newer.items()):
            self._save()
        for name in sorted(newer, key=lambda name: bool(newer[name].value)):  # a new value may reuse what was deleted
            self._apply(name, newer[name].value)

    def _save(self) -> None:
        """Store the values that clients have set. After a failure, each tick tries again.

        A new timestamp of an unchanged value also waits for the tick. Clients may load a library before every call,
        and each fsync stops this io worker.
        """
        if self._path is None:
            return
        rows = [[name.hex(), told, value.decode("latin-1")] for name, (told, value) in self._entries.items() if told]
        try:
            checked_files.write(self._path, {"values": rows})
        except OSError as failure:
            if not self._has_failed:
                log.error("%s cannot be written: %s; check the disk of data_dir", self._path, failure.strerror)
            self._has_failed = True
        else:
            self._is_unsaved = self._has_failed = False


def _racks(nodes: Iterable[Node]) -> Counter[str]:
    """Return the number of these nodes' racks in each datacenter."""
    return Counter(datacenter for datacenter, _ in {(node.dc, node.rack) for node in nodes})


def _read(path: Path) -> dict[bytes, Entry]:
    try:
        rows = checked_files.read(path)["values"]
        return {bytes.fromhex(name): Entry(told, value.encode("latin-1")) for name, told, value in rows}
    except FileNotFoundError:
        return {}
    except (OSError, ValueError, KeyError) as problem:
        log.error("%s cannot be read: %s; the other nodes replace it", path, problem)
        return {}
