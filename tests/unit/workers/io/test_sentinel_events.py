"""The events of a Sentinel, in the format of Redis."""

import pytest

from dynomite_mp.workers.io.commands.sentinel_events import Named, events_between

A, B, C = ("a", 1), ("b", 2), ("c", 3)
WHOLE = Named(A, [B, C])


@pytest.mark.parametrize(
    ("old", "new", "was_down", "expected"),
    [
        (WHOLE, WHOLE, False, []),
        (WHOLE, Named(A, [B]), False, ["+sdown slave c:3 c 3 @ m a 1"]),
        (Named(A, [B]), WHOLE, False, ["+slave slave c:3 c 3 @ m a 1"]),
        (WHOLE, None, False, ["+sdown master m a 1"]),
        (WHOLE, None, True, []),
        (WHOLE, WHOLE, True, ["-sdown master m a 1"]),
        (None, Named(A, [B]), True, ["+switch-master m a 1 a 1", "+slave slave b:2 b 2 @ m a 1"]),
        (Named(A, [B]), Named(B, [A]), False, ["+switch-master m a 1 b 2", "+slave slave a:1 a 1 @ m b 2"]),
        (Named(A, [B]), Named(B, []), False, ["+switch-master m a 1 b 2", "+sdown slave a:1 a 1 @ m b 2"]),
    ],
)
def test_each_change_has_its_events(old, new, was_down, expected):
    events = events_between(old, new, "m", was_down=was_down)
    assert [f"{channel.decode()} {message}" for channel, message in events] == expected
