"""The kernel timer of an io worker."""

from dynomite_mp.workers.links.conn import PollSet, Timer


def test_a_closed_timer_takes_a_period_without_an_error():
    poll = PollSet(lambda: None)
    timer = Timer(poll, lambda: None)
    poll.close_all()
    timer.every(1)
    assert timer.fd == -1
