"""Which of two instances is the member."""

import pytest

from dynomite_mp.membership.instances import Instance, Verdict, instance_in, is_duplicate, next_verdict, verdict_on

UNKNOWN, MEMBER, PENDING, DUPLICATE = Verdict
CALLER = Instance(1, 7, "r1/0@dc")


@pytest.mark.parametrize(
    ("reached", "has_answered", "verdict"),
    [
        pytest.param(CALLER, True, MEMBER, id="itself"),
        pytest.param(Instance(2, 7, "r1/0@dc"), False, PENDING, id="before a restart"),
        pytest.param(Instance(2, 8, "r1/0@dc"), False, PENDING, id="replaced machine"),
        pytest.param(Instance(2, 8, "r2/0@dc"), True, UNKNOWN, id="swapped addresses"),
        pytest.param(instance_in(b""), True, UNKNOWN, id="earlier release"),
        pytest.param(Instance(2, 8, "r1/0@dc"), True, DUPLICATE, id="copied file"),
        pytest.param(Instance(2, 7, ""), True, DUPLICATE, id="reached before it joined"),
    ],
)
def test_only_a_running_instance_of_the_same_member_makes_a_duplicate(reached, has_answered, verdict):
    assert verdict_on(CALLER, instance_in(reached.packed()), has_answered=has_answered) is verdict


def test_a_duplicate_stays_one_until_the_peer_reaches_it():
    assert [next_verdict(DUPLICATE, told) for told in Verdict] == [DUPLICATE, MEMBER, DUPLICATE, DUPLICATE]
    assert next_verdict(PENDING, UNKNOWN) is UNKNOWN


def test_peers_with_a_wrong_address_do_not_stop_the_member():
    assert is_duplicate([DUPLICATE, PENDING, None])
    assert not any(map(is_duplicate, ([], [PENDING], [DUPLICATE, UNKNOWN], [DUPLICATE, DUPLICATE, MEMBER])))
