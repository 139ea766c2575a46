"""A transaction queues only what the datastore's version would queue."""

import hiredis
import pytest

from tests.kit.cluster import running_cluster
from tests.kit.load.bare_store import BareStore
from tests.kit.nodes import Resp
from tests.kit.rdb_values import servers

PIPELINE = [
    *("MULTI", "ZADD z 1 a", "ZRANK z a WITHSCORE", "ZRANK z a", "EXEC", "MULTI", "ZREVRANK z a WITHSCORE", "EXEC"),
    *("MULTI", "COMMAND GETKEYS get", "DISCARD", "DEL z"),
]


def replies(client):
    client.send_raw(b"".join(hiredis.pack_command(tuple(line.split())) for line in PIPELINE))
    return [repr(client.reply()) for _ in PIPELINE]


@pytest.mark.parametrize("binary", servers())
def test_replies_are_those_of_the_datastore(binary):
    with (
        BareStore(binary=binary) as bare,
        Resp(bare.host, bare.port) as theirs,
        running_cluster({"dc1": {"r1": "o"}}, servers=[f"{bare.host}:{bare.port}:1"]) as cluster,
        cluster.nodes[0].connect() as ours,
    ):
        assert replies(ours) == replies(theirs)
