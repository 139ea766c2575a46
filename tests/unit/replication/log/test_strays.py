"""A script changes a key of another shard, whose replica reads that key before the script's reply has arrived."""

from types import SimpleNamespace

import msgpack
import pytest

from dynomite_mp.datastore.interface import ALL_KEYS
from dynomite_mp.datastore.redis.script_journal import record_in
from dynomite_mp.datastore.work import Applied
from dynomite_mp.protocol.log.entries import MODIFY, Entry
from dynomite_mp.protocol.log.messages import Fetch
from dynomite_mp.protocol.log.moves import Pulled
from dynomite_mp.protocol.redis.script_probes import JOURNAL_MARK, UNKNOWN_KEYS
from dynomite_mp.replication.moves.transfer import Transfer
from tests.sim.log.runs import ask, settle, started
from tests.sim.log.scripts import leader_first, replica_of, stored


def during_script():
    world = started()
    machines = leader_first(world)
    ask(machines[0], "SET", "a", "good", level="DC_QUORUM")
    settle(world)
    replica = replica_of(machines[1])
    script = SimpleNamespace(began_at={replica: replica.copy.log.last}, leading_job=object(), is_open=True)
    replica.siblings, script.siblings, script.copy = [script], [replica], replica.copy
    machines[1].store.execute([b"SET", b"a", b"stray"], 0)
    return world, machines, replica, script


@pytest.mark.parametrize("has_crashed", [False, True])
def test_a_follower_reloads_what_it_has_computed_from_the_key(has_crashed):
    world, machines, replica, script = during_script()
    for keys in ("ab", "bc"):
        assert ask(machines[0], "RENAME", *keys, level="DC_QUORUM") == b"OK"
    settle(world)
    assert stored(machines[1], "c") == b"stray"
    if has_crashed:
        script.leading_job = None
    replica.strays.reload([b"a"])
    world.run(1)
    assert [(stored(one, "a"), stored(one, "c")) for one in machines] == [(None, b"good")] * 3


@pytest.mark.parametrize("has_strays", [False, True])
def test_a_follower_sends_values_only_after_the_script_has_left_them_alone(has_strays):
    def read():
        answers.append((yield from replica.source.read("other", Fetch(0, 1, [b"a"], None, 10, False))))

    (world, _, replica, script), answers = during_script(), []
    replica.add_task(read())
    world.run(0.2)
    assert not answers
    if has_strays:
        replica.strays.reload([b"a"])
    script.leading_job = None
    world.run(0.2)
    assert [one is None for one in answers] == [has_strays]


@pytest.mark.parametrize(("jobs", "dirty"), [(0, [b"a", b"b"]), (1, [b"a", b"b"]), (2, [b"a"])])
def test_a_future_owner_reloads_what_it_has_computed_from_the_key(jobs, dirty):
    def apply(*_arguments):
        yield from ()
        return Applied()

    transfer = Transfer("dc1/s", "s", (), lambda key: key != b"other", 1, is_limited=False)
    entry = Entry(1, 2, 0, [(0, 0, 0, None, [(MODIFY, 0, (b"a", b"b"), b"rename", b"", 0)], 0)])
    list(transfer.take(SimpleNamespace(apply=apply), b"", None, Pulled(1, (1, 2), 0, [msgpack.packb(entry)], None)))
    for _ in range(jobs):
        transfer.forget_links()
    assert (transfer.reload([b"a", b"other"]), list(transfer.dirty)) == ([b"other"], dirty)


def test_a_lost_connection_does_not_cancel_the_reload():
    world, machines, replica, _ = during_script()
    replica.strays.reload([b"a"])
    replica.pump()
    assert replica.has_job
    machines[1].close_store_connections()
    world.run(1)
    assert stored(machines[1], "a") == b"good"


def test_a_crash_does_not_cancel_the_reload():
    world, machines, replica, _ = during_script()
    replica.copy.on_strays([b"a"])
    replica.stray_keys.clear()  # only the record of the script's replica is left, which this one stands for
    replica.add_task(replica.copy.save())
    world.run(0.5)
    assert stored(machines[1], "a") == b"stray"
    machines[1].kill()
    machines[1].start()
    settle(world)
    assert stored(machines[1], "a") == b"good"


def test_a_journal_with_unknown_keys_still_names_those_of_other_shards():
    journal = b"".join(map(msgpack.packb, (0, b"other", UNKNOWN_KEYS, b"")))
    found = record_in(JOURNAL_MARK + (6).to_bytes(4) + b"record" + journal, lambda key: key != b"other")
    assert (found, found.other_keys, found.strays) == (b"record", [ALL_KEYS], [b"other"])
