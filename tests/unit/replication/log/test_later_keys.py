"""A flush that keeps many keys must not cost the leader its role."""

from unittest.mock import Mock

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
