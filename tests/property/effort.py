"""How many examples a law gets: few in `make test`, and many times as many in `make accept TOPIC=laws`."""

import os

TIMES = "DYNOMITE_MP_TEST_EFFORT"


def examples(few: int) -> int:
    return few * int(os.environ.get(TIMES, "1"))
