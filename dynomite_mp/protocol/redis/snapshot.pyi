from typing import final

FLAGS_FIELD: bytes
"""Name of the AUX field that gives the memcached flags of the next key. Redis and Valkey ignore it."""

def crc64(data: bytes, before: int = 0) -> int:
    """Return the checksum of RDB files and DUMP payloads; `before` is that of the preceding bytes."""

def length_at(data: bytes, at: int) -> tuple[int, int]:
    """Return the RDB length at this position, and the position after it. Raises StoreError."""

def string_at(data: bytes, at: int) -> tuple[bytes, int]:
    """Return the RDB string at this position, and the position after it. Raises StoreError."""

@final
class RdbEntry:
    """One key."""

    def __init__(self, database: int, key: bytes, dump: bytes, expires_ms: int = 0, flags: int = 0) -> None: ...
    @property
    def database(self) -> int: ...
    @property
    def key(self) -> bytes: ...
    @property
    def dump(self) -> bytes:
        """The value as a DUMP payload. Where that is safe, the reader gives it the oldest version that has its type."""
    @property
    def expires_ms(self) -> int:
        """Unix time; 0: never."""
    @property
    def flags(self) -> int:
        """The flags of a memcached item."""

@final
class RdbReader:
    """Reads one RDB file or snapshot, in pieces of any size."""

    @property
    def header(self) -> bytes: ...
    @property
    def is_over(self) -> bool:
        """Whether the end was read and the checksum matched."""
    @property
    def rest(self) -> bytes:
        """What was fed after the end."""
    @property
    def libraries(self) -> list[bytes]:
        """The code of the function libraries. They precede all keys."""
    @property
    def stream_database(self) -> int:
        """The database in which the replication stream continues. A replica sends no SELECT after its snapshot."""
    @property
    def has_module_data(self) -> bool:
        """Whether a module stored data outside keys. The reader skips it."""
    def feed(self, piece: bytes) -> list[RdbEntry]:
        """Return the keys that this piece completes, of all databases. Raises StoreError."""
