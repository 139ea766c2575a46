"""Checks the append-only files of a managed Redis or Valkey before each start, and cuts off what must not be loaded.

    finding                                     with replicas                  without
    a torn or zeroed tail                       cut it off                     cut it off
    damage within the newest file               cut from the damage on         refuse to start
    a torn or damaged earlier file of commands  the same, and the later files  refuse to start
    a file was shortened while it was in use    cut all files of commands      refuse to start
    damage in the base file or in the manifest  move all files away            refuse to start
    an unreadable sector                        move all files away            refuse to start

The server cuts a torn tail too, but only back to the last complete command. A MULTI then stays open in the file, and
the next EXEC that is appended executes half a transaction at the following start.

A rewrite begins a new file before the earlier one is synced, so a power failure can tear that one too. If it
loses whole transactions, it looks intact. So ENDS has the size of each file that the server has closed. After a power
failure, a closed file without a size counts as torn. The later files then have only writes that were not yet synced.
Earlier releases do not update ENDS, so a node deletes it if one of them has run last.

A file that is shortened under the running server also looks intact, because the server appends behind the gap. But the
server counts the bytes that it has written. If the files have fewer, an empty file with the prefix GAP marks them until
a rewrite has replaced them. It is empty so that it fits on a full disk. If the server ends before that comparison,
append_only_sample.py finds the gap. With replicas, a broken link between two stored positions is damage too, whenever
the gap arose (position_chain.py).

Invariants: what remains is the data set as of some complete transaction, so the stored position is true, and the
replica catches up from it. The bytes that are cut off are kept (checked_files.py).
"""

import contextlib
import logging
import mmap
import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from dynomite_mp import checked_files, page_cache
from dynomite_mp.atomic_file import sync_directory, write_atomically
from dynomite_mp.datastore.append_only_sample import SAMPLE, has_gap, has_writes_after
from dynomite_mp.datastore.position_chain import PositionChain
from dynomite_mp.datastore.redis.append_only_scan import find_hpersists, scan_commands
from dynomite_mp.errors import StoreError
from dynomite_mp.protocol.redis.replies import elements_of, text_of
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.snapshot import RdbReader, crc64

log = logging.getLogger("dynomite_mp.supervisor")

FOLDER: Final = "appendonlydir"
SINGLE_FILE: Final = "appendonly.aof"  # before Redis 7
MANIFEST: Final = "appendonly.aof.manifest"
FIRST_BASE: Final = "appendonly.aof.1.base.rdb"
EMPTY_BYTES_MOST: Final = 128  # such an RDB has no room for a stored position
ENDS: Final = "ends.json"
GAP: Final = "gap-in-"
NAME: Final = re.compile(r"appendonly\.aof\.(?P<seq>\d+)\.(?P<kind>base|incr)\.(rdb|aof)")
MANIFEST_LINE: Final = re.compile(r"file (?P<file>\S+) seq (?P<seq>\d+) type (?P<type>[bih])( [!-~]+ [!-~]+)*")
REFUSAL: Final = re.compile("reading the append only file|>>> 'file ")
"""In the log of a server that cannot load a file, or a line of the manifest."""
END_WITHOUT_CHECKSUM: Final = b"\xff" + bytes(8)  # with `rdbchecksum no`
PIECE_BYTES: Final = 1 << 20
DISTANT_MS: Final = 1 << 45  # in the year 3084; Redis accepts a field's deadline below 2**46


class Damaged(Exception):
    """No prefix of the files can be loaded."""


def check(directory: Path, *, has_replicas: bool, syncs_each: bool = False, run_id: int = 0) -> None:
    """Make the files in the server's directory safe to load. Raise StoreError if that would drop the only copy."""
    try:
        if not (files := _files_in_order(directory)):
            return
        if unreadable := next((path for path in files if not checked_files.is_readable(path)), None):
            raise Damaged(f"{unreadable} has an unreadable sector")
        ends, is_current = _noted_ends(directory / FOLDER)
        needs_ends = has_replicas and is_current is False and not syncs_each
        chain = PositionChain() if has_replicas else None
        while True:
            newest = files.pop(0)  # of those that stay
            end, is_damaged = _scan(newest, chain)
            if gap := _evidence_of_gap(newest, end, run_id):
                end, is_damaged = 0, True
            if gap and not has_replicas:
                raise StoreError(
                    f"{newest} was shortened or changed while the datastore ran, and no other node has its keys",
                    f"restore a backup, or give up the missing writes with: rm {' '.join(map(str, gap))}",
                )
            is_short = end < ends[newest.name] if newest.name in ends else needs_ends and ".incr." in newest.name
            if not files or gap or is_short or end < newest.stat().st_size:
                break
        if files and not (has_replicas and ".incr." in newest.name):
            raise Damaged(f"{newest} is damaged")
    except Damaged as damage:
        if not has_replicas:
            hint = f"restore {directory} from a backup, or move it away to start empty"
            raise StoreError(f"{damage}, and no other node has its keys", hint) from None
        move_away(directory, str(damage))
        return
    if is_damaged and not has_replicas:
        raise StoreError(
            f"{newest} is damaged behind byte {end}, and no other node has its keys",
            f"restore a backup, or copy the file and give up the later writes with: truncate -s {end} {newest}",
        )
    for later in reversed(files):  # these go first, so that a kill leaves no gap between two files
        if later.stat().st_size:
            _cut(later, 0, directory.parent, f"follows the damage in {newest.name}")
    if end < newest.stat().st_size:
        _cut(newest, end, directory.parent, "is damaged" if is_damaged else "")
    if files or is_current is False:
        forget_ends(directory)
    _remove(directory / FOLDER / SAMPLE)
    _remove(_gap_mark(newest))


