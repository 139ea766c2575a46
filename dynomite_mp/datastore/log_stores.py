"""The kinds of datastore that the replication log can run on."""

from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from dynomite_mp.datastore.client_commands import Commands
from dynomite_mp.datastore.interface import Datastore, Job, StoreOptions
from dynomite_mp.datastore.memcached.store import MemcacheStore
from dynomite_mp.datastore.memcached.transactions import ITEMS_PER_SHARD
from dynomite_mp.datastore.memcached.writes import MemcacheCommands
from dynomite_mp.datastore.redis.existing_databases import first_missing
from dynomite_mp.datastore.redis.store import RedisStore
from dynomite_mp.datastore.redis.writes import RedisCommands
from dynomite_mp.enums import DataStore
from dynomite_mp.protocol.redis.commands import COMMAND_BY_NAME, COMMANDS
from dynomite_mp.protocol.redis.databases import anchor
from dynomite_mp.protocol.redis.requests import request


class LogStore(NamedTuple):
    commands: Commands
    datastore: Callable[[str, Callable[[bytes], bool], StoreOptions], Datastore]
    """Creates the Datastore from a shard's name, a test for the shard's keys, and the options."""
    await_id: int
    """The command by which a blocked client asks a replica to report the next write of a key; 0: none."""
    records: int
    """The replies to Commands.forget for one shard."""
    statistics: bytes
    """The request whose reply has the number and the size of the keys."""
    missing_database: Callable[[int], Job[int]] | None = None
    """Finds the first of so many databases that the datastore is missing, or 0. None: this kind has no databases."""
    key_in: Callable[[int], bytes] = anchor
    """Returns a key with the token of that database, if this kind has databases."""


LOG_STORES: Final[Mapping[DataStore, LogStore]] = {
    DataStore.REDIS: LogStore(
        RedisCommands(), RedisStore, COMMANDS.index(COMMAND_BY_NAME["dyno:await"]) + 1, 1, request(b"INFO"),
        first_missing,
    ),
    DataStore.MEMCACHE: LogStore(MemcacheCommands(), MemcacheStore, 0, ITEMS_PER_SHARD, b"stats\r\n"),
}  # fmt: skip
