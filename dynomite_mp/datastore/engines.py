"""The table of disk engines, and the start-up options of the disk store (dynomite_mp.disk)."""

import json
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Final, NamedTuple


class EngineRow(NamedTuple):
    package: str
    """The package's import name. The extra that installs it has the engine's name."""
    module: str
    has_checksums: bool
    """Its own checksums cover every read."""
    signs_of_damage: tuple[str, ...]
    """Parts of the names or texts of the errors that mean damaged files."""


DAMAGED_EXIT_CODE: Final = 65  # of the disk store; EX_DATAERR
_OF_TABLES: Final = ("Corruption", "No such file or directory", "Input/output error", ".ldb: Invalid argument")
"""The last one comes from a table that is cut."""
_OF_LMDB: Final = (
    "MDB_CORRUPTED", "MDB_INVALID", "MDB_PAGE_NOTFOUND", "MDB_CURSOR_FULL", "MDB_VERSION_MISMATCH", "MDB_INCOMPATIBLE",
    "MDB_MAP_RESIZED", "LMDB data format", "MemoryError: /",
)  # fmt: skip
"""The last four can come from the header. One with a wrong size cannot be mapped, and that error names the folder."""
_OF_BERKELEYDB: Final = ("DBPageNotFoundError", "PANIC: Invalid argument", "BDB1544", "BDB2509", "BDB3037")
"""A missing page, a malformed page, a file that cannot be opened, a lost log, and a file that is cut.

"Run database recovery" by itself may also follow a full disk.
"""

ENGINES: Final = {
    "leveldb": EngineRow("plyvel", "dynomite_mp.disk.engines.leveldb", True, _OF_TABLES),
    "rocksdb": EngineRow("rocksdict", "dynomite_mp.disk.engines.rocksdb", True, _OF_TABLES),
    "lmdb": EngineRow("lmdb", "dynomite_mp.disk.engines.lmdb", False, _OF_LMDB),
    "berkeleydb": EngineRow("berkeleydb", "dynomite_mp.disk.engines.berkeleydb", False, _OF_BERKELEYDB),
    "mysql": EngineRow("pymysql", "dynomite_mp.disk.engines.mysql", True, ()),
}


@dataclass(frozen=True, slots=True)
class DiskOptions:
    engine: str
    directory: Path
    socket_path: str
    workbench: str
    """The path of the helper Valkey or Redis binary."""
    title: str
    cache_bytes: int
    sync_ms: int
    server: str = ""
    """The MySQL server: a socket path, or host and port."""
    user: str | None = None
    password: str | None = field(default=None, repr=False)
    database: str = ""
    tls: dict[str, str | None] | None = field(default=None, repr=False)
    """For MySQL: the paths `ca`, `cert` and `key`, and the key's `password`. None: no TLS is required."""
    value_bytes_max: int = 1 << 30
    """Commands that add to a larger collection are refused."""
    has_replicas: bool = True
    """Other nodes have the keys, so the store may give up the writes behind a damaged part of its journal."""
    drops_damaged_keys: bool = False
    """This start checks every record, and drops the keys of the damaged ones."""
    cluster_names: tuple[str, ...] = ("",)

    @property
    def engine_directory(self) -> Path:
        return self.directory / self.engine

    @classmethod
    def of(cls, text: str) -> "DiskOptions":
        fields = json.loads(text)
        names = tuple(fields.get("cluster_names", ("",)))
        return cls(**fields | {"directory": Path(fields["directory"]), "cluster_names": names})

    def text(self) -> str:
        return json.dumps(asdict(self), default=str)
