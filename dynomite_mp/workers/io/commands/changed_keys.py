"""Reports the keys that change in this datacenter, while any io worker needs them for client tracking.

    each datastore --its own CLIENT TRACKING, of all keys--> its node --numbered notifications--> every io worker
    an interested worker --once a second--> every node: keeps listening, and returns its last number

Every replica reports a change, so a value that was read from a lagging replica is invalidated too. While this node
reads only from its own rack, notifications from other racks are marked (`is_from_afar`). For BCAST clients, the racks'
notifications of a key are collected and passed on after the last one.

Invariant: if a notification may have been missed, all keys count as changed. The causes are:
- a gap in the numbers;
- a new connection to a datastore;
- no rack in which all nodes listen;
- reads that start or stop going to other racks.
"""

import asyncio
import logging
import secrets
from collections import deque
from collections.abc import Callable
from typing import Final

from dynomite_mp.datastore.dialect import DIALECTS
from dynomite_mp.datastore.question import DatastoreUnreachable
from dynomite_mp.datastore.redis.hidden import visible
from dynomite_mp.membership.places import place_of
from dynomite_mp.protocol.dnode.questions import OWN_DATACENTER, OWN_NODE
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.workers.base import DatastoreAddress
from dynomite_mp.workers.io.commands.context import CommandContext
from dynomite_mp.workers.links.store_stream import replies_to

log = logging.getLogger("dynomite_mp.io")

WANTED_S: Final = 10.0
BEGIN_S, LOOK_S = 1.0, 0.01
GATHER_S: Final = 0.05  # wait for a rack that is late, or has reported two changes as one
ROAMS_S: Final = 10.0  # so that occasional reads from other racks do not invalidate all keys each time
UNDER_WAY_MOST: Final = 4  # unanswered broadcasts; further changes wait in the datastore
COUNT_BITS: Final = 40
FOLLOW: Final = request(b"HELLO", 3) + request(b"CLIENT", b"TRACKING", b"ON", b"BCAST")

Keys = list[bytes] | None
"""Changed keys. None means all keys."""


