"""A disk store that works sends heartbeats during a long turn. One that is stuck sends none."""

import os
import signal
import time

import psutil
import pytest

from tests.kit.cluster import many
from tests.kit.freezing import freeze
from tests.kit.load.disk_store import DiskStore

SLOW_SAVE = """
import ctypes
from dynomite_mp.disk.other_commands import OtherCommands
save = OtherCommands._save
OtherCommands._save = lambda self, *rest: [{}, save(self, *rest)][1]
"""
WORK, HANG = "sum, range(150_000_000)", "ctypes.PyDLL(None).sleep, 1"  # both hold the GIL
LOOP = "local began = os.clock() repeat {} until os.clock() > began + {}"
PAUSING = LOOP.format("redis.call('GET', math.random())", 0.7)


def notices_during(store, action):
    with store, store.connect() as listener, store.connect() as client:
        client.sock.settimeout(100)
        listener.call("CLIENT", "CAPA", "large-values")
        action(client)
        listener.send("ECHO", "end")
        return list(iter(listener.reply, b"end"))


@pytest.mark.parametrize("step", [WORK, HANG])
@pytest.mark.parametrize("thread", ["(lambda step, size: step(size))({})", "self._upkeep._writer.submit({}).result()"])
def test_an_unannounced_step_has_heartbeats_only_if_it_works(tmp_path, thread, step):
    store = DiskStore("lmdb", tmp_path)
    store.preamble = SLOW_SAVE.format(thread.format(step))
    notices = notices_during(store, lambda client: client.call("BGSAVE"))
    assert notices[-1:] == ([0] if step == WORK else [])


def test_many_short_scripts_have_heartbeats(tmp_path):
    commands = [("MULTI",), *[("EVAL", LOOP.format("", 0.02), 0)] * 50, ("EXEC",)]
    assert len(notices_during(DiskStore("lmdb", tmp_path), lambda client: many(client, commands))) > 2


def test_the_pauses_of_a_script_have_heartbeats(tmp_path):
    assert len(notices_during(DiskStore("lmdb", tmp_path), lambda client: client.call("EVAL", PAUSING, 0))) > 2


@pytest.mark.parametrize("script", [LOOP.format("", 0.7), f"{LOOP.format('', 3.3)} {PAUSING}"], ids=["plain", "pauses"])
def test_a_script_in_a_loop_has_none(tmp_path, script):
    """A script that pauses for new keys may be finite. It counts as a loop once it has used its share of CPU time."""
    notices = notices_during(DiskStore("lmdb", tmp_path), lambda client: client.call("EVAL", script, 0))
    assert len(notices) <= 2  # its end may count


COSTLY_PAUSES = """
from dynomite_mp.disk import large_values, script_calls
large_values.SCRIPT_CPU_US = 100_000
call, request = script_calls.ScriptCalls.__call__, script_calls.request
work = [request("SET", "a", "a" * 1000), request("LCS", "a", "a", "LEN")]
script_calls.ScriptCalls.__call__ = lambda self, *rest: self._loans._bench.must(work) and call(self, *rest)
"""


def test_loading_keys_uses_none_of_a_scripts_cpu_time(tmp_path):
    store = DiskStore("lmdb", tmp_path)
    store.preamble = COSTLY_PAUSES
    assert len(notices_during(store, lambda client: client.call("EVAL", PAUSING, 0))) > 2


COSTLY_SCANS = """
from dynomite_mp.disk import large_values, listing
large_values.SCRIPT_CPU_US = 20_000
scan = listing.Listing.scan
listing.Listing.scan = lambda self, *rest: sum(range(500_000)) and scan(self, *rest)
"""


@pytest.mark.parametrize("cursor", ["0", "n"])
def test_a_scan_in_a_script_has_heartbeats_only_while_its_cursor_advances(tmp_path, cursor):
    store = DiskStore("lmdb", tmp_path)
    store.preamble = COSTLY_SCANS if cursor == "0" else COSTLY_SCANS.replace("20_000", "300_000")
    script = f"for n = 1, 200 do redis.call('SCAN', {cursor}) end"
    assert (len(notices_during(store, lambda client: client.call("EVAL", script, 0))) > 2) == (cursor == "n")


def test_a_stopped_workbench_has_none(tmp_path):
    def ask(client):
        (workbench,) = psutil.Process(store.child.process.pid).children()
        freeze(workbench.pid)
        client.send("TIME")
        time.sleep(1)
        os.kill(workbench.pid, signal.SIGCONT)
        client.reply()

    store = DiskStore("lmdb", tmp_path)
    assert notices_during(store, ask) == []
