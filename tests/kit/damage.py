"""What happens to the files of a stopped node: power failures, flipped bits, lost disks and older copies."""

import os
import random
import shutil
import subprocess
from pathlib import Path

from tests.kit.nodes import Node

FAILING_READ = """
#include <errno.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>
ssize_t read(int fd, void *p, size_t n) {
    struct stat file;
    if (!fstat(fd, &file) && S_ISREG(file.st_mode) && file.st_mtime == MARK) return errno = EIO, -1;
    return syscall(SYS_read, fd, p, n);
}
"""
UNREADABLE_MARK_S = 12345


def data_dir(node: Node) -> Path:
    return Path(str(node.conf["data_dir"]))


def log_files(node: Node, pattern: str) -> list[Path]:
    return sorted(path for path in (data_dir(node) / "log").glob(f"*/{pattern}") if path.stat().st_size)


def append_only_files(node: Node) -> list[Path]:
    return sorted((data_dir(node) / "datastore").rglob("*.incr.aof"))


def flip_bit(path: Path, at: int) -> None:
    with path.open("r+b") as file:
        at %= path.stat().st_size
        os.pwrite(file.fileno(), bytes([os.pread(file.fileno(), 1, at)[0] ^ 8]), at)


def make_unreadable(node: Node, paths: list[Path]) -> None:
    """From the node's next start on, reads of these files fail until they are written again."""
    library = node.directory / "unreadable.so"
    command = ["gcc", "-shared", "-fPIC", f"-DMARK={UNREADABLE_MARK_S}", "-x", "c", "-", "-o", str(library)]
    subprocess.run(command, input=FAILING_READ.encode(), check=True)
    node.environ["LD_PRELOAD"] = str(library)
    for path in paths:
        os.utime(path, (UNREADABLE_MARK_S, UNREADABLE_MARK_S))


def note_power_failure(node: Node) -> None:
    """The node finds the mark of another boot of the machine."""
    (data_dir(node) / "log/running").write_text("an earlier boot")


def lose_power(node: Node, rng: random.Random) -> None:
    """The files that are not synced lose their ends, or have zeros there."""
    note_power_failure(node)
    for path in (*log_files(node, "entries-*")[-1:], *append_only_files(node)[-1:], *log_files(node, "terms")):
        size_bytes = path.stat().st_size
        os.truncate(path, max(size_bytes - rng.choice((0, 50, 5000)), 0))
        if rng.random() < 0.5:
            os.truncate(path, size_bytes)


def flip_in_log(node: Node, rng: random.Random) -> None:
    if paths := log_files(node, rng.choice(("entries-*", "entries-*", "ballot", "terms"))):
        flip_bit(paths[-1], -rng.randrange(1, 20_000))


def lose_disk(node: Node, rng: random.Random | None = None) -> None:
    shutil.rmtree(data_dir(node))


def lose_datastore(node: Node, rng: random.Random | None = None) -> None:
    shutil.rmtree(data_dir(node) / "datastore")


def keep_copy(node: Node) -> None:
    shutil.rmtree(node.directory / "copy", ignore_errors=True)
    shutil.copytree(data_dir(node), node.directory / "copy", ignore=shutil.ignore_patterns("spare"))


def restore_copy(node: Node, folder: str = "") -> None:
    """Replace the data directory, or one of its folders, by what `keep_copy` has kept."""
    shutil.rmtree(data_dir(node) / folder)
    shutil.copytree(node.directory / "copy" / folder, data_dir(node) / folder)


def return_to_last_copy(node: Node, rng: random.Random) -> None:
    """The first time at a node, this only keeps the copy."""
    if (node.directory / "copy").exists():
        restore_copy(node, rng.choice(("", "datastore")))
    else:
        keep_copy(node)
