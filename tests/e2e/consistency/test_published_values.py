"""A value that a key's lead publishes names the writes that it has, so replicas take it the first time."""

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import hiredis
import pytest

from dynomite_mp.proto.dnode.frames import ExtensionFields, pack_extension
from dynomite_mp.proto.dnode.header import EXTENSION_LEAD
from tests.kit.calls import address_of, with_calls
from tests.kit.cluster import Cluster, figures, lead_first, many, running_cluster
from tests.kit.nodes import Node, wait_for

WRITES = 200  # more than a value names
KEYS = [b"undeclared:%d" % number for number in range(20)]
SCRIPT = b"for _ = 1, 50000 do end for _, key in ipairs(ARGV) do redis.call('incr', key) end"  # it takes a while


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with running_cluster({"dc1": {"r1": "o", "r2": "o", "r3": "o"}}, peer_silence_ms=2000) as running:
        yield running


def counted(nodes: list[Node], name: str) -> int:
    return sum(figures(node)[name] for node in nodes)


def test_of_a_key_that_the_lead_has_copied(cluster: Cluster) -> None:
    nodes = cluster.nodes
    many(nodes[0].connect(), [(b"INCR", b"copied")] * WRITES)
    cluster.wait_quiet()
    skipped, published = counted(nodes, "skipped_writes"), counted(nodes, "published_keys")

    def is_published() -> bool:
        """Else the lead has moved meanwhile, or has kept what it had: it copies once more."""
        if counted(nodes, "published_keys") > published:
            return True
        lead = address_of(lead_first(nodes)[0])
        with_calls(nodes, lambda calls: calls.call(lead, "copy", [b"copied"], (), "", True, timeout_ms=20_000))
        return False

    wait_for(is_published, 30, "the lead to publish its copy", poll_s=0.2)
    assert nodes[0].call("INCR", "copied") == WRITES + 1  # it reaches the others behind the value
    assert counted(nodes, "skipped_writes") == skipped


def test_of_keys_that_scripts_write_without_declaring_them(cluster: Cluster) -> None:
    nodes = cluster.nodes
    lead = lead_first(nodes)[0]
    skipped, published = counted(nodes, "skipped_writes"), counted(nodes, "published_keys")
    is_over = threading.Event()

    def write() -> None:
        with lead.connect() as client:
            while not is_over.is_set():
                assert many(client, [(b"EVAL", SCRIPT, b"1", b"declared", *KEYS)] * 10) == [None] * 10

    async def publish(calls) -> None:
        as_lead = [pack_extension(ExtensionFields(flags=EXTENSION_LEAD))]
        for key in KEYS:  # each meets other scripts on their way
            await calls.ask_many(address_of(lead), [hiredis.pack_command((b"EXISTS", key))], extensions=as_lead)

    with ThreadPoolExecutor(3) as pool:
        writers = [pool.submit(write) for _ in range(3)]
        try:
            wait_for(lambda: lead.call("EXISTS", *KEYS) == len(KEYS), 10, "the first script")
            with_calls(cluster.nodes, publish)
            wait_for(lambda: counted(nodes, "published_keys") >= published + len(KEYS), 10, "the values")
        finally:
            is_over.set()
    for writer in writers:
        writer.result()
    assert counted(nodes, "skipped_writes") == skipped
    cluster.wait_equal(timeout_s=10)
