"""Reads the snapshot of a disk store, which has no PSYNC."""

from collections.abc import Iterator
from typing import Final

from dynomite_mp.backup.connection import is_error
from dynomite_mp.backup.progress import Progress
from dynomite_mp.backup.rdb_file import Batch, is_reserved, packed_string, sealed
from dynomite_mp.backup.servers import OLDEST_RDB_VERSION, RedisServer
from dynomite_mp.datastore.disk_notices import SNAPSHOT
from dynomite_mp.protocol.redis.snapshot import RdbEntry

POLL_S: Final = 0.05


def begin(server: RedisServer, progress: Progress) -> bool:
    """Return False for another kind of server, an earlier release, or a store that cannot make a checkpoint."""
    if "disk_snapshots" not in server.info("persistence"):
        return False
    while (reply := server.connection.pipeline([(SNAPSHOT, 0)])[0]) == 0:
        progress.wait(POLL_S)
    return not is_error(reply)


def batches(server: RedisServer, most: int) -> Iterator[Batch]:
    while (page := server.ask([(SNAPSHOT, most)])[0]) is not None:
        yield [
            RdbEntry(database, key, _dump_of(value) if is_string else value, expires_ms)
            for database, key, expires_ms, is_string, value in page
            if not is_reserved(key)
        ]


def _dump_of(string: bytes) -> bytes:
    return sealed(b"\0" + packed_string(string), OLDEST_RDB_VERSION)
