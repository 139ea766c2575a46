"""Joins the files of a backup into one RDB file that Redis 7.0, later Redis releases and Valkey load.

Invariant: the file appears only if it has every selected key. The server that loads it decides which have expired.
"""

import contextlib
import itertools
from collections.abc import Iterator, Sequence
from pathlib import Path

from dynomite_mp.backup import values
from dynomite_mp.backup.key_set import KeySet
from dynomite_mp.backup.libraries import library_name
from dynomite_mp.backup.load import LoadOptions, Outcome, Part
from dynomite_mp.backup.location import write_file
from dynomite_mp.backup.progress import Progress
from dynomite_mp.backup.rdb_file import (
    VALKEY_VERSIONS,
    Batch,
    RdbWriter,
    compressed,
    header_of,
    read_batches,
    version_of,
)
from dynomite_mp.backup.restore import Backup
from dynomite_mp.backup.target import Tally
from dynomite_mp.errors import BackupError
from dynomite_mp.membership.token import tagged
from dynomite_mp.protocol.redis.snapshot import RdbEntry, RdbReader


class _Incomplete(Exception):
    """A key has no form that the file can hold."""


def export(
    backup: Backup, path: Path, options: LoadOptions, progress: Progress, *, is_native: bool, overwrites: bool
) -> Outcome:
    with backup.parts(options.work_dir, progress) as parts, KeySet() as local_keys:
        exporter = _Exporter(backup, options, progress, local_keys)
        pieces = exporter.rdb(parts, is_native=is_native, replaced=path if path.exists() else None)
        with contextlib.suppress(_Incomplete):  # the outcome names the keys
            write_file(path, compressed(pieces) if path.suffix == ".gz" else pieces, replaces=overwrites)
    tally = exporter.tally
    return Outcome(0 if tally.failed.count else tally.written, tally.expired, tally.failed)


class _Exporter:
    def __init__(self, backup: Backup, options: LoadOptions, progress: Progress, local_keys: KeySet) -> None:
        self.tally = Tally()
        self._manifest, self._options, self._progress, self._local_keys = backup.manifest, options, progress, local_keys
        self._state_ms = backup.at_ms or backup.manifest.started_ms
        self._version = values.PORTABLE_VERSION

    def rdb(self, parts: Sequence[Part], *, is_native: bool, replaced: Path | None) -> Iterator[bytes]:
        libraries: dict[bytes, bytes] = {}
        for part in parts:
            reader = RdbReader()
            next(read_batches(part.name, part.pieces(), reader), None)  # header and libraries precede the first key
            libraries |= {library_name(code): code for code in reader.libraries}
            if is_native:
                self._version = max(self._version, int(reader.header.lstrip(b"REDISVALKEY")))
        writer = RdbWriter()
        yield writer.start(header_of(self._version), libraries.values() if self._options.selects_all else ())
        self._progress.begin("exporting", sum(part.keys.total() for part in parts))
        for part in parts:
            for batch in read_batches(part.name, part.pieces()):
                selected = self._options.selected(part.adapt(batch), self._state_ms)
                yield writer.add(self._converted(selected, is_native=is_native))
                self._progress.advance(len(batch))
        if self.tally.failed.count:
            raise _Incomplete
        if replaced and not self.tally.written:
            raise BackupError(
                f"no key is selected, so {replaced} would be replaced by an empty file",
                "check the source, --match and --database; to get an empty file, delete that one first",
            )
        yield writer.end()

    def _converted(self, batch: Batch, *, is_native: bool) -> Iterator[RdbEntry]:
        for entry in itertools.filterfalse(self._is_repeated, batch):
            if not entry.dump:
                continue
            is_kept = is_native and (version_of(entry.dump) >= VALKEY_VERSIONS) == (self._version >= VALKEY_VERSIONS)
            dump = entry.dump if is_kept or not entry.dump[0] else values.portable(entry.dump)
            if dump is None:
                self.tally.failed.add_key(entry.database, entry.key, _obstacle(entry.dump))
                continue
            self.tally.written += 1
            yield entry if dump is entry.dump else RdbEntry(entry.database, entry.key, dump, entry.expires_ms)

    def _is_repeated(self, entry: RdbEntry) -> bool:
        """Several nodes may each have their own key with an empty hash tag. A server refuses a file with both."""
        manifest = self._manifest
        if not manifest.has_local_tags or entry.database or tagged(entry.key, manifest.hash_tag.encode("latin-1")):
            return False
        if self._local_keys.add(entry.key):
            return False
        self._progress.note("some keys with an empty hash tag exist at several nodes; one node's value is exported")
        return True


def _obstacle(dump: bytes) -> str:
    return {
        "hash": "Redis 7.0 has no expiring hash fields; give --drop-field-expiries or --native",
        "stream": "servers disagree about the encoding of one of its elements; give --native",
    }.get(values.decoded(dump).kind, f"Redis 7.0 does not know RDB type {dump[0]}; give --native")
