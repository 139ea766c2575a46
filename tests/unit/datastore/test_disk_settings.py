"""What a start says of a `datastore_engine` that does not go with the other settings, the machine or the directory."""

import pytest

from dynomite_mp.config.reading import load
from dynomite_mp.datastore import managed
from dynomite_mp.datastore.engines import ENGINES, DiskOptions
from dynomite_mp.errors import ConfigError, StoreError
from tests.kit.nodes import REPO, conf_text

ADDRESSES = {"listen": "127.0.0.1:8102", "dyn_listen": "127.0.0.1:8101", "tokens": "0"}


def config_of(tmp_path, **conf):
    (tmp_path / "node.yml").write_text(conf_text(ADDRESSES | conf))
    return load(tmp_path / "node.yml")


@pytest.mark.parametrize(
    ("conf", "said"),
    [
        ({"datastore_engine": "mysql"}, "needs its socket"),
        ({"datastore_engine": "lmdb", "servers": ["127.0.0.1:6379:1"]}, "leave `servers:` out"),
        ({"datastore_engine": "lmdb", "data_store": "memcache"}, "clients of Redis"),
        ({"datastore_engine": "lmdb", "datastore_persistence": "none"}, "datastore_sync_ms"),
        ({"datastore_engine": "innodb"}, "'leveldb'"),
        ({"datastore_engine": "lmdb", "datastore_maxmemory_bytes": 1 << 30}, "datastore_cache_bytes"),
        ({"servers": ["127.0.0.1:6379:1"], "datastore_maxmemory_bytes": 1 << 30}, "datastore under `servers:`"),
        ({"data_store": "memcache", "datastore_maxmemory_bytes": 1 << 30}, "memcached_memory_bytes"),
        ({"datastore_eviction_policy": "allkeys-lru"}, "set datastore_maxmemory_bytes too"),
    ],
)
def test_settings_that_contradict_it_are_named(tmp_path, conf, said):
    with pytest.raises(ConfigError, match=said):
        config_of(tmp_path, **conf)


@pytest.mark.parametrize("engine", ENGINES)
def test_each_has_its_file_and_its_extra(engine):
    config = load(REPO / "conf" / f"{engine}.yml")
    assert (config.datastore_engine.value, config.datastore, config.data_dir.name) == (engine, None, engine)
    assert f"\n{engine} = [" in (REPO / "pyproject.toml").read_text()


def test_a_missing_package_names_the_command_that_installs_it(tmp_path, monkeypatch):
    monkeypatch.setitem(ENGINES, "lmdb", ENGINES["lmdb"]._replace(package="no_such_package"))
    with pytest.raises(StoreError, match=r'pip install "dynomite-mp\[lmdb\]"'):
        managed.find_workbench(tmp_path, "lmdb")


def test_the_password_is_in_no_command_line_and_the_directory_stays_with_its_engine(tmp_path):
    config = config_of(tmp_path, datastore_engine="mysql", servers=["/a/socket:1"], datastore_password="secret")
    store = managed.prepare_disk(config, data_dir=tmp_path, runtime_dir=tmp_path)
    options = DiskOptions.of((tmp_path / "datastore.json").read_text())
    assert (options.server, options.password) == ("/a/socket", "secret") and "secret" not in f"{store}{options}"
    assert (tmp_path / "datastore.json").stat().st_mode & 0o077 == 0
    with pytest.raises(StoreError, match=r"is lmdb, but .* written by mysql"):
        managed.find_workbench(tmp_path, "lmdb")
    with pytest.raises(StoreError, match=r"is valkey, but .* written by mysql"):
        managed.find(tmp_path, "aof_everysec")
