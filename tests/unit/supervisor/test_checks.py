"""`conf check` and a start find the same."""

from pathlib import Path

import pytest

from dynomite_mp.config.reading import ConfigError, build
from dynomite_mp.datastore import managed
from dynomite_mp.enums import Role
from dynomite_mp.errors import DynomiteError, StoreError, TopologyError
from dynomite_mp.ipc.wiring import expand, size_keys
from dynomite_mp.supervisor.checks import check

NODE = {"listen": "10.0.0.1:8102", "dyn_listen": "10.0.0.1:8101", "datacenter": "dc1", "rack": "r1", "tokens": "0"}
STORE = {"servers": ("127.0.0.1:6379:1",)}
DOCKER_BYTES = 64_000_000  # of /dev/shm, unless told otherwise


def test_a_node_with_a_datastore_of_its_own(tmp_path: Path) -> None:
    check(build({**NODE, "data_dir": str(tmp_path)}))
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    ("more", "problem", "text"),
    [
        ({"dyn_seeds": ("10.0.0.2:8101:r1:dc1:0",)}, TopologyError, "token 0 belongs to"),
        ({"secure_server_option": "datacenter", "pem_key_file": "/nowhere/key.pem"}, ConfigError, "/nowhere/key.pem"),
    ],
)
def test_what_no_second_start_repairs(more: dict[str, str], problem: type[DynomiteError], text: str) -> None:
    with pytest.raises(problem, match=text):
        check(build({**NODE, **STORE, **more}))


def test_no_datastore_on_this_machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dynomite_mp.datastore.managed.bundled_binary", lambda: None)
    with pytest.raises(StoreError, match="no datastore server was found"):
        check(build({**NODE, "data_dir": str(tmp_path)}), {"PATH": str(tmp_path)})


@pytest.mark.parametrize(("server", "persistence"), [("redis", "aof_everysec"), ("lmdb", "journal")])
def test_memcached_does_not_hide_the_keys_of_another_server(tmp_path: Path, server: str, persistence: str) -> None:
    (directory := managed.directory_of(tmp_path)).mkdir()
    managed.write_record(directory, managed.StoreRecord(server, (7, 0, 0), persistence))
    with pytest.raises(StoreError, match=f"was written by {server}"):
        check(build({**NODE, "data_dir": str(tmp_path), "data_store": "1"}))


def test_a_variable_is_no_host() -> None:
    with pytest.raises(ConfigError, match="nothing in this file is replaced"):
        build({**NODE, "dyn_listen": "${HOST}:8101"})


@pytest.mark.parametrize("io_workers", [1, 2, 3])
def test_the_rings_of_a_default_node_fit_into_a_default_container(io_workers: int) -> None:
    config = build(NODE)
    rings = expand(io_workers, {key: getattr(config, key) for key in size_keys()})
    assert {ring.consumer.role for ring in rings} > {Role.IO, Role.REPLICATION}
    assert sum(ring.capacity_bytes for ring in rings) < DOCKER_BYTES * 0.9
