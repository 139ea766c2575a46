"""A simulated cluster: its nodes, its network, its clients, and what each replica must hold in the end.

What it is not: it decides no fault (faults.py) and reads no scenario (script.py).
"""

import os
import re
import shutil
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from random import Random
from types import TracebackType
from typing import Any, Final, Self

import hiredis

from dynomite_mp.cluster.token import hash_key
from tests.kit.load.replies import Frame

from .clients import SHARED, Client
from .logs import kept
from .node import CLIENTS, Place, SimNode
from .stand_ins import played_by, remembering
from .tellers import ACCOUNTS, Bank, Teller
from .told import Told
from .wires import Wires
from .world import World

TOKENS: Final = 2**32
NEAR_NS, FAR_NS, LOCAL_NS = (100_000, 400_000), (4_000_000, 8_000_000), (20_000, 60_000)
PARCELS_OF_A_REQUEST: Final = 14
"""That it has passed on its ways between client, nodes and datastores, until all is said."""
QUORUM: Final = "DC_SAFE_QUORUM"
"""Who reads at this level sees all that was written at it."""
COMPLAINTS_MOST: Final = 20
SHARED_MEMORY: Final = Path("/dev/shm")

Layout = Mapping[str, Mapping[str, int]]
"""How many nodes each rack of each datacenter has."""


