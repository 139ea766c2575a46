"""In a pipeline, a read and a write of any key that it reads keep their order, even if the read has to wait."""

import contextlib
import itertools

import pytest

from tests.e2e.log.stage import PATIENT, at_level, leader_first, log_stage
from tests.kit.cluster import many
from tests.kit.nodes import wait_for

GET = "return(redis.call('GET',ARGV[1]))"
READS = [
    "MGET A B", "MGET B A", "EXISTS A B", "LCS A B", "MULTI; GET A; GET B; EXEC", f"EVAL_RO {GET} 1 A B",
    f"EVAL_RO {GET} 0 B", "SORT_RO L BY nosort GET *", "SORT L BY nosort GET *", f"MULTI; EVAL_RO {GET} 1 A B; EXEC",
    "MULTI; SORT_RO L BY nosort GET *; EXEC", "GET B", f"EVAL {GET} 1 A B",
]  # fmt: skip
WRITES = ["DEL B", "SET B 7", "MULTI; DEL B; EXEC", "EVAL redis.call('DEL',ARGV[1]) 1 C B"]


def commands(text, case):
    names = {name: f"{name}{case}" for name in "ABCL"}
    return [tuple(names.get(word, word) for word in one.split()) for one in text.split(";")]


@pytest.mark.parametrize("io_workers", [1, 2])
@pytest.mark.parametrize("is_read_first", [True, False])
def test_the_replies_are_those_of_single_commands(is_read_first, io_workers):
    pairs = [(read, write) if is_read_first else (write, read) for read, write in itertools.product(READS, WRITES)]
    with log_stage(**PATIENT, io_workers=io_workers) as stage, contextlib.ExitStack() as stack:
        leader, follower, _ = leader_first(stage.cluster)
        clients, expected = [stack.enter_context(at_level(follower, "DC_ONE")) for _ in pairs], []
        for case, (client, pair) in enumerate(zip(clients, pairs, strict=True)):
            many(client, commands("RPUSH L B; GETSET A 1; GETSET B 1", case))
            expected.append([client.call(*one) for one in commands(";".join(pair), case)])
            many(client, commands("GETSET B 1", case))
        stage.cluster.wait_equal()
        with (follower if is_read_first else leader).store() as store:
            wait_for(lambda: store.call("CLIENT", "PAUSE", 400, "ALL") == b"OK")
        for case, (client, pair) in enumerate(zip(clients, pairs, strict=True)):
            for one in commands(";".join(pair), case):
                client.send(*one)
        replies = [[client.reply() for _ in own] for client, own in zip(clients, expected, strict=True)]
        assert [pair for pair, got, own in zip(pairs, replies, expected, strict=True) if repr(got) != repr(own)] == []
