"""The kernel timer of an io worker."""

from dynomite_mp.workers.links.conn import PollSet, Timer


def test_a_closed_timer_stays_stopped():
    poll, expiries = PollSet(lambda: None), []
    timer = Timer(poll, lambda: expiries.append(1))
    poll.close_all()
    timer.every(1)
    assert not poll.connections() and not expiries
