"""Ends a disk store in the middle of a checkpoint, and checks that its stored position describes its keys.

Each round writes the round's number to all keys and to the position, in one transaction. The store then dies when its
engine has been given a chosen number of the checkpoint's rows.
"""

import contextlib
from collections import Counter
from collections.abc import Sequence
from pathlib import Path

from dynomite_mp.disk import journal
from dynomite_mp.protocol.log.entries import RESERVED, unpack
from dynomite_mp.protocol.log.messages import Contents
from dynomite_mp.replication.log.stored_state import FORMAT, Record
from tests.kit.cluster import many
from tests.kit.load.disk_store import DiskStore, running_store
from tests.kit.nodes import wait_for

Commands = Sequence[tuple[str | int, ...]]

KEYS = [b"key:%d" % number for number in range(1000)]
POSITION = RESERVED + b"shard"
# An engine writes a checkpoint in parts of a size that it chooses. Small parts make every row a possible end.
DYING = """
import importlib, itertools, os, pathlib
from dynomite_mp.datastore.engines import ENGINES
engine = importlib.import_module(ENGINES[{engine!r}].module)
write, trigger = engine.Opened.write, pathlib.Path({trigger!r})
def until_killed(changes, rows):
    yield from itertools.islice(changes, rows)
    os.kill(os.getpid(), 9)
def dying_write(self, changes):
    if not trigger.exists() or len(changes := list(changes)) < {keys}:
        return write(self, changes)
    rows = int(trigger.read_text())
    if {engine!r} == "mysql":
        batches = engine.batches
        engine.batches = lambda changes: batches(changes, 10)
    else:
        write(self, changes[:rows])
    write(self, until_killed(changes, rows))
engine.Opened.write = dying_write
"""


def write_round(store: DiskStore, number: int, first: Commands = ()) -> None:
    record = Record(FORMAT, 7, 1, number, number, (), Contents.EXACT, {}, {}).stored()
    pairs = [word for key in KEYS for word in (key, number)]
    with store.connect() as client:
        replies = many(client, [("MULTI",), *first, ("MSET", *pairs), ("SET", POSITION, record), ("EXEC",)])
    assert replies[-1][-2:] == [b"OK"] * 2


def end_in_checkpoint(store: DiskStore, number: int, rows: int, first: Commands = ()) -> None:
    """Store one round whole, and a part of the next one, which begins with the commands of `first`."""
    trigger = store.directory.with_name("trigger")
    if not store.preamble:
        store.preamble = DYING.format(engine=store.options.engine, trigger=str(trigger), keys=len(KEYS))
        store.crash()
    write_round(store, 2 * number)
    store.checkpoint()
    trigger.write_text(str(rows))
    with contextlib.suppress(OSError):  # a timed checkpoint, or that of a flush, may end it first
        write_round(store, 2 * number + 1, first)
        store.call("BGSAVE")
    wait_for(lambda: store.child is not None and not store.child.alive(), 60, "the end of the store")
    trigger.unlink()


def lose_journal(store: DiskStore) -> None:
    for segment in journal.segments_in(store.directory):
        journal.segment_path(store.directory, segment).unlink()


def verdict(store: DiskStore) -> str:
    """Return "exact" or "void". Any other position is an AssertionError."""
    record = Record(*unpack(store.call("GET", POSITION)))
    assert store.call("DBSIZE") == len(KEYS) + 1
    if record.contents == Contents.LOST:
        return "void"
    found = Counter(store.call("MGET", *KEYS))
    assert found == {b"%d" % record.seq: len(KEYS)}, f"the position is {record.seq}, and the keys have {found}"
    return "exact"


def kill_in_checkpoints(engine: str, directory: Path, rows: Sequence[int]) -> Counter[str]:
    """For each number of rows, kill the store once with its journal and once without. Count the verdicts."""
    verdicts: Counter[str] = Counter()
    with running_store(engine, directory) as store:
        for number, (count, loses_journal) in enumerate((one, loses) for one in rows for loses in (False, True)):
            end_in_checkpoint(store, number + 1, count)
            if loses_journal:
                lose_journal(store)
            verdicts[found := verdict(store.start())] += 1
            assert loses_journal or (found, store.call("GET", KEYS[0])) == ("exact", b"%d" % (2 * number + 3))
    return verdicts
