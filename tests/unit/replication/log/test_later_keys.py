"""Which keys a merged flush keeps."""

from unittest.mock import Mock

from dynomite_mp.protocol.log.entries import FROM_REMOTE_VALUE, OVERWRITE, Entry
from dynomite_mp.protocol.log.packing import pack
from dynomite_mp.replication.datacenters.marks import Mark, Marks, copied_reply
from dynomite_mp.replication.log.entry_log import Change
from dynomite_mp.replication.log.later_keys import LaterKeys


def test_a_leader_announces_its_silence_before_it_packs_the_kept_keys():
    env, copy = Mock(), Mock()
    copy.log.configure_mock(first=10, last=9)
    copy.log.pages.return_value = []
    copy.log.changes.page.return_value = {b"%d" % n: Change(6, 900, replaced_seq=5, replaced_us=n) for n in range(300)}
    copy.datastore.flush_rules.flush_except.side_effect = lambda *_: env.note_many.assert_called_once_with(200)
    later = LaterKeys(env, copy, 100, fork=1)
    assert later.read_some()
    later.flush()
    copy.datastore.flush_rules.flush_except.assert_called_once()


def test_a_copied_value_stays_if_its_marks_show_that_it_was_stored_after_the_flush():
    def copied(key, mark, *, is_taken=True):
        reply = copied_reply(key, mark and Marks({7: mark}), ())
        return 7, 1, 900, reply, [(OVERWRITE, 0, (key,), b"put", b"", 0)] * is_taken, FROM_REMOTE_VALUE

    operations = [
        copied(b"later", Mark(1, 150, 150)),
        copied(b"earlier", Mark(1, 50, 50)),
        copied(b"only touched later", Mark(1, 150, 50)),
        copied(b"of unknown age", None),
        copied(b"not taken", Mark(1, 150, 150), is_taken=False),
    ]
    entry, copy = Entry(1, 1, 0, operations, clock=1000), Mock()
    copy.log.configure_mock(first=1, last=1)
    copy.log.read.return_value, copy.log.pages.return_value = [pack(tuple(entry))], iter([[entry]])
    later = LaterKeys(Mock(), copy, 100)
    assert later.read_some()
    later.flush()
    copy.datastore.flush_rules.flush_except.assert_called_once_with({b"later"}, ())
