"""Scripts, transactions and commands that travel to the leader as one request, and run in one transaction."""

import contextlib

import pytest

from dynomite_mp.datastore.interface import StoreOptions
from dynomite_mp.datastore.redis.store import RedisStore
from dynomite_mp.datastore.redis.writes import RedisCommands
from dynomite_mp.protocol.log.entries import unpack
from dynomite_mp.protocol.log.slices import as_strings
from dynomite_mp.protocol.redis import transactions
from dynomite_mp.protocol.redis.databases import addressed, named
from dynomite_mp.protocol.redis.framer import replies_from
from dynomite_mp.protocol.redis.requests import request
from tests.e2e.log.stage import PATIENT, log_stage
from tests.kit.cluster import many
from tests.kit.load.bare_store import BareStore
from tests.kit.load.disk_store import Engines
from tests.kit.nodes import Resp

INCR = "return redis.call('INCR', KEYS[1])"
MIXED = [
    request("INCR", "n"),
    request("EVAL", INCR, 1, "n"),
    request("EVAL", INCR, 1, "n"),
    transactions.wrap([b"n"], transactions.PLAIN, [request("INCR", "n"), request("GET", "n")]),
    addressed(request("INCR", "n"), 1),
    request("DECR", "n"),
]
REPLIES = (b":1\r\n", b":2\r\n", b":3\r\n", b"*2\r\n:4\r\n$1\r\n4\r\n", b":1\r\n", b":3\r\n")
END = b"$3\r\nend\r\n"


@pytest.fixture
def store():
    with BareStore() as bare, Resp(bare.host, bare.port) as client:
        yield client


def new_executor():
    return RedisStore("shard", lambda _: True, StoreOptions()).executor()


def run(client, commands, executor=None):
    """Return the work of a leader's executor, after its transaction."""
    assert RedisCommands.joining(as_strings(commands), 0) == len(commands)
    executor = executor or new_executor()
    work = executor.prepare_run(commands, 2, 0)
    job, replies = executor.run([work], b"record", lambda: 0), None
    with contextlib.suppress(StopIteration):
        while True:
            client.sock.sendall(job.send(replies).payload + request("ECHO", "end"))
            received = b""
            while not received.endswith(END):
                received += client.sock.recv(65536)
            replies = replies_from(received, 0)[:-1]
    return work


def calls_of(client, command):
    found = client.call("INFO", "commandstats").partition(b"cmdstat_%b:calls=" % command)[2]
    return int(found.partition(b",")[0] or 0)


def test_each_has_its_own_reply_and_its_writes_in_order(store):
    work = run(store, MIXED)
    assert unpack(work.reply) == REPLIES
    assert [write[2] for write in work.writes] == [(b"n",)] * 4 + [(named(1, b"n"),), (b"n",)]
    assert (calls_of(store, b"eval"), calls_of(store, b"evalsha")) == (1, 1)


def test_a_datastore_that_refuses_evalsha_gets_every_script_as_text(store):
    assert store.call("ACL", "SETUSER", "default", "-evalsha") == b"OK"
    assert unpack(run(store, MIXED).reply) == REPLIES


def test_every_call_of_a_script_that_does_not_compile_gets_that_error(store):
    first, second, other = unpack(run(store, [request("EVAL", "return (", 1, "n")] * 2 + MIXED[:1]).reply)
    assert first == second and b"Error compiling" in first and other == b":1\r\n"


def test_a_command_that_the_datastore_refuses_fails_alone(store):
    assert store.call("ACL", "SETUSER", "default", "-decr", "-get") == b"OK"
    replies = unpack(run(store, MIXED).reply)
    assert [reply[:6] for reply in replies] == [*REPLIES[:3], b"-EXECA", b":1\r\n", b"-NOPER"]


def test_a_full_datastore_refuses_each_write_by_itself(store):
    assert store.call("SET", "n", 7) == b"OK" and store.call("CONFIG", "SET", "maxmemory", 1) == b"OK"
    *refusals, taken = unpack(run(store, [*MIXED, request("GETDEL", "n")]).reply)
    assert all(reply.startswith(b"-") and b"OOM" in reply for reply in refusals) and len(refusals) == len(MIXED)
    assert taken == b"$1\r\n7\r\n"


def test_pipelined_scripts_reach_every_rack_of_a_disk_engine():
    with contextlib.closing(Engines()) as engines, log_stage(prepare=engines.giving(["lmdb"] * 3), **PATIENT) as stage:
        with stage.cluster.nodes[0].connect(30) as client:
            assert many(client, [(b"EVAL", INCR.encode(), b"1", b"n")] * 50) == list(range(1, 51))
        stage.cluster.wait_equal()


@pytest.mark.parametrize("call", ["call", "pcall"])
def test_a_getex_of_another_type_in_a_script_is_kept_for_a_late_set(store, call):
    script, executor = f"return redis.{call}('GETEX', KEYS[1], 'EX', 900)", new_executor()
    work = run(store, [request("RPUSH", "k", 1), request("EVAL", script, 1, "k")], executor)
    assert (unpack(work.reply)[1][:10], len(work.writes)) == (b"-WRONGTYPE", 1)
    assert executor.attempts == {0: [(1, request("GETEX", "k", "EX", 900))]}
