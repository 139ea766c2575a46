"""Settings that contradict a `datastore_engine` on disk, each with what to do."""

from dynomite_mp.config.settings import Config
from dynomite_mp.config.values import DatastoreEngine, DatastorePersistence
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