def protect_persisted_fields(directory: Path) -> None:
    """Put a distant deadline before each HPERSIST in the checked files. Raise OSError.

    While Redis loads the file, HPERSIST ignores a field whose deadline has passed by now. HPEXPIREAT does not.
    This is for files that were written without the log or by an earlier release; see redis/field_rewrites.py.
    """
    for path in (one for one in files_in_use(directory) if ".incr." in one.name):
        for unfinished in path.parent.glob(f"{path.name}.*.new"):
            unfinished.unlink()
        with _mapped(path) as content:
            found = ((before, at, _extension(bytes(content[at:end]))) for before, at, end in find_hpersists(content))
            if added := [(at, command) for before, at, command in found if content[before:at] != command]:
                write_atomically(path, _with_commands(content, added), mode=path.stat().st_mode & 0o777)


def _extension(hpersist: bytes) -> bytes:
    _, key, *fields = map(text_of, elements_of(hpersist))
    return request(b"HPEXPIREAT", key, DISTANT_MS, b"XX", *fields)


def _with_commands(content: memoryview, added: list[tuple[int, bytes]]) -> Iterator[bytes]:
    begin = 0
    for end, command in (*added, (len(content), b"")):
        for at in range(begin, end, PIECE_BYTES):
            yield bytes(content[at : min(at + PIECE_BYTES, end)])
        yield command
        begin = end


def _evidence_of_gap(path: Path, end: int, run_id: int) -> list[Path]:
    """Return the files that show a gap before `end`."""
    marks = [_gap_mark(path)] if _gap_mark(path).exists() else []
    return [*marks, path.with_name(SAMPLE)] if has_gap(path, end, run_id) else marks


def files_in_use(directory: Path) -> list[Path]:
    """Return the files of a running server, oldest first. Raise OSError or Damaged."""
    if (directory / SINGLE_FILE).exists():
        return [directory / SINGLE_FILE]
    listed = _listed(manifest) if (manifest := directory / FOLDER / MANIFEST).exists() else {}
    return [directory / FOLDER / name for name in sorted(listed, key=listed.__getitem__)]


def note_gap(files: list[Path]) -> None:
    """Keep `check` from loading the commands in these files. The single file of Redis 6 gets no mark, because a
    rewrite does not change its name. Raise OSError."""
    if first := next((path for path in files if ".incr." in path.name), None):
        _gap_mark(first).touch()
        sync_directory(first.parent)


def _gap_mark(path: Path) -> Path:
    return path.with_name(GAP + path.name)


def forget_ends(directory: Path) -> None:
    """Delete the stored sizes and the sample. Raise OSError."""
    _remove(directory / FOLDER / ENDS)
    _remove(directory / FOLDER / SAMPLE)


def _remove(path: Path) -> None:
    if path.exists():
        path.unlink()
        sync_directory(path.parent)


def note_ends(directory: Path) -> None:
    """Sync the files of commands that the server has closed, and store their sizes. Raise OSError or Damaged."""
    folder = directory / FOLDER
    noted, is_current = _noted_ends(folder)
    if is_current is False or not (folder / MANIFEST).exists():  # `check` or the first start is still to come
        return
    listed = _listed(folder / MANIFEST)
    closed = [name for name in sorted(listed, key=listed.__getitem__)[:-1] if name.endswith(".aof")]
    ends = {name: noted[name] if name in noted else _synced_size(folder / name) for name in closed}
    if ends != noted or is_current is None:
        checked_files.write(folder / ENDS, {"ends": ends, "page_cache": page_cache.identity(folder).decode()})


def _noted_ends(folder: Path) -> tuple[dict[str, int], bool | None]:
    """Return the stored sizes, and whether their page cache still exists. None: nothing is stored.

    A damaged file cannot rule out a power failure.
    """
    try:
        fields = checked_files.read(folder / ENDS)
        return fields["ends"], not page_cache.has_ended(fields["page_cache"].encode(), folder)
    except FileNotFoundError:
        return {}, None
    except (ValueError, KeyError):
        return {}, False


def _synced_size(path: Path) -> int:
    with path.open("rb") as file:
        os.fdatasync(file.fileno())
        return os.fstat(file.fileno()).st_size


