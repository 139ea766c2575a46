"""A stream command that fails in a merge costs no entry."""

import pytest

from tests.kit.cluster import LAYOUTS, primary_first, rest, roles, running_cluster
from tests.kit.nodes import wait_for

CASES = {
    "created": ("XGROUP CREATE @ new 0", "XGROUP CREATE @ new 0"),
    "destroyed": ("XGROUP DESTROY @ old", "XGROUP SETID @ old 1-1"),
    "lowered": ("XSETID @ 9-9", "XSETID @ 2-0"),
}


@pytest.mark.slow
def test_both_sides_of_a_partition_keep_their_entries():
    def set_links(state):
        for other in (leader, follower):
            rest(other, f"/peer/{state}/{minority.host}")
            rest(minority, f"/peer/{state}/{other.host}")

    def run(node, key, *texts):
        with node.connect(30) as client:
            assert not any(isinstance(client.call(*text.replace("@", key).split()), Exception) for text in texts)

    with running_cluster(LAYOUTS["1x3"], peer_silence_ms=2000, timeout=30_000) as cluster:
        cluster.wait_leading()
        leader, follower, minority = primary_first(cluster.nodes)
        for key in CASES:
            run(leader, key, "XADD @ 1-1 f shared", "XGROUP CREATE @ old 0")
        cluster.wait_equal()
        set_links("down")
        wait_for(lambda: "isolated" in roles(minority), 30, "an isolated leader")
        for key, (first, second) in CASES.items():
            run(leader, key, "XADD @ 5-1 f majority", first)
            run(minority, key, second, "XADD @ * f minority")
        set_links("up")
        cluster.wait_leading()
        cluster.wait_equal()
        assert [leader.call("XLEN", key) for key in CASES] == [3] * len(CASES)
