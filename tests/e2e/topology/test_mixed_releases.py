"""Keys move between nodes of this release and of the last one."""

import pytest

from tests.kit import releases
from tests.kit.nodes import wait_for
from tests.kit.scenarios.moves import OWN_KEYS, address, change, fill, order, read, started


@pytest.mark.slow
def test_keys_move_to_a_node_of_the_last_release_and_back(nodes):
    (first,) = started(nodes, {"dc1": {"r1": 1}})
    values = fill(first, 600) | {b"large": b"x" * 6_000_000}
    assert first.call("set", "large", values[b"large"]) == b"OK"
    earlier = nodes.make(**{key: first.conf[key] for key in first.conf.keys() - OWN_KEYS}, join=[address(first)])
    releases.install(earlier, releases.LAST)
    earlier.start(wait=False)
    wait_for(lambda: order(first)["others"], 60)
    change(first, add=[earlier])
    change(earlier, remove=[first])
    assert read(earlier, list(values)) == values
    change(earlier, add=[first])
    change(first, remove=[earlier])
    assert read(first, list(values)) == values
    assert not [node.tail(40) for node in nodes.made if "Traceback" in node.log()]
