"""A backup reads every token from exactly one replica, and not from one that is missing writes."""

from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynomite_mp.backup.cluster import Member
from dynomite_mp.backup.create import STALE_MS, objections, plan
from dynomite_mp.backup.manifest import covers_ring
from dynomite_mp.backup.target import MemcachedTarget
from dynomite_mp.errors import BackupError
from tests.models import continuum_model

LAST = 2**32 - 1
TOKENS = st.lists(st.sampled_from([0, 1, LAST - 1, LAST]) | st.integers(0, LAST), min_size=1, max_size=4, unique=True)


def member(rack, token, datacenter="dc"):
    return Member(f"{datacenter}/{rack}/{token}", f"{rack}:{token}", datacenter, rack, "host", 1, (token,))


@given(st.lists(TOKENS, min_size=1, max_size=3), st.data())
def test_each_token_is_read_from_its_best_usable_owner(tokens, data):
    racks = [[member(f"r{number}", token) for token in rack] for number, rack in enumerate(tokens)]
    members = [one for rack in racks for one in rack]
    ranks = {one: (one.rack,) for one in members if data.draw(st.booleans())}
    chosen = plan([[0, LAST]], members, ranks)
    assert covers_ring(pair for ranges in chosen.values() for pair in ranges)
    for source, ranges in chosen.items():
        for token in (token for pair in ranges for token in pair):
            owners = [rack[continuum_model.owner([list(one.tokens) for one in rack], token)] for rack in racks]
            assert source == next((owner for owner in owners if owner in ranks), None)


def test_a_node_that_may_be_missing_writes_is_no_source():
    healthy, lagging, late, dirty, resuming, dead = (member(f"r{number}", 0) for number in range(6))
    remote = member("r0", 0, "remote")
    backlog = [
        {"for": lagging.id, "oldest_ms": STALE_MS, "is_dirty": False},
        {"for": late.id, "oldest_ms": STALE_MS + 1, "is_dirty": False},
        {"for": dirty.id, "oldest_ms": 0, "is_dirty": True},
        {"for": "datacenter remote", "oldest_ms": 0, "is_dirty": True},
    ]
    reports = {one: {"state": "NORMAL", "backlog": []} for one in (lagging, late, dirty, remote)}
    reports[healthy] = {"state": "NORMAL", "backlog": backlog}
    reports[resuming] = {"state": "RESUMING", "backlog": []}
    reports[dead] = BackupError("it cannot be reached")
    assert objections(reports).keys() == {late, dirty, resuming, remote}


def test_a_small_rack_that_has_evicted_keys_is_no_source():
    def report(limit_bytes, evicted):
        return {"state": "NORMAL", "backlog": [], "memory_limit_bytes": limit_bytes, "evicted_keys": evicted}

    reports = {member("large", 0): report(32, 5), member("large", 9): report(32, 5), member("equal", 0): report(64, 5)}
    reports |= {member("small", 0): report(8, 5), member("unfilled", 0): report(8, 0)}
    reports |= {member("half", 0): report(32, 5), member("half", 9): BackupError("it cannot be reached")}
    assert objections(reports).keys() == {member("small", 0)}


@pytest.mark.parametrize(("stale", "listed"), [((), "r0"), (("r0",), "r1"), (("r0", "r1"), "r0")])
def test_the_keys_of_memcached_are_listed_at_a_current_rack(stale, listed):
    members = [member("r0", 0), member("r1", 0), member("r1", 9)]
    cluster = SimpleNamespace(neighbours=lambda: members, doubt=lambda one: "it lags" * (one.rack in stale))
    rack = MemcachedTarget.listed_rack(SimpleNamespace(cluster=cluster, _member=members[0]))
    assert rack == [one for one in members if one.rack == listed]
