"""A store on a small file system that fills up under a mixed load, and a ledger of what it has acknowledged."""

from __future__ import annotations

import contextlib
import errno
import os
import random
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

from tests.kit.cluster import many
from tests.kit.freezing import freeze
from tests.kit.load.disk_store import DiskStore
from tests.kit.nodes import wait_for

PUSH = b"return redis.call('rpush', ARGV[1], ARGV[2])"
ENGINE_FAILURE = "the engine does not take writes"


class EngineNeverFailed(AssertionError):
    """No write was lost, but the test has lost its race with the store. That is likely on a busy machine."""


def can_mount(directory: Path) -> bool:
    """Only root can, and not in every container."""
    if os.geteuid() != 0 or subprocess.run(["mount", "-t", "tmpfs", "dmp-test", directory], check=False).returncode:
        return False
    subprocess.run(["umount", directory], check=True)
    return True


class SmallDisk:
    def __init__(self, directory: Path, size_mib: int) -> None:
        self.directory, self._size_mib = directory, size_mib
        subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size_mib}m", "dmp-test", directory], check=True)

    def fill(self) -> None:
        """Take every free byte, as another program would."""
        with (self.directory / "filler").open("ab", buffering=0) as filler:
            try:
                while True:
                    filler.write(bytes(1 << 20))
            except OSError as problem:
                assert problem.errno == errno.ENOSPC

    def clear(self) -> None:
        (self.directory / "filler").unlink()

    def enlarge(self, factor: int) -> None:
        self._size_mib *= factor
        subprocess.run(["mount", "-o", f"remount,size={self._size_mib}m", self.directory], check=True)

    def close(self) -> None:
        subprocess.run(["umount", "-l", self.directory], check=True)


@contextlib.contextmanager
def small_disk(directory: Path, size_mib: int) -> Iterator[SmallDisk]:
    with contextlib.closing(SmallDisk(directory, size_mib)) as disk:
        yield disk


