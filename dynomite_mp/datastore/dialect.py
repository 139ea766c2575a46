"""The interface through which a node queries its datastore. DIALECTS has one implementation per kind of datastore.

    config.data_store --DIALECTS--> Dialect --count(), states(keys)--> Question, run by whoever has a connection

Each implementation is a module in this package (redis, memcache). Replication, repair, full sync and start-up use only
this interface and no datastore commands. tests/test_architecture.py checks that.

Client requests do not pass here, and this module opens no connections.
"""

import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, Protocol

from dynomite_mp.datastore.memcached.dialect import Memcache
from dynomite_mp.datastore.question import ElementPage, Held, Question, Requests, Value
from dynomite_mp.datastore.redis.dialect import Redis
from dynomite_mp.enums import DataStore


class Replies(Protocol):
    """Parses the bytes of one connection into replies. Raises DatastoreUnreachable for malformed input."""

    def feed(self, data: bytes, /) -> object: ...
    def gets(self) -> Any:
        """Return the next reply, or False if none is complete yet."""


class Dialect(Protocol):
    """The queries and commands of one kind of datastore."""

    @property
    def log_files(self) -> Sequence[str]:
        """Glob patterns for the append-only files of a managed datastore, relative to its directory."""

    @property
    def lists_keys_directly(self) -> bool:
        """Whether `page` needs a direct connection to the datastore. If so, a peer must run it on request."""

    def serving(self, databases: int, /) -> "Dialect":
        """Return the dialect for this many databases. Their keys are named as in protocol.key_names."""

    def database_of(self, name: bytes, /) -> int:
        """Return the database of a key that `page` has named."""

    def directly(self, asked: Requests) -> Question[list[Any]]:
        """Run requests in the form that nodes use on a direct connection to the datastore."""

    # ---- a connection begins

    @property
    def database_probes(self) -> Sequence[bytes]:
        """Requests that show whether the datastore has the databases that the node offers.

        A datastore that has them refuses the first request, which selects an impossible database, and accepts the rest.
        """

    def login(self, user: str | None, password: str | None, /) -> bytes:
        """Return the authentication request, or b"" if none is needed."""

    @property
    def upgrade(self) -> bytes:
        """The request that switches to the newer protocol version, or b"" if there is none."""

    @property
    def ping(self) -> bytes:
        """A ping request. A datastore that is still loading its data refuses it."""

    @property
    def limits(self) -> bytes:
        """The request for the datastore's limit on value size."""

    def largest_value(self, reply: bytes, /) -> int:
        """Return the limit in bytes from the reply to `limits`, or 0 if it is unknown."""

    def refusal(self, reply: bytes) -> str:
        """Return the error text of a reply to `login`, `upgrade` or `ping`, or "" for a success."""

    def naming(self, name: str, /) -> bytes:
        """Return the request that names this connection, or b"" if connections have no names. The reply is one line."""

    @property
    def connections(self) -> bytes:
        """The request that lists the datastore's connections, or b"" if they have no names."""

    def connection_names(self, reply: Any, idle_s: int, /) -> list[str]:
        """Return the names of the connections that were used within `idle_s`, from the reply to `connections`."""

    def backup_filter(self) -> Callable[[bytes], bytes]:
        """Return a filter for the requests of one backup connection. It raises backup_filters.Forbidden."""

    def replies(self) -> Replies: ...
    def fate(self, reply: bytes) -> int:
        """Return the bits of errors.Fate for a reply."""

    # ---- the whole data set

    def identity(self) -> Question[bytes]:
        """Return an id that changes whenever the datastore may have lost data. For most, that is at every start."""

    def version(self) -> Question[bytes]:
        """Return a text that is equal for servers of the same kind and release."""

    def shortcoming(self) -> Question[str]:
        """Describe what makes this datastore unsuitable for a node, or return ""."""

    def stored_positions(self) -> Question[dict[bytes, bytes]]:
        """Return some records of the replication log by name, of any shards. The datastore may show none."""

    def ignores_databases(self) -> Question[bool]:
        """Whether the datastore accepts the choice of any database and stays in database 0, as Kvrocks does."""

    def count(self) -> Question[int]:
        """Count the keys of all databases. If the datastore keeps no count, the result is a lower bound."""

    def evicts(self) -> Question[bool]:
        """Whether it drops keys to make room for others."""

    def page(self, cursor: int, keys: int) -> Question[tuple[int, list[bytes]]]:
        """Return the next cursor and about `keys` keys. A scan starts and ends at cursor 0, and may repeat keys."""

    def told(self, answer: Any, protocol: int) -> bytes:
        """Encode numbers or keys as a reply for a client."""

    def refused(self, why: str) -> bytes:
        """Encode an error as a reply for a client."""

    def sizes(self) -> Question[dict[int, int]]:
        """Return the number of keys in each database. Empty databases may be omitted."""

    def tallies(self) -> Question[dict[int, tuple[int, int, int]]]:
        """Return for each database: its keys, its expiring keys, and the sum of their TTLs in ms."""

    def matching(self, database: int, options: Sequence[bytes], /) -> Question[list[bytes]]:
        """Return the keys that match a client's pattern. May raise Refused."""

    def page_as_asked(
        self, database: int, cursor: int, options: Sequence[bytes], /
    ) -> Question[tuple[int, list[bytes]]]:
        """Like `page`, with a client's options. May raise Refused."""

    def element_page(self, options: Sequence[bytes], /, *, restarts: bool) -> Question[ElementPage]:
        """Read the next page of a client's scan of one key, or the first page if it `restarts`. May raise Refused."""

    def any_key(self, database: int, /) -> Question[bytes | None]: ...

    def end_script(self, is_function: bool = False, /) -> Question[tuple[int, bytes]]:
        """Kill the running script or function. Return a rank and the reply; among nodes, the highest rank wins."""

    # ---- keys

    def exist(self, keys: Sequence[bytes]) -> Question[list[bool | None]]:
        """Tell whether each key exists. None means that the datastore did not say."""

    def states(self, keys: Sequence[bytes], detail: int = 0) -> Question[dict[bytes, Held]]:
        """Return the digest and expiry of each key. Keys that are missing or being written are omitted.

        `detail` is a question.Detail. The values are read in batches of at most question.BATCH_BYTES.
        """

    def value(self, key: bytes) -> Question[Value | None]:
        """Read a key for copying. Return None if the datastore refuses."""

    def elements(self, key: bytes) -> Question[Value | None]:
        """Like `value`, but as a list of elements if those describe the value completely."""

    def put(self, key: bytes, value: Value) -> list[bytes]:
        """Return the commands that replace the key by this value."""


def reply_of(dialect: Dialect, reply: bytes) -> Any:
    """Parse one complete reply that came through another node."""
    replies = dialect.replies()
    replies.feed(reply)
    return replies.gets()


DIALECTS: Final[Mapping[DataStore, Dialect]] = {
    DataStore.REDIS: Redis(),
    DataStore.MEMCACHE: Memcache(time.time),
}
