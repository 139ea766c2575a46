"""What each program is told. It appends a line to SENT for each acknowledged write, and to DONE for each job."""

import itertools
import os
import sys
import time

HOSTS = os.environ["HOSTS"].split(",")
TIMEOUT_S = float(os.environ["TIMEOUT_S"])
IS_WORKER = sys.argv[-1] == "work"


def note(name, number):
    with open(os.environ[name], "a") as file:
        file.write(f"{number} {time.time()}\n")


def keep_writing(write):
    for number in itertools.count():
        try:
            write(number)
            note("SENT", number)
        except Exception as problem:
            print(repr(problem), flush=True)
        time.sleep(float(os.environ["GAP_S"]))