def move_away(directory: Path, why: str) -> None:
    """Let the server start empty."""
    for path in filter(Path.exists, (directory / FOLDER, directory / SINGLE_FILE)):
        kept = checked_files.move_away(path, directory.parent)
        log.error("%s. The datastore starts empty, and the other replicas fill it. Its files are kept in %s", why, kept)


def _cut(path: Path, end: int, data_dir: Path, damage: str) -> None:
    """Without `damage`, the bytes are an incomplete write."""
    size_bytes = path.stat().st_size - end
    try:
        where = f"They are kept in {checked_files.keep_tail(path, end, data_dir)}"
    except OSError as failure:  # a full disk tears the tail, and must not keep the node from serving reads
        if damage:
            raise
        where = f"They cannot be kept: {failure.strerror}"
    with path.open("r+b") as file:
        file.truncate(end)
        os.fsync(file.fileno())
    what = damage or "ends with an incomplete write"
    level = logging.ERROR if damage else logging.WARNING
    log.log(level, "%s %s, so its last %d bytes are cut off. %s", path, what, size_bytes, where)


def _files_in_order(directory: Path) -> list[Path]:
    """Return the files that the server would load. It would silently replace one that its manifest has lost."""
    folder, single = directory / FOLDER, directory / SINGLE_FILE
    if single.exists():  # a newer server moves it into the folder at its first start
        return [single]
    listed = _listed(folder / MANIFEST) if (folder / MANIFEST).exists() else {}
    if missing := [name for name in listed if not (folder / name).is_file()]:
        raise Damaged(f"{folder / missing[0]} is missing")
    for path in folder.iterdir() if folder.is_dir() else ():
        if not (found := NAME.fullmatch(path.name)) or not path.stat().st_size:
            continue
        numbers = [number for kind, number in listed.values() if kind == found["kind"][0]]
        # The server writes a base file before the manifest that names it. Its first one is empty.
        is_expected = found["kind"] == "base" and (numbers or (not listed and found["seq"] == "1"))
        if int(found["seq"]) > max(numbers, default=0) and not is_expected:
            raise Damaged(f"{folder / MANIFEST} does not list {path.name}")
    return [folder / name for name in sorted(listed, key=listed.__getitem__)]


def _listed(manifest: Path) -> dict[str, tuple[str, int]]:
    """Return the type and the number of each file in use. Lines that a later server has extended are accepted."""
    *lines, unfinished = checked_files.content_of(manifest).decode(errors="replace").split("\n")
    rows = [MANIFEST_LINE.fullmatch(line) for line in lines if not line.startswith("#")]
    if unfinished or not rows or not all(rows):
        raise Damaged(f"{manifest} is damaged")
    for row in filter(None, rows):
        name = NAME.fullmatch(row["file"])
        if name and (name["seq"] != row["seq"] or row["type"] not in (name["kind"][0], "h")):
            raise Damaged(f"{manifest} is damaged")
    return {row["file"]: (row["type"], int(row["seq"])) for row in rows if row and row["type"] != "h"}


def _scan(path: Path, chain: PositionChain | None) -> tuple[int, bool]:
    """Return the end of a file's last complete transaction, and whether damage follows it. No `chain`: no replicas.

    A MULTI that an earlier release has left open cannot be told from the writes behind it. Only replicas can repair it.
    """
    with _mapped(path) as content:
        if path.suffix == ".rdb":
            _check_snapshot(path, content)
            begin = len(content)
        else:
            begin = _end_of_snapshot(path, content) if bytes(content[:5]) == b"REDIS" else 0
        if chain and begin:
            chain.begin(path, begin, is_from_start=path.name == FIRST_BASE and begin <= EMPTY_BYTES_MOST)
        end, is_damaged = scan_commands(content[begin:], not chain, chain.accepts if chain else None)
        return begin + end, is_damaged or has_writes_after(path, begin + end)


def _check_snapshot(path: Path, content: memoryview) -> None:
    checksum, end = 0, len(content) - 8
    if bytes(content[-9:]) == END_WITHOUT_CHECKSUM:
        return
    for at in range(0, end, PIECE_BYTES):
        checksum = crc64(bytes(content[at : min(at + PIECE_BYTES, end)]), checksum)
    if not checksum or checksum != int.from_bytes(content[end:], "little"):
        raise Damaged(f"{path} has a wrong checksum")


def _end_of_snapshot(path: Path, content: memoryview) -> int:
    """Return the offset of the commands in a file of Redis 6, which begins with a snapshot."""
    reader = RdbReader()
    with contextlib.suppress(StoreError):
        for at in range(0, len(content), PIECE_BYTES):
            reader.feed(bytes(content[at : at + PIECE_BYTES]))
            if reader.is_over:
                return min(at + PIECE_BYTES, len(content)) - len(reader.rest)
    raise Damaged(f"the snapshot in {path} is damaged")


@contextlib.contextmanager
def _mapped(path: Path) -> Iterator[memoryview]:
    if not path.stat().st_size:
        yield memoryview(b"")
        return
    with path.open("rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as pages, memoryview(pages) as view:
        yield view
