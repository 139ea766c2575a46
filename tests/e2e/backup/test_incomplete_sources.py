"""A replica that is missing keys is no source of a backup, even if it is in sync whenever it is asked."""

import pytest

from dynomite_mp.backup import create
from dynomite_mp.backup.currency import doubt_in
from dynomite_mp.backup.progress import now_ms, time_text
from dynomite_mp.replication.log.stored_state import ballot_in
from tests.kit import damage
from tests.kit import rdb_values as kit
from tests.kit.admin_port import document
from tests.kit.cluster import LAYOUTS, contents, counters_of, is_normal, running_cluster
from tests.kit.nodes import wait_for
from tests.kit.transfers import Command, at, fails, succeeds, tool

KEYS = 200


@pytest.fixture(scope="module")
def cluster():
    with running_cluster(LAYOUTS["1x3"]) as cluster:
        with cluster.nodes[0].connect(30) as link:
            kit.run(link, [("SET", f"key:{number}", number) for number in range(KEYS)])
        yield cluster


@pytest.fixture
def follower(cluster):
    cluster.wait_leading()
    cluster.wait_equal()
    leader = cluster.leader_of(b"key")
    found = next(node for node in cluster.nodes if node is not leader)

    def is_current():  # after an earlier test's sync, a backup would choose another source
        is_serving = document(found, "/backup/node")["state"] == "NORMAL"
        return is_serving and not doubt_in(document(found, "/health/cluster"))

    wait_for(is_current, 30)
    return found


def flush_datastore(node):
    """Return the time of the flush, once the node has all keys again."""
    syncs = counters_of(node)["log_full_syncs"]
    with node.store() as store:
        store.call("FLUSHALL")
    flushed_ms = now_ms()
    wait_for(lambda: counters_of(node)["log_full_syncs"] > syncs and len(contents(node)) == KEYS, 60, "the full sync")
    wait_for(lambda: is_normal(node), 60, "the state NORMAL")
    return flushed_ms


def test_a_full_sync_ends_the_change_log(follower, tmp_path):
    def spans():
        return [row.get("restorable") for row in tool("backup", "list", tmp_path).get("backups", ())]

    with Command("backup", "create", tmp_path, "--follow", "--interval", 0.1, *at(follower)) as recording:
        wait_for(lambda: any(spans()), 60, "the change log", poll_s=0.1)
        flushed = time_text(flush_datastore(follower))
        wait_for(lambda: any(spans()[1:]), 60, "the next backup", poll_s=0.1)
        assert recording.stop()["keys"] == KEYS
    assert flushed in fails("export", tmp_path, tmp_path / "dump.rdb", "--at", flushed)


def test_another_rack_is_read_after_a_full_sync_at_the_source(follower, tmp_path, monkeypatch):
    start, flushes = create._Source.start, [follower]

    def start_and_flush(source, **options):
        start(source, **options)
        if flushes:
            with follower.store() as store:  # a flush would end a snapshot that is being made, and its connection
                wait_for(lambda: b"rdb_bgsave_in_progress:0" in store.call("INFO", "persistence"), 30, "the snapshot")
                wait_for(lambda: b"state=wait_bgsave" not in store.call("INFO", "replication"), 30, "the snapshot")
            flush_datastore(flushes.pop())

    monkeypatch.setattr(create._Source, "start", start_and_flush)
    result = succeeds("backup", "create", tmp_path, *at(follower))
    # The node reports its state once a second, so the backup may notice either the sync or the state during it.
    assert result["keys"] == KEYS and any("while it was read" in note for note in result["notes"]), str(result)


def may_have_evicted(node):
    return ballot_in(damage.log_files(node, "ballot")[0].read_bytes()).may_have_evicted


def test_the_only_replica_that_evicts_is_no_source_and_gets_its_keys_back(follower, tmp_path):
    def set_eviction(limit, policy):
        with follower.store() as store:
            kit.run(store, [("CONFIG", "SET", "maxmemory", limit), ("CONFIG", "SET", "maxmemory-policy", policy)])
        wait_for(lambda: (document(follower, "/backup/node")["evicted_keys"] is None) == (not limit), 30)

    set_eviction(1 << 30, "allkeys-lru")
    try:
        with follower.store() as store:  # as an eviction does
            store.call("DEL", *(f"key:{number}" for number in range(KEYS // 2)))
        assert succeeds("backup", "create", tmp_path, *at(follower))["keys"] == KEYS
        wait_for(lambda: may_have_evicted(follower), 30, "the node to store that it evicts")
    finally:
        set_eviction(0, "noeviction")
    wait_for(lambda: len(contents(follower)) == KEYS, 60, "the reload")
