"""What the queue scripts count: jobs that came out twice or never, numbers left out, two holders of a lock."""

from array import array

from tests.kit.load.queue_parts import Holders, Part, judged


def part(went_in: list[int], came_out: list[int]) -> Part:
    found = Part(array("I", went_in), array("I", came_out))
    found.drive.began_s, found.drive.ended_s = 1.0, 2.0
    return found


def test_jobs_that_another_process_popped_are_right():
    outcome = judged([part([0, 1], [2, 3]), part([2, 3], [0, 1])], wanted=4, is_counted=False)
    assert (outcome.jobs, outcome.twice, outcome.never) == (4, 0, 0)
    assert outcome.is_exact


def test_jobs_that_came_out_twice_or_never_are_counted():
    outcome = judged([part([0, 1], [0, 3]), part([2, 3], [0, 0])], wanted=4, is_counted=False)
    assert (outcome.jobs, outcome.twice, outcome.never) == (4, 2, 2)
    assert not outcome.is_exact


def test_fewer_jobs_than_wanted_are_not_exact():
    assert not judged([part([0], [0])], wanted=2, is_counted=False).is_exact


def test_numbers_given_twice_or_left_out_are_counted():
    outcome = judged([part([], [0, 1, 4]), part([], [1, 2])], wanted=5, is_counted=True)
    assert (outcome.twice, outcome.never) == (1, 1)


def test_a_second_holder_of_a_lock_is_seen():
    holders = Holders(keys=2, clients=3)
    assert holders.enter(0, 1)
    assert holders.enter(1, 0)
    assert not holders.enter(0, 2)
    holders.leave(0, 1)
    holders.leave(0, 2)
    assert holders.enter(0, 0)
