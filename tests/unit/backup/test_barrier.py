"""The barrier follows a write from stage to stage, and does not wait for later writes."""

from dynomite_mp.backup.barrier import Barrier


def node(entry, *, leads=False, outbox=(0, 0), has_unmerged=False):
    replica = {"members": ["a", "b", "c"], "log_id": 1, "is_leader": leads, "last": [1, entry], "applied": [1, entry]}
    return {
        "datacenter": "dc", "outbox_confirmed": outbox[0], "outbox_last": outbox[1], "has_unmerged": has_unmerged,
        "replicas": {"0": replica},
    }  # fmt: skip


def reason(barrier, **answers):
    barrier.advance(answers)
    while barrier.wait is not None and not barrier.wait.reason:
        barrier.advance(answers)
    return barrier.wait.reason if barrier.wait else ""


def test_a_write_is_followed_from_an_outbox_to_the_replica():
    barrier, leader = Barrier("dc"), node(4, leads=True)
    assert "no leader has confirmed" in reason(barrier, a=leader, b=node(4), c=node(4, outbox=(0, 1)))
    assert "no leader has confirmed" in reason(barrier, a=leader, b=node(4))
    assert "no majority has" in reason(barrier, a=leader, c=node(4, outbox=(1, 2), has_unmerged=True))
    assert not reason(barrier, a=node(5, leads=True), c=node(4, outbox=(1, 9)))
    assert "entry 5" in barrier.why_behind("b", {"b": node(4)})
    assert not barrier.why_behind("b", {"a": node(9, leads=True), "b": node(5)})


def test_a_leader_without_a_majority_proves_nothing():
    assert "no leader with a quorum" in reason(Barrier("dc"), a=node(4, leads=True))


def test_a_leader_of_an_earlier_release_does_not_prevent_backups():
    assert not reason(Barrier("dc"), a={}, b={}, c=node(4))
