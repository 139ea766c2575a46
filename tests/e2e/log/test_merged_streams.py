"""Both sides of a partition use the same streams. No entry vanishes, and the group gets each one."""

import random
from contextlib import contextmanager

import pytest

from tests.kit.cluster import LAYOUTS, primary_first, rest, roles, running_cluster
from tests.kit.nodes import wait_for

FAILING = {
    "created": ("XGROUP CREATE @ new 0", "XGROUP CREATE @ new 0"),
    "destroyed": ("XGROUP DESTROY @ old", "XGROUP SETID @ old 1-1"),
    "lowered": ("XSETID @ 9-9", "XSETID @ 2-0"),
}
SHARED = 4
ADDITIONS = (
    lambda client: client.call("XADD", "ids", "MAXLEN", "~", 1000, "*", "f", "v"),
    lambda client: client.call("EVAL", "return redis.call('xadd', KEYS[1], 'maxlen', 1000, '*', 'f', 1)", 1, "ids"),
    lambda client: [client.call(*text.split()) for text in ("MULTI", "XADD ids * f v", "EXEC")][-1][0],
)


@contextmanager
def partitioned(cluster, minority):
    def set_links(state):
        for other in (node for node in cluster.nodes if node is not minority):
            rest(other, f"/peer/{state}/{minority.host}")
            rest(minority, f"/peer/{state}/{other.host}")

    cluster.wait_equal()
    set_links("down")
    wait_for(lambda: "isolated" in roles(minority), 30, "an isolated leader")
    yield
    set_links("up")
    cluster.wait_leading()
    cluster.wait_equal()


def run(client, key, text):
    reply = client.call(*text.replace("@", key).split())
    assert not isinstance(reply, Exception), (text, reply)
    return reply


class Stream:
    """What the clients of one stream have seen. Every entry has its own value, and the ids of the sides collide."""

    def __init__(self, key):
        self.key, self.random, self.commands = key, random.Random(key), []
        self.added, self.deleted, self.trimmed, self.received = set(), set(), set(), set()

    def run(self, client, text):
        self.commands.append(text)
        return run(client, self.key, text)

    def entries(self, client):
        return {value.decode(): name.decode() for name, (_, value) in run(client, self.key, "XRANGE @ - +")}

    def add(self, client, number):
        self.added.add(value := f"v{len(self.added)}")
        self.run(client, f"XADD @ {number} f {value}")

    def read(self, client, form="STREAMS @ >"):
        for _, entries in self.run(client, f"XREADGROUP GROUP old c {form}") or ():
            self.received.update(fields[1].decode() for _, fields in entries if fields)

    def use(self, client):
        for number in range(SHARED + 1, SHARED + self.random.randint(2, 8)):
            had = self.entries(client)
            value = self.random.choice(list(had)) if had else None
            match self.random.choice(["add", "read"] * 3 + ["delete", "trim", "skip", "ack"]) if had else "add":
                case "add":
                    self.add(client, number)
                case "read":
                    forms = "STREAMS @ >", "NOACK STREAMS @ >", "STREAMS @ 0", "STREAMS @ empty > >"
                    self.read(client, f"COUNT {self.random.choice([1, 2, 9])} {self.random.choice(forms)}")
                case "delete":
                    self.run(client, f"XDEL @ {had[value]}")
                    self.deleted.add(value)
                case "trim":
                    self.run(client, self.random.choice([f"XTRIM @ MINID {had[value]}", "XTRIM @ MAXLEN 1"]))
                    self.trimmed |= had.keys() - self.entries(client).keys()
                case "skip":
                    self.run(client, "XGROUP SETID @ old $")
                    self.received.update(had)
                case "ack":
                    self.run(client, f"XACK @ old {had[value]}")
        self.commands.append("|")

    def check(self, client):
        self.read(client)
        left, kept = self.entries(client).keys(), self.added - self.deleted
        assert kept - self.trimmed <= left <= kept and left - self.trimmed <= self.received, "; ".join(self.commands)
        # After the other side's XDEL, a trim by length has less to remove.
        assert self.deleted or left.isdisjoint(self.trimmed), "; ".join(self.commands)


@pytest.mark.slow
def test_both_sides_of_a_partition_keep_their_entries():
    streams = [Stream(f"s{seed}") for seed in range(150)]
    with running_cluster(LAYOUTS["1x3"], peer_silence_ms=2000, timeout=30_000) as cluster:
        cluster.wait_leading()
        leader, _, minority = primary_first(cluster.nodes)
        with leader.connect(30) as ours, minority.connect(30) as theirs:
            for key in ("empty", *FAILING, *(one.key for one in streams)):
                run(ours, key, "XGROUP CREATE @ old 0 MKSTREAM")
            for stream in streams:
                for number in range(1, SHARED + 1):
                    stream.add(ours, number)
            with partitioned(cluster, minority):
                for key, (first, second) in FAILING.items():
                    run(ours, key, "XADD @ 5-1 f majority"), run(ours, key, first)
                    run(theirs, key, second), run(theirs, key, "XADD @ * f minority")
                ids = [[add(client) for add in ADDITIONS * 20] for client in (ours, theirs)]
                for stream in streams:
                    for client in stream.random.sample([ours, theirs], 2):
                        stream.use(client)
            sequences = [{name.partition(b"-")[2] for name in own} for own in ids]
            assert sequences[0].isdisjoint(sequences[1]) and ours.call("XLEN", "ids") == 2 * len(ids[0])
            assert [ours.call("XLEN", key) for key in FAILING] == [2] * len(FAILING)
            for stream in streams:
                stream.check(ours)
