"""The interface through which a node queries its datastore. DIALECTS has one implementation per kind of datastore.

    config.data_store --DIALECTS--> Dialect --count(), states(keys)--> Question, run by whoever has a connection

Each implementation is a module in this package (redis, memcache). Replication, repair, full sync and start-up use only
this interface and no datastore commands. tests/test_architecture.py checks that.

Client requests do not pass here, and this module opens no connections.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, Protocol

from dynomite_mp.enums import DataStore
from dynomite_mp.store.memcache import Memcache
from dynomite_mp.store.question import ElementPage, Held, Progress, Question, Requests, Value
from dynomite_mp.store.redis import Redis


class Replies(Protocol):
    """Parses the bytes of one connection into replies. Raises DatastoreUnreachable for malformed input."""

    def feed(self, data: bytes, /) -> object: ...
    def gets(self) -> Any:
        """The next one; False when there is none yet."""


class Follower(Protocol):
    """Handles what a datastore sends to its replication source, while this node proxies between the two."""

    is_known: bool
    """It has logged in."""
    is_stranger: bool
    """It is another one, and gets nothing."""

    def feed(self, data: bytes) -> tuple[bytes, bytes]:
        """(what it is answered, what the other one is to hear)."""


class Snapshot(Protocol):
    """Requests and parses a datastore's snapshot. Send `greeting`, wait for its reply, and then send `wish`."""

    greeting: bytes
    wish: bytes
    refusal: bytes
    offset: int | None
    """How far its stream of writes was when the snapshot was taken; None: it has not said so yet."""

    @property
    def is_over(self) -> bool: ...

    def feed(self, piece: bytes) -> tuple[list[bytes], bytes]:
        """The keys that are complete by now and wanted, and a command for each of them."""


class Replication(Protocol):
    """The datastore's native replication, which a node uses for a full sync."""

    # ---- the one that is copied

    def offset(self) -> Question[int]:
        """How far its stream of writes is; -1: it has none, and gives no copy."""

    def hurry(self) -> Question[bytes]:
        """Copies begin at once, without waiting for more of them; for `unhurry`."""

    def unhurry(self, before: bytes) -> Question[None]:
        """They begin as they did before."""

    def snapshot(self, is_wanted: Callable[[bytes], bool]) -> Snapshot: ...

    # ---- the one that becomes a copy

    def settings(self) -> Question[Mapping[str, bytes]]:
        """What `follow` changes, as it is; for `restore`."""

    def follow(self, host: str, port: int, password: str, before: Mapping[str, bytes]) -> Question[None]:
        """Give up all keys for those of the datastore there."""

    def follower(self, password: str) -> Follower: ...
    def progress(self) -> Question[Progress]: ...
    def unfollow(self) -> Question[None]:
        """Keep what has come, and follow nobody."""

    def restore(self, before: Mapping[str, bytes]) -> Question[None]: ...

    # ---- keys that gather aside, unseen, until they take the place of all others

    def open_aside(self) -> Question[int]:
        """A free place for them. StoreError: there is none."""

    def put_aside(self, place: int, keys: Sequence[bytes], commands: bytes) -> Question[None]:
        """What a Snapshot gave. StoreError: the datastore refuses one of them."""

    def swap_aside(self, place: int) -> Question[None]:
        """They are all that it has, at once; what it had is aside."""

    def clear_aside(self) -> Question[None]:
        """Whatever this interface has left there, and nothing of anybody else's."""


