"""Clients that write faster than the engine, in virtual time: memory is bounded, and nobody waits for long."""

import pytest

from dynomite_mp.disk.pace import PAUSE_MOST_S, Pace

FULL = 32 << 20


@pytest.mark.parametrize("stall_s", [0, 20])
def test_writes_settle_at_the_speed_of_the_engine_and_go_on_while_it_stalls(stall_s):
    pace, now_s, changed, due_s, most, taken_at = Pace(FULL), 0.0, 0, 0.0, 0, []
    while now_s < 200:
        changed, now_s = changed + 40_000, now_s + 0.0002
        taken_at.append(now_s)
        if changed > FULL and now_s > due_s:
            pace.ended(now_s)
            pace.began(changed, now_s - 1e-6)
            changed, due_s = 0, now_s + changed / 10e6 + (stall_s if 50 < now_s < 60 else 0)
        pause_s = pace.pause_s(changed, now_s)
        assert pause_s <= PAUSE_MOST_S
        now_s, most = now_s + pause_s, max(most, changed)
    assert most < 2.5 * FULL
    assert len(taken_at) * 40_000 > 0.95 * 10e6 * (200 - stall_s)
    assert max(after - before for before, after in zip(taken_at, taken_at[25:], strict=False)) < 3  # a megabyte


def test_reads_add_no_waiting():
    pace = Pace(FULL)
    pace.began(FULL, 0.0)
    assert pace.pause_s(2 * FULL, 1.0) > 0
    assert [pace.pause_s(2 * FULL, 2.0) for _ in range(12)][-1] == 0