class ChangedKeys:
    """The key change feed of one io worker. The first io worker of a node listens to the datastore.

    `changed` gets every notification, and whether it is marked as from another rack. While `gathers` is set, `gathered`
    gets the keys that all racks have reported.
    """

    def __init__(
        self,
        context: CommandContext,
        store: DatastoreAddress | None,
        changed: Callable[[Keys, bool], None],
        gathered: Callable[[list[bytes]], None],
    ) -> None:
        self.gathers = False
        self._gathered = gathered
        self._untold: dict[bytes, set[str]] = {}  # key -> the racks that have not reported it yet
        self._timer: asyncio.TimerHandle | None = None
        self._context = context
        self._store = store
        self._changed = changed
        self._listener: asyncio.Task[None] | None = None
        self._wanted_until_s = 0.0
        self._problem = ""
        self._number = 0  # of the last notification; starts at random for each connection; 0: not listening
        self._heard: dict[str, int] = {}  # the last number received, by the sender's place
        self._due: dict[str, int] = {}  # the numbers that the nodes reported at the last check
        self._reads_elsewhere = 0  # the sum of all io workers, at the last check
        self._roams_until_s = 0.0
        self._is_at_home = False
        context.broadcasts.handlers |= {"changes?": self._on_wanted, "changes": self._on_update}
        context.broadcasts.handlers["reads_elsewhere"] = lambda: context.command_path.reads_elsewhere

    async def begin(self) -> bool:
        """Ask the nodes to listen, and return whether all nodes of at least one rack do."""
        until_s = self._context.loop.time() + BEGIN_S
        self._reads_elsewhere = sum(await self._context.broadcasts.ask(OWN_NODE, "reads_elsewhere"))
        while not all((told := await self._ask()).values()) and self._context.loop.time() < until_s:
            await asyncio.sleep(LOOK_S)
        return self._check(told)

    def tick(self, *, is_wanted: bool) -> None:
        if is_wanted:
            self._context.spawn(self._look())
        if self._listener is not None and self._context.loop.time() > self._wanted_until_s:
            self._listener.cancel()

    async def _ask(self) -> dict[str, int]:
        return dict(await self._context.broadcasts.ask(OWN_DATACENTER, "changes?"))

    async def _look(self) -> None:
        count = sum(await self._context.broadcasts.ask(OWN_NODE, "reads_elsewhere"))
        if count != self._reads_elsewhere:
            self._reads_elsewhere, self._roams_until_s = count, self._context.loop.time() + ROAMS_S
        self._check(await self._ask())

    def _check(self, told: dict[str, int]) -> bool:
        places = [place_of(node) for node in self._context.near]
        whole = set(map(_rack_of, places)) - {_rack_of(place) for place in places if not told.get(place)}
        was_at_home, roams = self._is_at_home, self._context.loop.time() < self._roams_until_s
        self._is_at_home = _rack_of(self._context.broadcasts.place) in whole and not roams
        is_new = {place: _connection(number) for place, number in told.items()} != {
            place: _connection(number) for place, number in self._due.items()
        }
        is_new |= self._is_at_home != was_at_home
        if is_new or not whole or any(self._heard[place] < number for place, number in self._due.items()):
            self._heard = dict(told)
            self._changed(None, False)
        self._due = told
        return bool(whole)

    def _on_update(self, place: str, number: int, keys: Keys) -> None:
        last, self._heard[place] = self._heard.get(place, 0), number
        keys = keys if _connection(last) == _connection(number) and number <= last + 1 else None
        self._changed(keys, self._is_at_home and _rack_of(place) != _rack_of(self._context.broadcasts.place))
        if keys and self.gathers:
            self._gather(_rack_of(place), keys)

    def _gather(self, rack: str, keys: list[bytes]) -> None:
        racks, whole = {_rack_of(place) for place, number in self._due.items() if number}, []
        for key in keys:
            untold = self._untold.setdefault(key, racks.copy())
            untold.discard(rack)
            if not untold:
                del self._untold[key]
                whole.append(key)
        self._gathered(whole)
        if self._untold and self._timer is None:
            self._timer = self._context.loop.call_later(GATHER_S, self._pass_on, set(self._untold))

    def _pass_on(self, overdue: set[bytes]) -> None:
        keys = [key for key in self._untold if key in overdue]
        self._untold = {key: racks for key, racks in self._untold.items() if key not in overdue}
        self._timer = (
            self._context.loop.call_later(GATHER_S, self._pass_on, set(self._untold)) if self._untold else None
        )
        self._gathered(keys)

    # ---- listening to the local datastore

    def _on_wanted(self) -> tuple[str, int] | None:
        context = self._context
        if not context.command_path.is_first_worker or self._store is None:
            return None
        self._wanted_until_s = context.loop.time() + WANTED_S
        if self._listener is None or self._listener.done():
            self._listener = context.spawn(self._listen(self._store))
        return context.broadcasts.place, self._number

    async def _listen(self, store: DatastoreAddress) -> None:
        broadcasts = self._context.broadcasts
        under_way: deque[asyncio.Future[list[object]]] = deque()
        try:
            async for said in replies_to(FOLLOW, store, DIALECTS[self._context.config.data_store]):
                if b"OK" in said:
                    self._number = (secrets.randbits(22) + 1) << COUNT_BITS
                parts = [one[1] for one in said if isinstance(one, list)]
                keys = None if None in parts else visible(key for part in parts for key in part)
                if keys is None or keys:
                    self._number += 1
                    under_way.append(broadcasts.ask(OWN_DATACENTER, "changes", broadcasts.place, self._number, keys))
                    if len(under_way) > UNDER_WAY_MOST:
                        await under_way.popleft()
        except (OSError, DatastoreUnreachable) as problem:
            if str(problem) != self._problem:
                log.warning("the datastore does not say which keys change: %s; trying again", problem)
            self._problem = str(problem)
        finally:
            self._number = 0


def _rack_of(place: str) -> str:
    return place.rpartition("/")[0]


def _connection(number: int) -> int:
    return number >> COUNT_BITS
