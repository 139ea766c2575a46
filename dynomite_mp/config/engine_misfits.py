"""Settings that contradict the chosen datastore, each with what to do."""

from dynomite_mp.config.settings import Config
from dynomite_mp.config.values import DatastoreEngine, DatastorePersistence, EvictionPolicy
from dynomite_mp.enums import DataStore


def misfits(config: Config) -> dict[str, str]:
    if not config.is_on_disk:
        return {}
    engine, found = config.datastore_engine.value, {}
    if config.data_store is not DataStore.REDIS:
        found["data_store"] = f"{engine} is served to clients of Redis; leave one of the two out"
    if config.datastore_persistence is DatastorePersistence.NONE:
        found["datastore_persistence"] = f"{engine} keeps everything; datastore_sync_ms says how soon"
    if config.datastore_engine is DatastoreEngine.MYSQL and not config.servers:
        found["servers"] = "mysql needs its socket there, such as /run/mysqld/mysqld.sock:1"
    if config.datastore_engine is not DatastoreEngine.MYSQL and config.servers:
        found["servers"] = f"{engine} has its files in data_dir; leave `servers:` out"
    return found


def memory_misfits(config: Config) -> dict[str, str]:
    """Only a managed Valkey or Redis takes a memory limit and an eviction policy from the node."""
    is_set = {
        "datastore_maxmemory_bytes": config.datastore_maxmemory_bytes > 0,
        "datastore_eviction_policy": config.datastore_eviction_policy is not EvictionPolicy.NOEVICTION,
    }
    if config.is_on_disk:
        hint = "a disk engine evicts no keys; datastore_cache_bytes sets its memory"
    elif config.servers:
        hint = "set the limit in the configuration of the datastore under `servers:`"
    elif config.data_store is DataStore.MEMCACHE:
        hint = "use memcached_memory_bytes"
    elif not config.datastore_maxmemory_bytes:
        hint = "set datastore_maxmemory_bytes too"
    else:
        return {}
    return {key: hint for key in is_set if is_set[key]}
