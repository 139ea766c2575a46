"""The entry point of the disk store: `python -m dynomite_mp.disk FILE`. The supervisor writes the options to FILE."""

import ctypes
import gc
import logging
import os
import signal
import sys
import threading
from pathlib import Path

import psutil
from setproctitle import setproctitle

from dynomite_mp import log
from dynomite_mp.datastore.engines import DAMAGED_EXIT_CODE, DiskOptions
from dynomite_mp.disk import free_space
from dynomite_mp.disk.data_set import DataSet
from dynomite_mp.disk.layout import Damaged
from dynomite_mp.disk.server import Server
from dynomite_mp.errors import DynomiteError

SWITCH_S = 0.0005  # the longest that the writer thread may keep the GIL from the server's thread
MALLOC = {-8: 2, -3: 1 << 20, -1: 8 << 20}
"""The mallopt values M_ARENA_MAX, M_MMAP_THRESHOLD and M_TRIM_THRESHOLD.

By default, glibc never returns the memory of the largest checkpoint, or of each thread's largest compaction.
"""


def open_data_set(options: DiskOptions) -> DataSet:
    """Open the data set. If the disk is too full for that, wait for space and start this program again.

    Exiting would stop a node that is just starting, and a half-opened engine cannot be opened a second time.
    """
    was_full = free_space.spare_bytes(options.directory) < 0
    try:
        return DataSet(options)
    except Exception as problem:  # each engine has its own errors
        # Berkeley DB reports a recovery that has run out of space as "fatal error, run database recovery".
        may_need_space = was_full and not isinstance(problem, DynomiteError)
        if not (may_need_space or free_space.is_disk_full(problem)):
            raise
        for workbench in psutil.Process().children():
            workbench.kill()
            workbench.wait()
        free_space.wait_for_more(options.directory, f"{options.engine} cannot start: {problem}")
        os.execve(sys.executable, sys.orig_argv, os.environ)


def serve(options: DiskOptions) -> None:
    data = open_data_set(options)
    server = Server(data)
    signal.signal(signal.SIGTERM, lambda *_: setattr(server, "is_ending", True))
    threading.Thread(target=data.journal.keep_syncing, daemon=True).start()
    logging.info("%s has %d keys", options.engine, sum(tally[0] for tally in data.records.tallied()))
    gc.freeze()
    gc.set_threshold(1_000_000)  # a checkpoint creates many objects, but no reference cycles
    server.run()


def main() -> None:
    options = DiskOptions.of(Path(sys.argv[1]).read_text())
    setproctitle(f"{options.title} ({options.engine})")
    sys.setswitchinterval(SWITCH_S)
    for option, value in MALLOC.items():
        getattr(ctypes.CDLL(None), "mallopt", lambda *_: 0)(option, value)  # musl has no mallopt, and needs none
    log.setup("datastore")
    code = 1
    try:
        serve(options)
        code = 0
    except Damaged as damage:  # the supervisor moves the files away if other nodes have the keys
        alone = ", and no other node has its keys"
        logging.critical("%s is damaged (%s)%s", options.engine, damage, "" if options.has_replicas else alone)
        code = DAMAGED_EXIT_CODE
    except (DynomiteError, OSError) as problem:
        logging.critical("%s", problem)
    except Exception:  # each engine has errors of its own
        logging.critical("the store ends", exc_info=True)
    os._exit(code)  # does not wait for other threads


if __name__ == "__main__":
    main()
