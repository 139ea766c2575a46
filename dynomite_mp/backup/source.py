"""The Redis, Valkey or Redis Cluster that is imported: its address, and the primaries that hold its keys."""

import re
import ssl
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, TypeVar
from urllib.parse import parse_qs, unquote, urlsplit

from dynomite_mp.backup.connection import Connection, Unavailable, port_of
from dynomite_mp.backup.progress import Progress
from dynomite_mp.backup.rdb_file import Batch, is_reserved
from dynomite_mp.backup.replica import RECONNECT_S
from dynomite_mp.backup.servers import Clock, RedisServer
from dynomite_mp.config.values import Address
from dynomite_mp.errors import BackupError
from dynomite_mp.membership.token import hash_key, tagged
from dynomite_mp.node.connections import Destination

SCHEMES: Final = {"redis": False, "valkey": False, "unix": False, "rediss": True, "valkeys": True}  # whether TLS
SLOTS: Final = 16384
NODE_DATABASES: Final = range(16)
RECONNECTS: Final = 60
NODE_ADDRESS: Final = re.compile(r"(.*):(\d+)(?:@\d+)?(?:,([^,]*).*)?")

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Endpoint:
    destination: Destination
    user: str | None = None
    password: str | None = field(default=None, repr=False)
    check: Callable[[Connection], None] = lambda _connection: None
    """Sees each new connection, because a name can be pointed at another server at any time."""

    def connect(self) -> Connection:
        name = f"the source {self.destination.address}"
        connection = Connection.open(name, self.destination, self.user, self.password)
        with connection.closed_on_error():
            self.check(connection)
        return connection


def endpoint_of(url: str, password: str | None, make_context: Callable[[], ssl.SSLContext]) -> Endpoint:
    """No message repeats the URL, which may have a password."""
    try:
        parts = urlsplit(url)
        is_unix = parts.scheme == "unix"
        address = Address("", 0, parts.path) if is_unix else Address(parts.hostname or "", port_of(parts, 6379))
        if parts.scheme not in SCHEMES or not (address.host or address.path):
            raise ValueError
    except ValueError:
        raise BackupError("the source is not a valid URL", "write redis://[USER:PASSWORD@]HOST[:PORT]") from None
    if "db" in parse_qs(parts.query) or (address.path is None and parts.path.strip("/")):
        raise BackupError("the source URL names a database", "leave it out to import all, or give --database")
    destination = Destination(address, make_context() if SCHEMES[parts.scheme] else None, address.host)
    return Endpoint(destination, unquote(parts.username or "") or None, password or unquote(parts.password or ""))


def slot_of(key: bytes) -> int:
    return hash_key("redis_slot", tagged(key, b"{}") or key)


class Source:
    """One server. `slots` is its part of a Redis Cluster as CLUSTER NODES lists it, or empty."""

    def __init__(self, endpoint: Endpoint, slots: Sequence[str], progress: Progress) -> None:
        self.endpoint, self.slots, self._progress = endpoint, sorted(slots), progress
        self.name = " ".join(self.slots) or "all"  # the same after a failover
        self._owned = bytearray(SLOTS)
        for first, _, last in (part.partition("-") for part in slots):
            self._owned[int(first) : int(last or first) + 1] = b"\1" * (int(last or first) + 1 - int(first))
        self.server = RedisServer(endpoint.connect())
        self._is_node = self.ask(RedisServer.is_node)

    def sizes(self, database: int | None) -> dict[int, int]:
        """Return the number of keys of this database, or of each one. An empty database is left out."""
        if self._is_node:
            return self.ask(lambda server: server.counted_sizes(NODE_DATABASES if database is None else [database]))
        return {number: size for number, size in self.ask(RedisServer.sizes).items() if database in (None, number)}

    def write_counts(self) -> dict[bytes, bytes] | None:
        """Return None unless the counts cover every write. A node counts only the writes of its own datastore."""
        return None if self._is_node else self.ask(RedisServer.write_counts)

    def owns(self, key: bytes) -> bool:
        return not is_reserved(key) and (not self.slots or bool(self._owned[slot_of(key)]))

    def owned(self, batch: Batch) -> Batch:
        return [entry for entry in batch if self.owns(entry.key)] if self.slots else batch

    def ask(self, question: Callable[[RedisServer], T]) -> T:
        """Read from the server, on a new connection if the old one is lost."""
        for attempt in range(RECONNECTS):
            try:
                if attempt:
                    self._progress.wait(RECONNECT_S)
                    self.server = RedisServer(self.endpoint.connect())
                return question(self.server)
            except Unavailable as error:
                self.server.connection.close()
                failure = error
        raise BackupError(failure.detail, "run the same command again when the source is back")

    def fetch(self, database: int, keys: Sequence[bytes], clock: Clock) -> Batch:
        return self.ask(lambda server: server.fetch(database, keys, clock))

    def check_slots(self) -> None:
        if self.slots:
            own = next(row for row in self.ask(_cluster_nodes) if "myself" in row[2])
            if sorted(own[8:]) != self.slots:
                raise BackupError(
                    f"the slots of {self.endpoint.destination.address} have changed",
                    "after a failover, run the same command again; after a resharding, add --replace",
                )


def _cluster_nodes(server: RedisServer) -> list[list[str]]:
    return [line.split() for line in server.ask([("CLUSTER", "NODES")])[0].decode().splitlines() if line]


def find_sources(endpoint: Endpoint, progress: Progress) -> list[Source]:
    """Return the server itself, or every primary if it is a node of a Redis Cluster."""
    first = Source(endpoint, (), progress)
    about = first.server.info("server")
    if about.get("server_mode", about.get("redis_mode")) == "sentinel":  # it would pass for an empty server
        first.server.connection.close()
        raise BackupError(
            f"{first.server.connection.name} is a Sentinel, and has no keys",
            "name the primary, which SENTINEL GET-MASTER-ADDR-BY-NAME gives, or one of its replicas",
        )
    if first.server.info("cluster").get("cluster_enabled") != "1":
        return [first]
    with first.server.connection:
        rows = [row for row in _cluster_nodes(first.server) if row[8:]]
    if any(part.startswith("[") for row in rows for part in row[8:]):
        raise BackupError("slots of the source are moving", "import after the resharding ends")
    sources = []
    for row in sorted(rows, key=lambda row: sorted(row[8:])):
        found = NODE_ADDRESS.fullmatch(row[1])
        assert found, row[1]
        host = found[1] or endpoint.destination.address.host
        destination = Destination(Address(host, int(found[2])), endpoint.destination.context, found[3] or host)
        sources.append(Source(replace(endpoint, destination=destination), row[8:], progress))
        sources[-1].check_slots()
    if not sources:
        raise BackupError("the source is a Redis Cluster without any assigned slot")
    return sources