def places_of(layout: Layout) -> list[Place]:
    return [
        Place(dc, rack, (place + 1) * TOKENS // count - 1, f"127.{dc_number}.{rack_number}.{place + 1}")
        for dc_number, (dc, racks) in enumerate(layout.items(), 1)
        for rack_number, (rack, count) in enumerate(racks.items(), 1)
        for place in range(count)
    ]


class Stage:
    """`with Stage(...) as stage:` everything between runs in simulated time, and leaves nothing behind."""

    def __init__(
        self, layout: Layout, rng: Random, settings: Mapping[str, str], clocks_apart_ms: int = 0, remembered: int = 0
    ) -> None:
        self.rng = rng
        self.complaints: list[str] = []
        self.history: list[str] = []
        self.wrong: list[str] = []
        """Replies that their clients could not have got from one datastore."""
        self.late_ns: dict[str, int] = {}
        """What the ways between a node and the others take in addition."""
        self._ambushes: list[Callable[[], Any]] = []
        self.faults = 0
        """That are not mended yet."""
        self.world = World(rng)
        self.wires = Wires(self.world, self._delay_ns)
        self.places = places_of(layout)
        self._hosts = {place.host for place in self.places}
        self.clients: list[Client] = []
        self.tellers: list[Teller] = []
        self.bank = Bank()
        self.nodes: list[SimNode] = []
        self._settings = settings
        self._clocks_apart_ms = clocks_apart_ms
        self._remembered = remembered
        self._shared: Sequence[bytes] = SHARED
        is_quorum = settings.get("read_consistency") == settings.get("write_consistency") == QUORUM
        self._told = Told(0) if is_quorum else Told()
        self._around = ExitStack()

    def __enter__(self) -> Self:
        base = SHARED_MEMORY if SHARED_MEMORY.is_dir() else None
        self._folder = Path(tempfile.mkdtemp(prefix=f"dmp-sim-{os.getpid()}-", dir=base))
        self._around.enter_context(played_by(self.world))
        if self._remembered:
            self._around.enter_context(remembering(self._remembered))
        self._around.enter_context(kept(self._note_log, self.complain))
        for place in self.places:
            others = [other for other in self.places if other is not place]
            folder = self._folder / place.host
            settings = dict(self._settings)
            if self._clocks_apart_ms:
                settings["debug_clock_offset_ms"] = str(self.rng.randint(0, self._clocks_apart_ms))
            self.nodes.append(SimNode(self.world, self.wires, place, others, folder, self.rng, self.complain, settings))
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        try:
            for node in self.nodes:
                node.close_logs()
            self.world.close()
            self.wires.close()
            for node in self.nodes:
                node.close()
        finally:
            self._around.close()
            shutil.rmtree(self._folder)

    def _delay_ns(self, source: str, to: str) -> int:
        """Clients are next to the nodes of their datacenter."""
        low, high = LOCAL_NS if source == to or not to else NEAR_NS if dc_of(source) == dc_of(to) else FAR_NS
        is_late = self.late_ns and source != to and {source, to} <= self._hosts
        late_ns = max(self.late_ns.get(source, 0), self.late_ns.get(to, 0)) if is_late else 0
        return self.rng.randrange(low, high) + late_ns

    def complain(self, text: str) -> None:
        self.note(f"COMPLAINT {text}")
        if len(self.complaints) < COMPLAINTS_MOST:
            self.complaints.append(text)

    def _note_log(self, text: str) -> None:
        self.note(f"{self.world.speaker:18s} {text}")

    def note_wrong(self, text: str) -> None:
        self.note(f"WRONG {text}")
        self.wrong.append(text)

    def note(self, text: str) -> None:
        self.history.append(f"{self.world.now_s:9.4f} {text}")

    # ---- what happens

    def boot(self) -> None:
        for node in self.nodes:
            node.boot()

    def add_clients(self, count: int, pause_s: float, counters: int = 0) -> None:
        only = tuple(b"shared-%d" % number for number in range(counters))
        self._shared = only or SHARED
        for number in range(count):
            host, addresses = self._seat(number)
            client = Client(
                number, host, self.wires, addresses, self.rng, self.note_wrong, self._on_ask, self._told, only
            )
            self.clients.append(client)
            client.start(pause_s)

    def add_tellers(self, count: int, pause_s: float) -> None:
        for number in range(len(self.clients), len(self.clients) + count):
            host, addresses = self._seat(number)
            self.tellers.append(Teller(self.bank, host, self.wires, addresses, self.rng, self._on_ask))
            self.tellers[-1].start(pause_s)

    def _seat(self, number: int) -> tuple[str, list[str]]:
        """A client's host, and its nodes: one of its own, then the others of its datacenter."""
        own = self.places[number % len(self.places)]
        near = [place for place in self.places if place.dc == own.dc and place is not own]
        self.rng.shuffle(near)
        return f"{own.host.rpartition('.')[0]}.{100 + number}", [f"{place.host}:{CLIENTS}" for place in (own, *near)]

    def ambush(self, strike: Callable[[], Any]) -> None:
        """While the next request of any client is on its way: that is when most can go wrong."""
        self._ambushes.append(strike)

    def _on_ask(self) -> None:
        ambushes, self._ambushes = self._ambushes, []
        for strike in ambushes:
            self.wires.after_parcels(self.rng.randrange(PARCELS_OF_A_REQUEST), strike)

    def ask(self, node: SimNode, words: Sequence[str]) -> None:
        """Requests on a connection of their own, each when the one before is answered; the replies are noted."""
        first, _, later = " ".join(words).partition("; ")
        asked, _, wanted = first.partition(" -> ")
        words = asked.split()

        def on_data(data: bytes) -> None:
            self.note(f"{node.place.name} answered {asked}: {data!r}")
            if wanted and data.split()[-1].lstrip(b":") != wanted.encode():
                self.note_wrong(f"{node.place.name} answered {asked} with {data!r}, not {wanted}")
            if later:
                self.ask(node, later.split())
            if (
                words[0] == "INCR"
                and data[:1] == b":"
                and (problem := self._told.given(words[1].encode(), int(data[1:])))
            ):
                self.note_wrong(problem)
            plug.end()

        host = f"{node.place.host.rpartition('.')[0]}.99"
        plug = self.wires.call(host, f"{node.place.host}:{CLIENTS}", on_data, lambda: None)
        plug.send(hiredis.pack_command(tuple(words)))

    # ---- what must hold

    @property
    def is_over(self) -> bool:
        """No fault is left, and no client waits."""
        return not self.faults and all(client.is_done for client in (*self.clients, *self.tellers))

    @property
    def is_calm(self) -> bool:
        """Every node runs and knows that it lacks nothing, and the replicas are equal."""
        return all(node.is_whole for node in self.nodes) and not any(self.differences())

    def not_settled(self) -> Iterator[str]:
        yield from self.differences()
        yield from (f"{node.place.name} does not know that it is whole" for node in self.nodes if not node.is_whole)

    def wrong_replies(self) -> Iterator[str]:
        yield from self.wrong

    def errors(self) -> Iterator[str]:
        for client in self.clients:
            yield from (f"{client.name} was answered {count} times: {why}" for why, count in client.errors.items())

    def owners(self, key: bytes) -> Iterator[SimNode]:
        """The first token at or above the key's, in each rack."""
        tag = re.search(rb"\{(.+?)\}", key) if "hash_tag" in self._settings else None
        token = hash_key("murmur", tag[1] if tag else key)
        racks: dict[tuple[str, str], list[SimNode]] = {}
        for node in self.nodes:
            racks.setdefault((node.place.dc, node.place.rack), []).append(node)
        for rack in racks.values():
            yield next((node for node in rack if node.place.token >= token), rack[0])

    def differences(self) -> Iterator[str]:
        for key in sorted({key for node in self.nodes for key in node.store.keys.values}):
            held = {node.place.name: node.store.keys.get(key) for node in self.owners(key)}
            if len(set(map(repr, held.values()))) > 1:
                yield f"replicas of {key!r} differ: {held}"
            for node in self.nodes:
                if node.place.name not in held and node.store.keys.get(key) is not None:
                    yield f"{node.place.name} has {key!r}, which is not its own"

    def lost_or_doubled(self) -> Iterator[str]:
        """Every replica against the ledgers of the clients."""
        for client in self.clients:
            ledger = client.ledger
            for key in (*ledger.keys, ledger.counter, ledger.list):
                for node in self.owners(key):
                    if problem := ledger.final_problem(key, frame_of(node.store.keys.get(key))):
                        yield f"{node.place.name}: {problem}"
        for key in self._shared:
            entries = [client.ledger.entries[key] for client in self.clients]
            least = sum(entry.acknowledged for entry in entries)
            most = least + sum(entry.maybe_more for entry in entries)
            for node in self.owners(key):
                count = int(node.store.keys.get(key) or 0)
                if not least <= count <= most:
                    yield f"{node.place.name}: {key!r} is {count}, not {least} to {most}"
        for node in self.owners(ACCOUNTS[0]) if self.tellers else ():
            yield from (f"{node.place.name}: {problem}" for problem in self.bank.lost_or_doubled(node.store.keys))

    def half_done(self) -> Iterator[str]:
        for node in self.owners(ACCOUNTS[0]):
            yield from (f"{node.place.name}: {problem}" for problem in self.bank.halves(node.store.keys))


def dc_of(host: str) -> str:
    return host.split(".")[1]


def frame_of(value: Any) -> Frame:
    """As if it had been read by GET or LRANGE."""
    if isinstance(value, list):
        return Frame("*", [Frame("$", item) for item in value])
    return Frame("$", value)
