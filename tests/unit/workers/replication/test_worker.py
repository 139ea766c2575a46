"""The replication process on its rings, beside a real datastore and alone: what it has of it, it can say."""

import asyncio
from pathlib import Path

import pytest
import uvloop

from dynomite_mp.config.reading import Address
from dynomite_mp.enums import DataStore, Role
from dynomite_mp.replication.repair.comparison import LEAVES
from dynomite_mp.workers.base import DatastoreAddress, WorkerContext
from dynomite_mp.workers.replication.worker import ReplicationWorker
from tests.kit.load.bare_store import BareStore, StoreNotFoundError, find_store_binary
from tests.unit.datastore.redis_link import Link
from tests.unit.workers.admin.admin_node import CONFIG, FakeNode, fake_node


def context(node: FakeNode, store: BareStore, data_dir: Path) -> WorkerContext:
    return WorkerContext(
        role=Role.REPLICATION,
        index=0,
        boot=1,
        config=CONFIG,
        port=node.port(Role.REPLICATION),
        sockets=[],
        lifeline_fd=-1,
        datastore=DatastoreAddress(Address(store.host, store.port), managed=False),
        data_dir=data_dir,
        runtime_dir=data_dir,
        slab_name=node.fabric.name,
        keep_fds=frozenset(),
    )


def test_it_reads_the_datastore_that_the_configuration_names(tmp_path: Path) -> None:
    try:
        find_store_binary()
    except StoreNotFoundError as error:
        pytest.skip(str(error))
    (tmp_path / "spill").mkdir()

    async def talk(node: FakeNode, store: BareStore) -> None:
        worker = ReplicationWorker(context(node, store, tmp_path))
        await worker.start()
        try:
            ask = worker.calls.handlers
            root, keys, _databases = await ask["digest"]("tree", [[0, 2**32 - 1]], 0)
            assert (keys, root != 0) == (100, True)
            rows = await ask["keys_of_bucket"]("tree", range(LEAVES), 0)
            assert {key for key, _digest, _expires_ms in rows} == {b"key:%d" % number for number in range(100)}
        finally:
            await worker.drain(0.1)

    with (
        fake_node(tmp_path) as node,
        BareStore() as store,
        asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner,
    ):
        link = Link(store)
        with link.sock:
            link.call("MSET", *(part for number in range(100) for part in (f"key:{number}", number)))
        assert CONFIG.data_store is DataStore.REDIS
        runner.run(talk(node, store))
