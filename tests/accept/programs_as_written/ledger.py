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
