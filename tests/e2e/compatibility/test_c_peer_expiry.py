"""A Netflix Dynomite node in another rack gets only arguments that it knows, or it would close the connection."""

from tests.e2e.compatibility.test_c_peer_resp3 import PlayedCNode
from tests.kit.cluster import counters_of
from tests.kit.nodes import PEER_PORT, AddressBlock, Nodes, wait_for


def test_an_expiry_stays_as_the_client_said_it(nodes: Nodes, block: AddressBlock) -> None:
    played = PlayedCNode(block.take())
    try:
        node = nodes.make(
            datacenter="dc1", rack="r1", tokens="0", datastore_persistence="none", enable_gossip=False,
            dyn_seeds=[f"{played.host}:{PEER_PORT}:r2:dc1:0"],
        ).start()  # fmt: skip
        wait_for(lambda: counters_of(node)["peer_connections"] >= 1, 20, "the C node to be connected")
        with node.connect() as client:
            client.call("SET", "key", "value")
            wait_for(lambda: isinstance(client.call("DUMP", "key"), bytes), what="reads of its own datastore")
            dump = client.call("DUMP", "key")
            request = [b"RESTORE", b"other", b"100000", dump]
            assert client.call(*request) == b"OK"
            wait_for(lambda: any(words[0] == b"RESTORE" for words in played.asked), what="the copy")
        assert request in played.asked
        assert [b"DBSIZE"] not in played.asked
    finally:
        played.close()
