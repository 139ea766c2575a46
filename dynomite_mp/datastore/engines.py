"""The table of disk engines, and the start-up options of the disk store (dynomite_mp.disk)."""

import json
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Final, NamedTuple


class EngineRow(NamedTuple):
    package: str
    """The package's import name. The extra that installs it has the engine's name."""
    module: str


ENGINES: Final = {
    "leveldb": EngineRow("plyvel", "dynomite_mp.disk.engines.leveldb"),
    "rocksdb": EngineRow("rocksdict", "dynomite_mp.disk.engines.rocksdb"),
    "lmdb": EngineRow("lmdb", "dynomite_mp.disk.engines.lmdb"),
    "berkeleydb": EngineRow("berkeleydb", "dynomite_mp.disk.engines.berkeleydb"),
    "mysql": EngineRow("pymysql", "dynomite_mp.disk.engines.mysql"),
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

    @property
    def engine_directory(self) -> Path:
        return self.directory / self.engine

    @classmethod
    def of(cls, text: str) -> "DiskOptions":
        fields = json.loads(text)
        return cls(**fields | {"directory": Path(fields["directory"])})

    def text(self) -> str:
        return json.dumps(asdict(self), default=str)
