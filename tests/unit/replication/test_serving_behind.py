"""When a node may list the keys of its own datastore."""

import pytest

from dynomite_mp.replication.serving import ReplicaView, ShardView, is_behind

IN_SYNC = ReplicaView("me", is_usable=True)
BRIEF_LAG = IN_SYNC._replace(is_in_sync=False)


@pytest.mark.parametrize(
    ("row", "is_served", "was_behind", "expected"),
    [
        (IN_SYNC, True, True, False),
        (IN_SYNC._replace(is_usable=False), True, False, False),
        (BRIEF_LAG, True, False, False),
        (BRIEF_LAG, True, True, True),
        (BRIEF_LAG._replace(is_usable=False), True, False, True),
        (BRIEF_LAG._replace(is_current=False), True, False, True),
        (BRIEF_LAG._replace(is_current=False), False, False, False),
        (IN_SYNC, False, True, True),
    ],
)
def test_a_node_is_behind_until_it_has_been_in_sync(row, is_served, was_behind, expected):
    assert is_behind([ShardView(None, [row], is_served)], "me", was_behind=was_behind) is expected
