"""The work of a disk store does not count against a script, and an endless script is still ended."""

import itertools
from unittest.mock import AsyncMock, MagicMock

import pytest

from dynomite_mp.workers.admin import datastore_pulse


@pytest.mark.parametrize(("work_s", "ended_s"), [(0, 20), (50, 70), (1000, 320)])
async def test_only_a_scripts_own_time_counts(monkeypatch, work_s, ended_s):
    context, source, restart, clock, follow = MagicMock(), MagicMock(), MagicMock(), MagicMock(), AsyncMock()
    context.config.timeout, source.slow_script_seconds = 5000, itertools.count().__next__
    source.view.topology.local.tokens = (0,)
    monkeypatch.setattr(datastore_pulse, "time", clock)
    monkeypatch.setattr(datastore_pulse, "is_led_by_others", lambda *_: True)
    monkeypatch.setattr("dynomite_mp.workers.links.disk_notices.follow", follow)
    pulse = datastore_pulse.DatastorePulse(context, source, restart)
    pulse.close()
    for began_s in (1000, 2000):  # the second script gains nothing from the first
        restart.reset_mock()
        for step in range(2000):
            clock.monotonic.return_value = began_s + step / 5
            pulse._note_ping()
            if step / 5 < work_s:
                follow.call_args.args[2](1)
            if step % 5 == 0:
                pulse.tick()
            if restart.called:
                break
        assert step / 5 == pytest.approx(ended_s, abs=1)
