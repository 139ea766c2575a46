"""A node that only its own seeds add takes a write before it hears the cluster, and is still no member."""

import pytest

from tests.e2e.topology.test_guards import alerts, has_stored_tokens, refuses
from tests.kit.nodes import seed_line, wait_for
from tests.kit.scenarios.moves import fill, is_ready, read, started


@pytest.mark.slow
@pytest.mark.parametrize("place", [("dc1", "r2"), ("dc2", "r1")], ids=["rack", "datacenter"])
def test_it_gives_way_to_the_earlier_keys_and_keeps_its_write(nodes, place):
    settings = {"datastore_persistence": "aof_everysec", "write_consistency": "DC_ONE"}
    (old,) = started(nodes, {"dc1": {"r1": 1}}, **settings)
    values = fill(old, 20)
    wait_for(lambda: has_stored_tokens(old), 30)
    old.stop()
    datacenter, rack = place
    own = {"datacenter": datacenter, "rack": rack, "tokens": old.conf["tokens"], "dyn_seeds": [seed_line(old)]}
    new = nodes.make(**settings, **own, hash_tag=old.conf["hash_tag"])
    new.start(wait=False)
    wait_for(lambda: new.call("set", "early", "v") == b"OK" and has_stored_tokens(new), 30)
    old.start()
    wait_for(lambda: refuses(new) and "topology apply --add" in alerts(new) and not is_ready(new), 30)
    wait_for(lambda: not refuses(old), 30)
    assert read(old, list(values)) == values

    old.conf["dyn_seeds"] = [seed_line(new)]
    old.stop()
    old.start(wait=False)
    with new.connect(60) as client:
        replies = wait_for(lambda: isinstance(got := client.call("mget", *values), list) and got, 60)
    assert replies == list(values.values())
    wait_for(lambda: all(node.call("get", "early") == b"v" for node in (old, new)), 30)
