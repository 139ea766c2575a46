"""Under fan-out a hint neither repeats a write nor undoes a newer one."""

import pytest

from dynomite_mp.compat.fanout import recent_writes
from dynomite_mp.protocol.command_lookup import CONFLICT_COMMUTE, CONFLICT_ORDERED, CONFLICT_OVERWRITE, CONFLICT_WHOLE


class Replica:
    def __init__(self):
        self.doubted, self.reloaded = [], []
        self.recent = recent_writes.RecentWrites(lambda keys, _: self.doubted.extend(keys), self.reloaded.extend)

    def takes(self, timestamp, conflict, *, is_hint=False, is_remote=False, key=b"k"):
        return self.recent.admit([key], timestamp, timestamp, conflict, is_hint, is_remote)


@pytest.mark.parametrize("conflict", [CONFLICT_OVERWRITE, CONFLICT_COMMUTE, CONFLICT_ORDERED])
def test_a_newer_overwrite_beats_a_hint_and_a_remote_write_but_not_a_local_one(conflict):
    replica = Replica()
    assert replica.takes(9, CONFLICT_OVERWRITE)
    assert not replica.takes(1, conflict, is_hint=True) and not replica.takes(2, conflict, is_remote=True)
    assert replica.takes(3, conflict)


def test_a_write_is_executed_once_unless_the_datastore_has_refused_it():
    replica = Replica()
    assert replica.takes(1, CONFLICT_COMMUTE) and not replica.takes(1, CONFLICT_COMMUTE, is_hint=True)
    replica.recent.forget(1)
    assert replica.takes(1, CONFLICT_COMMUTE, is_hint=True)


def test_a_value_counts_as_a_reload_only_if_no_newer_write_has_come():
    replica = Replica()
    assert replica.takes(5, CONFLICT_ORDERED) and not replica.takes(4, CONFLICT_WHOLE) and not replica.reloaded
    assert replica.takes(6, CONFLICT_WHOLE) and replica.reloaded == [b"k"]


def test_a_remote_hint_has_its_key_reloaded_only_if_its_order_matters():
    replica = Replica()
    replica.takes(9, CONFLICT_ORDERED, is_remote=True)
    replica.takes(8, CONFLICT_ORDERED)
    replica.takes(1, CONFLICT_COMMUTE, is_hint=True, is_remote=True)
    assert not replica.doubted
    replica.takes(2, CONFLICT_ORDERED, is_hint=True, is_remote=True)
    assert replica.doubted == [b"k"]


def test_the_oldest_keys_are_forgotten_first(monkeypatch):
    monkeypatch.setattr(recent_writes, "REMEMBERED", 10)
    replica = Replica()
    for number in range(30):
        replica.takes(100 + number, CONFLICT_OVERWRITE, key=b"%d" % number)
    assert [replica.takes(1, CONFLICT_OVERWRITE, is_hint=True, key=key) for key in (b"29", b"0")] == [False, True]


def test_it_names_the_keys_that_this_datacenter_has_written_since_a_time():
    recent = recent_writes.RecentWrites(lambda *_: None, lambda *_: None)
    writes = {b"old": (1, False), b"new": (3, False), b"remote": (3, True)}
    for key, (unix_ms, is_remote) in writes.items():
        recent.admit([key], unix_ms << 16, key, CONFLICT_OVERWRITE, False, is_remote)
    recent.admit([b"new", b"old"], 4 << 16, "SUNIONSTORE", CONFLICT_ORDERED, False, False)
    assert [key for key in writes if key in recent.written_since(2)] == [b"new"]