class Ledger:
    """Writes strings, counters, hashes and lists, some by scripts. Every reply must be a success or MISCONF."""

    def __init__(self, store: DiskStore, value_bytes: int) -> None:
        self._store, self._value_bytes, self._rng = store, value_bytes, random.Random(1)
        self._strings: dict[bytes, bytes] = {}
        self._hashes: dict[bytes, dict[bytes, bytes]] = {}
        self._lists: dict[bytes, list[bytes]] = {}
        self._sent = self.acknowledged = self.refused = 0

    def write(self, count: int = 100) -> bool:
        """Send one pipeline, and tell whether all of it was acknowledged."""
        commands, before = [self._command() for _ in range(count)], self.refused
        with self._store.connect() as client:
            for words, reply in zip(commands, many(client, commands), strict=True):
                if str(reply).startswith("MISCONF"):
                    self.refused += 1
                else:
                    assert reply == b"OK" or isinstance(reply, int), reply
                    self._note(words)
        return self.refused == before

    def _command(self) -> tuple[bytes, ...]:
        self._sent += 1
        number, value = b"%d" % self._sent, self._rng.randbytes(self._value_bytes)
        group = b"%d" % (self._sent // 200)
        return self._rng.choice((
            (b"SET", b"string:" + number, value), (b"SET", b"hot:%d" % self._rng.randrange(20), value),
            (b"INCR", b"counter:" + group), (b"HSET", b"hash:" + group, number, value),
            (b"RPUSH", b"list:" + group, value), (b"EVAL", PUSH, b"0", b"list:" + group, number),
        ))  # fmt: skip

    def _note(self, words: tuple[bytes, ...]) -> None:
        self.acknowledged += 1
        if words[0] == b"SET":
            self._strings[words[1]] = words[2]
        elif words[0] == b"INCR":
            self._strings[words[1]] = b"%d" % (int(self._strings.get(words[1], 0)) + 1)
        elif words[0] == b"HSET":
            self._hashes.setdefault(words[1], {})[words[2]] = words[3]
        else:
            self._lists.setdefault(words[-2], []).append(words[-1])

    def wrong_keys(self) -> list[bytes]:
        """Return the keys that are missing an acknowledged write, or have a refused one."""
        with self._store.connect() as client:
            wrong = [key for key, value in self._strings.items() if client.call("GET", key) != value]
            wrong += [key for key, value in self._lists.items() if client.call("LRANGE", key, 0, -1) != value]
            for key, fields in self._hashes.items():
                found = client.call("HGETALL", key)
                wrong += [key] * (dict(zip(found[::2], found[1::2], strict=True)) != fields)
            known = {*self._strings, *self._lists, *self._hashes}
            return wrong + [key for key in client.call("KEYS", "*") if key not in known]

    def until_refused(self) -> None:
        wait_for(lambda: self._raising(lambda: not self.write()), 120, "a refused write", poll_s=0)

    def until_recovered(self) -> None:
        """Wait until the store accepts writes and the engine has stored them."""
        wait_for(lambda: self._raising(lambda: self.write(10)), 120, "an accepted write", poll_s=0.1)
        self._store.checkpoint()

    def _raising(self, step):
        """`wait_for` would take a lost connection for "not yet"."""
        try:
            return step()
        except OSError as problem:
            raise RuntimeError(f"the store has ended: {problem}") from problem


def filled_by_another_program(store: DiskStore, disk: SmallDisk, ledger: Ledger) -> list[bytes]:
    """The disk fills at once, while a checkpoint is being written. Returns the wrong keys."""
    for _ in range(5):
        assert ledger.write()
    store.call("BGSAVE")
    disk.fill()
    ledger.until_refused()
    disk.fill()
    wrong = ledger.wrong_keys()
    disk.clear()
    ledger.until_recovered()
    return wrong + ledger.wrong_keys()


def failed_checkpoint(store: DiskStore, disk: SmallDisk, ledger: Ledger) -> list[bytes]:
    """The engine itself runs out of space: the store begins a checkpoint before it has seen that the disk is full.

    The store needs a cache of 256 MiB, so that a checkpoint is larger than the space that the journal releases for it.
    """
    failures = store.log().count(ENGINE_FAILURE)
    for _ in range(5):  # the store may look at the disk first, or may just have begun a checkpoint
        with store.connect() as client:
            assert ledger.write(2500) and client.call("PING")
            freeze(store.child.pid)
            disk.fill()
            client.send("BGSAVE")
            os.kill(store.child.pid, signal.SIGCONT)
            client.reply()
        with contextlib.suppress(AssertionError):
            wait_for(lambda: disk.fill() or store.log().count(ENGINE_FAILURE) > failures, 5)
        wrong = ledger.wrong_keys()
        disk.clear()
        ledger.until_recovered()
        if wrong or store.log().count(ENGINE_FAILURE) > failures:
            return wrong + ledger.wrong_keys()
    raise EngineNeverFailed("the store saw the full disk before each checkpoint")


def restarted_while_full(store: DiskStore, disk: SmallDisk, ledger: Ledger, end_signal: int) -> list[bytes]:
    """An engine that cannot open a full disk waits for space, and does not exit."""
    assert ledger.write()
    disk.fill()
    ledger.write(10)
    assert store.end(end_signal) == 0 or end_signal == signal.SIGKILL, store.log()
    disk.fill()
    waits, child = store.log().count("waiting for free space"), store.launch()
    wait_for(lambda: store.log().count("waiting for free space") > waits or store.call("PING"), 120, "the store")
    disk.clear()
    wait_for(lambda: not child.alive() or store.call("PING"), 120, "the store")
    assert child.alive()
    ledger.until_recovered()
    return ledger.wrong_keys()


def filled_by_the_store(store: DiskStore, disk: SmallDisk, ledger: Ledger) -> list[bytes]:
    """Its own data fill the disk, which is then enlarged."""
    ledger.until_refused()
    while _accepts_again(store, ledger):  # a checkpoint has freed the journal's space
        ledger.until_refused()
    wrong = ledger.wrong_keys()
    disk.enlarge(4)
    ledger.until_recovered()
    return wrong + ledger.wrong_keys()


def _accepts_again(store: DiskStore, ledger: Ledger) -> bool:
    store.call("BGSAVE")
    with contextlib.suppress(AssertionError):
        return wait_for(lambda: store.figure("disk_takes_writes") == "1", 2.5, poll_s=0.1)
    return False
