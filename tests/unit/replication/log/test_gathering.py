"""When the requests of a node's clients are handed to the coordinators, and in which order."""


import pytest

from dynomite_mp.protocol.log.messages import AT_ANY
from dynomite_mp.replication.log.gathering import Gathered, Gathering

MS = 1_000_000
START_NS = 1000 * MS


class Shard:
    """A coordinator for which the commands that start with SET are blind."""

    def __init__(self, node):
        self._node = node

    def take_overwrites(self, askers, commands):
        taken = next((at for at, command in enumerate(commands) if not command.startswith(b"SET")), len(commands))
        self._node.blind += commands[:taken]
        return taken

    def submit_all(self, askers, commands, is_write, level, protocol):
        self._node.batches.append(commands)
        self._node.unanswered += askers


class Node:
    def __init__(self):
        self.blind, self.batches, self.unanswered = [], [], []
        self.gathering = Gathering([Shard(self), Shard(self)])
        self.now_ns = START_NS

    def ask(self, client, *commands, shard=0):
        for at, command in enumerate(commands):
            request = Gathered()
            request.command, request.shard, request.level, request.is_write = command, shard, AT_ANY, True
            request.is_overwrite = command.startswith((b"SET", b"DEL"))
            self.gathering.add(request, client, at == 0)

    def turn(self, *clients, after_ms=0.0):
        """Return the sizes of the batches that leave."""
        self.now_ns += int(after_ms * MS)
        self.batches = []
        for client in clients:
            self.ask(client, b"INCR")
        self.gathering.hand_over(self.now_ns)
        return [len(batch) for batch in self.batches]

    def answer(self):
        while self.unanswered:
            self.gathering.note_reply(self.unanswered.pop(), self.now_ns)


@pytest.fixture
def node():
    return Node()


def test_the_requests_of_few_clients_leave_at_once(node):
    assert [node.turn(client) for client in range(1, 16)] == [[1]] * 15
    assert not node.gathering.is_waiting()


def test_one_client_with_long_pipelines_never_waits(node):
    for commands in (100, 1, 100):
        node.ask(1, *[b"INCR"] * commands)
        assert node.turn() == [commands]
        node.answer()


def test_two_groups_of_clients_become_one_batch(node):
    assert node.turn(*range(1, 26)) == [25]
    assert node.turn(*range(26, 51)) == []
    node.answer()
    assert node.turn(*range(1, 11)) == [] and node.gathering.awaits_clients()
    assert node.turn(*range(11, 26)) == [50]


def test_a_slow_leader_delays_the_next_batch_by_three_milliseconds(node):
    node.turn(*range(1, 26))
    assert node.turn(26, after_ms=2.9) == [] and node.gathering.is_waiting()
    assert node.turn(after_ms=0.1) == [1]


@pytest.mark.parametrize(("batch_ms", "wait_ms"), [(1, 3), (4, 8), (50, 10)])
def test_the_next_batch_waits_twice_as_long_as_the_last_one_took_within_limits(node, batch_ms, wait_ms):
    node.turn(*range(1, 26))
    node.turn(after_ms=batch_ms)
    node.answer()
    assert node.turn(*range(1, 26)) == [25]
    assert node.turn(26, after_ms=wait_ms - 0.1) == []
    assert node.turn(after_ms=0.2) == [1]


def test_clients_that_do_not_return_are_awaited_once_for_a_millisecond(node):
    node.turn(*range(1, 26))
    node.answer()
    assert node.turn(1, after_ms=0.9) == []
    assert node.turn(after_ms=0.1) == [1]
    node.answer()
    assert node.turn(1) == [1]


def test_an_overwrite_does_not_wait_behind_other_clients(node):
    node.turn(*range(1, 26))
    node.ask(26, b"INCR")
    node.ask(27, b"SET 1", b"SET 2")
    assert node.turn() == [] and node.blind == [b"SET 1", b"SET 2"]


@pytest.mark.parametrize("commands", [(b"INCR", b"SET"), (b"DEL", b"SET", b"INCR"), (b"SET", b"DEL", b"INCR", b"SET")])
def test_the_requests_of_one_client_keep_their_order(node, commands):
    node.ask(2, b"INCR other", shard=1)
    node.ask(1, *commands)
    node.turn()
    handed = node.blind + [command for batch in node.batches for command in batch]
    assert [command for command in handed if command != b"INCR other"] == list(commands)
