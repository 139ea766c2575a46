"""A blocked client gets the reply that Redis 7.2 and later would give."""

import pytest

from tests.kit.cluster import many, running_cluster
from tests.kit.load.bare_store import BareStore
from tests.kit.nodes import Resp, wait_for
from tests.kit.rdb_values import servers
from tests.kit.scenarios.differential import knows

CASES = (  # the blocking command, and the transaction that serves it
    ("XREAD BLOCK 0 STREAMS a +", "XADD a 1 f v; XADD a 2 f v"),
    ("XREAD BLOCK 0 STREAMS a a $ $", "XADD a 2 f v"),
    ("XREAD BLOCK 0 STREAMS a a 1 5", "XADD a 2 f v"),
    ("XREAD BLOCK 0 STREAMS a b a 0 $ 1", "XADD b 1 f v; XADD a 1 f v; XADD a 2 f v"),
    ("XREAD BLOCK 0 STREAMS a b $ $", "SET a text; XADD b 1 f v"),
    ("BLPOP a -0.0001", "RPUSH a x"),
    ("BLPOP a b 0", "SET a text; RPUSH b x"),
    ("BLPOP a b 0", "SET b text; RPUSH a x"),
    ("BZMPOP 0 2 a b MIN", "SET a text; ZADD b 1 x"),
)


@pytest.fixture(scope="module")
def ports():
    """Yield the ways to connect to a node and to its datastore."""
    binary = next((one for one in servers() if knows(one, b"waitaof")), None) or pytest.skip("needs Redis 7.2")
    layout = {"dc1": {"r1": "o"}}
    with BareStore(binary=binary) as bare, running_cluster(layout, servers=[f"{bare.host}:{bare.port}:1"]) as cluster:
        yield cluster.nodes[0].connect, lambda: Resp(bare.host, bare.port)


def reply_of(connect, command, writes):
    with connect() as blocked, connect() as writer:
        writer.call("DEL", "a", "b")
        blocked.send(*command.split())
        wait_for(lambda: b"flags=b" in writer.call("CLIENT", "LIST"), 10)
        many(writer, [tuple(one.split()) for one in f"MULTI; {writes}; EXEC".split(";")])
        return repr(blocked.reply())


@pytest.mark.parametrize(("command", "writes"), CASES)
def test_the_reply_is_that_of_the_datastore(ports, command, writes):
    assert reply_of(ports[0], command, writes) == reply_of(ports[1], command, writes)
