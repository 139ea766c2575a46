"""What each program here is told, and where its workers write down the jobs that they have done."""

import os
import sys

URL = os.environ["REDIS_URL"]
JOBS = int(os.environ["JOBS"])
IS_WORKER = sys.argv[-1] == "work"


def done(number):
    with open(os.environ["LEDGER"], "a") as ledger:
        ledger.write(f"{number}\n")
    return number * 2


def numbers():
    """Of the jobs to be sent. One counts as acknowledged when the next is asked for."""
    with open(os.environ["SENT"], "a", buffering=1) as sent:
        for number in range(int(os.environ["FIRST"]), JOBS):
            yield number
            sent.write(f"{number}\n")
