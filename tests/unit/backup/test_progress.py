"""A long command reports its rate and remaining time, and keeps to its rate limit."""

import types

import pytest

from dynomite_mp.backup import progress as module
from dynomite_mp.backup.progress import Progress
from dynomite_mp.cli.transfer_options import status_text


def test_the_rate_limit_and_the_remaining_time(monkeypatch):
    clock = [1000.0]
    monkeypatch.setattr(module, "time", types.SimpleNamespace(monotonic=lambda: clock[0]))
    monkeypatch.setattr(Progress, "wait", lambda _self, seconds: clock.append(clock.pop() + seconds))
    progress = Progress(rate=2000)
    progress.begin("writing", 1_000_000)
    for _ in range(500_000 // progress.batch_keys):
        progress.advance(progress.batch_keys)
    assert clock[0] - 1000 == pytest.approx(250, abs=0.2)
    assert status_text(progress.status()) == "writing: 500,000 of 1,000,000 keys, 2,001/s, 0:04:10 left"
