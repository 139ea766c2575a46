"""A client that watches gets no error for the loss of the leader: libraries try again after a null only."""

import signal

from tests.kit.cluster import counters_of, many, primary_first, running_cluster
from tests.kit.faults import signal_all
from tests.kit.nodes import wait_for


def test_a_watch_and_a_read_that_are_on_their_way_to_a_lead_that_ends():
    with running_cluster({"dc1": {"a": "o", "b": "o", "c": "o"}}, peer_silence_ms=5000) as cluster:
        cluster.wait_leading()
        leader, other, _ = primary_first(cluster.nodes)
        with other.connect() as beginning, other.connect() as reading:
            assert [reading.call("INCR", "k"), reading.call("WATCH", "k")] == [1, b"OK"]
            signal_all(processes := leader.processes(), signal.SIGSTOP)
            before = counters_of(other)["peer_requests"]
            beginning.send("WATCH", "k")
            reading.send("GET", "k")
            wait_for(lambda: counters_of(other)["peer_requests"] >= before + 2)
            signal_all(processes, signal.SIGKILL)
            assert [beginning.reply(), reading.reply()] == [b"OK", b"1"]
            ends = [many(client, [(b"MULTI",), (b"INCR", b"k"), (b"EXEC",)])[2] for client in (beginning, reading)]
            assert ends in ([None, None], [[2], None])  # the second: it had just handed the leader over