class Dialect(Protocol):
    """The queries and commands of one kind of datastore."""

    @property
    def replication(self) -> Replication | None:
        """None: datastores of this kind do not copy each other."""

    @property
    def log_files(self) -> Sequence[str]:
        """Patterns, in its directory: where a managed one writes what it is told as it goes."""

    @property
    def lists_keys_directly(self) -> bool:
        """`page` needs a connection to the datastore itself: another node is called for it."""

    def serving(self, databases: int, /) -> "Dialect":
        """The same, for so many databases; their keys are called as in proto.key_names."""

    def directly(self, asked: Requests) -> Question[list[Any]]:
        """What another node would be asked, on a connection to the datastore itself."""

    # ---- a connection begins

    @property
    def database_probes(self) -> Sequence[bytes]:
        """Requests that show whether the datastore has the databases that the node offers.

        A datastore that has them refuses the first request, which selects an impossible database, and accepts the rest.
        """

    def login(self, user: str | None, password: str | None, /) -> bytes:
        """Empty where none is needed."""

    @property
    def upgrade(self) -> bytes:
        """Asks for the newer protocol, which clients may want; empty: there is none."""

    @property
    def ping(self) -> bytes:
        """Refused by one that is still loading its data."""

    @property
    def limits(self) -> bytes:
        """Asks how large a value it takes."""

    def largest_value(self, reply: bytes, /) -> int:
        """Of the reply to that, in bytes; 0: it does not say."""

    def refusal(self, reply: bytes) -> str:
        """Of a reply to one of these three: what the datastore says against it, or nothing."""

    def backup_filter(self) -> Callable[[bytes], bytes]:
        """Return a filter for the requests of one backup connection. It raises backup_filters.Forbidden."""

    def replies(self) -> Replies: ...
    def fate(self, reply: bytes) -> int:
        """What it says of the request that it answers: bits of errors.Fate."""

    # ---- the whole data set

    def identity(self) -> Question[bytes]:
        """Another one whenever it may hold less than before; for most that is after every start."""

    def shortcoming(self) -> Question[str]:
        """What this datastore lacks for a node of ours, in words; mostly nothing."""

    def ignores_databases(self) -> Question[bool]:
        """Whether the datastore accepts the choice of any database and stays in database 0, as Kvrocks does."""

    def count(self) -> Question[int]:
        """Count the keys of all databases. If the datastore keeps no count, the result is a lower bound."""

    def evicts(self) -> Question[bool]:
        """Whether it drops keys to make room for others."""

    def page(self, cursor: int, keys: int) -> Question[tuple[int, list[bytes]]]:
        """About so many keys, from 0 until the cursor is 0 again. A key may come twice."""

    def told(self, answer: Any, protocol: int) -> bytes:
        """To a client: numbers or keys."""

    def refused(self, why: str) -> bytes:
        """The same of an error."""

    def sizes(self) -> Question[dict[int, int]]:
        """Keys by database; empty ones may be left out."""

    def tallies(self) -> Question[dict[int, tuple[int, int, int]]]:
        """By database: its keys, those of them that expire, and the milliseconds that these have left together."""

    def matching(self, database: int, options: Sequence[bytes], /) -> Question[list[bytes]]:
        """Keys, by a client's pattern. Refused."""

    def page_as_asked(
        self, database: int, cursor: int, options: Sequence[bytes], /
    ) -> Question[tuple[int, list[bytes]]]:
        """As `page`, with a client's options. Refused."""

    def element_page(self, options: Sequence[bytes], /, *, restarts: bool) -> Question[ElementPage]:
        """Read the next page of a client's scan of one key, or the first page if it `restarts`. May raise Refused."""

    def any_key(self, database: int, /) -> Question[bytes | None]: ...

    def end_script(self, is_function: bool = False, /) -> Question[tuple[int, bytes]]:
        """What runs there, as a client wants it ended: the reply that says how that went, and of several the higher
        number counts."""

    # ---- keys

    def exist(self, keys: Sequence[bytes]) -> Question[list[bool | None]]:
        """None: it does not say."""

    def states(self, keys: Sequence[bytes]) -> Question[dict[bytes, Held]]:
        """Without keys that do not exist, or are being written."""

    def value(self, key: bytes) -> Question[Value | None]:
        """None: it does not give it."""

    def elements(self, key: bytes) -> Question[Value | None]:
        """The same, element by element where that says all of it."""

    def put(self, key: bytes, value: Value) -> list[bytes]:
        """The commands that make a datastore hold just this."""


def reply_of(dialect: Dialect, reply: bytes) -> Any:
    """One that came whole, by way of another node."""
    replies = dialect.replies()
    replies.feed(reply)
    return replies.gets()


DIALECTS: Final[Mapping[DataStore, Dialect]] = {
    DataStore.REDIS: Redis(),
    DataStore.MEMCACHE: Memcache(),
}
