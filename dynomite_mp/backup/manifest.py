"""The manifest of a backup: what its files hold, and how to check them.

    LOCATION/NAME/0-1f3a9c2e.rdb.gz     the keys of some token ranges, from one node
    LOCATION/NAME/manifest.json         written last; without it the backup does not exist
    LOCATION/NAME/changes/0/...         later writes to the keys of the first file (change_log)

Invariant: the ranges of a manifest's files cover the token ring exactly once.
"""

import hashlib
import json
import re
import typing
from collections.abc import Callable, Iterable, Iterator
from dataclasses import MISSING, asdict, dataclass, field, fields, is_dataclass
from typing import Any, Final

from dynomite_mp.backup.location import Location, Missing
from dynomite_mp.backup.rdb_file import Batch
from dynomite_mp.errors import BackupError
from dynomite_mp.membership.token import HASH_NAMES, KeysIn, tagged
from dynomite_mp.membership.topology import LARGEST_TOKEN
from dynomite_mp.protocol.redis.databases import anchor

FORMAT: Final = 1
MANIFEST: Final = "manifest.json"
MANIFEST_BYTES: Final = 32 << 20
JSON_VALUES: Final = 1_000_000  # each token of a cluster takes up to four
LAST_MS: Final = 10**14
TEXT_BYTES: Final = 1 << 16
BACKUP_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,99}")
FILE_NAME: Final = re.compile(r"\d+-[0-9a-f]{8}\.rdb\.gz")
DATABASE: Final = re.compile(r"[0-9]{1,9}")

Ranges = list[list[int]]
"""Pairs of the first and the last token, sorted."""


@dataclass(frozen=True, slots=True)
class BackupFile:
    name: str
    node: str
    ranges: Ranges
    has_local_keys: bool
    """Whether it has the node's keys with an empty hash tag, which have no owner."""
    method: str
    """snapshot: one moment of the datastore. scan: each key was read at its own time."""
    server: str
    keys: dict[str, int]
    """By database."""
    size_bytes: int
    sha256: str
    started_ms: int
    ended_ms: int
    offset: int
    """Of a snapshot in the datastore's replication stream."""
    is_stale: bool


@dataclass(frozen=True, slots=True)
class Manifest:
    format: int
    name: str
    cluster: str
    started_ms: int
    ended_ms: int
    data_store: str
    databases: int
    hash: str
    hash_tag: str
    has_local_tags: bool
    """Whether keys with an empty hash tag stay at the node that was asked."""
    datacenter: str
    topology: dict[str, list[int]]
    follow_interval_s: float
    """0: there is no change log."""
    notes: list[str]
    files: list[BackupFile]
    addresses: list[str] = field(default_factory=list)
    """Of the cluster's nodes. They tell clusters without a name apart. Backups of 0.3.0 have none."""

    @property
    def keys(self) -> int:
        return sum(sum(file.keys.values()) for file in self.files)

    def selector(self, ranges: Ranges, has_local_keys: bool) -> Callable[[Batch], Batch]:
        """Return a filter for the keys that belong in a file. A datastore may hold others that it does not own."""
        hash_tag = self.hash_tag.encode("latin-1")
        is_owned = KeysIn(self.hash, hash_tag, [(first, last) for first, last in ranges])
        databases = {number for number in range(1, self.databases) if is_owned(anchor(number))}

        def is_owned_or_local(key: bytes) -> bool:
            return is_owned(key) if tagged(key, hash_tag) or not key else has_local_keys

        belongs = is_owned_or_local if self.has_local_tags else is_owned
        return lambda batch: [
            entry
            for entry in batch
            if (entry.database in databases if entry.database else belongs(entry.key)) and entry.dump
        ]


def covers_ring(ranges: Iterable[list[int]]) -> bool:
    expected = 0
    for pair in sorted(ranges):
        if len(pair) != 2 or pair[0] != expected or pair[1] < pair[0]:
            return False
        expected = pair[1] + 1
    return expected == LARGEST_TOKEN + 1


def check_name(name: str) -> None:
    if not BACKUP_NAME.fullmatch(name):
        raise BackupError(f"{name!r} is not a name for a backup", "use up to 100 letters, digits, '.', '_' and '-'")


def write_manifest(location: Location, manifest: Manifest) -> None:
    assert covers_ring(pair for file in manifest.files for pair in file.ranges)
    location.create(f"{manifest.name}/{MANIFEST}", json.dumps(asdict(manifest), indent=1).encode() + b"\n")


def read_manifest(location: Location, name: str) -> Manifest:
    """Raise Missing if there is none, and BackupError if it cannot be used."""
    check_name(name)
    where = f"{location.url}/{name}/{MANIFEST}"
    try:
        document = parsed(joined(location.read(f"{name}/{MANIFEST}"), MANIFEST_BYTES))
        if isinstance(document, dict) and isinstance(document.get("format"), int) and document["format"] > FORMAT:
            raise BackupError(f"{where} has format {document['format']}", "use a newer release of dynomite-mp")
        manifest: Manifest = _typed(Manifest, document | {"name": name}, "the manifest")  # a folder may be renamed
        _check(manifest)
    except Missing:
        raise Missing(f"{location.url} has no complete backup called {name}", "see `backup list`") from None
    except (ValueError, TypeError, RecursionError) as error:
        raise BackupError(f"{where} is damaged or is not a manifest of dynomite-mp: {error}") from None
    return manifest


def joined(pieces: Iterable[bytes], most_bytes: int) -> bytes:
    """Raise ValueError as soon as the pieces exceed the limit."""
    data = bytearray()
    for piece in pieces:
        data += piece
        if len(data) > most_bytes:
            raise ValueError(f"it is larger than {most_bytes >> 20} MiB")
    return bytes(data)


def parsed(text: bytes) -> Any:
    """Parse JSON, but count its values first: an empty list takes three bytes of text, and twenty times that memory."""
    if sum(map(text.count, (b",", b"[", b"{"))) > JSON_VALUES:
        raise ValueError(f"it has more than {JSON_VALUES:,} values")
    return json.loads(text)


def _typed(kind: Any, value: Any, name: str) -> Any:
    """Build a dataclass of JSON. Unknown fields are ignored, so that later releases can add some."""
    container = typing.get_origin(kind) or kind
    expected: Any = dict if is_dataclass(kind) else int | float if kind is float else container
    if not isinstance(value, expected):
        raise ValueError(f"{name} is missing or has the wrong type")
    if isinstance(value, int | float) and not 0 <= value < (LAST_MS if name.endswith(("_ms", "_s")) else 1 << 63):
        raise ValueError(f"{name} is out of range")
    if isinstance(value, str) and len(value.encode()) > TEXT_BYTES:
        raise ValueError(f"{name} is too long")
    if isinstance(kind, type) and is_dataclass(kind):
        rows = (row for row in fields(kind) if row.name in value or row.default_factory is MISSING)
        return kind(**{row.name: _typed(row.type, value.get(row.name), row.name) for row in rows})
    if container is list:
        return [_typed(typing.get_args(kind)[0], item, name) for item in value]
    if container is dict:
        return {key: _typed(typing.get_args(kind)[1], item, name) for key, item in value.items()}
    return value


def _check(manifest: Manifest) -> None:
    tag_bytes = len(manifest.hash_tag.encode("latin-1"))
    if manifest.hash not in HASH_NAMES or tag_bytes not in (0, 2) or not 1 <= manifest.databases <= 16:
        raise ValueError("hash, hash_tag or databases is invalid")
    if not covers_ring(pair for file in manifest.files for pair in file.ranges):
        raise ValueError("its files do not cover all tokens")
    for file in manifest.files:
        if not FILE_NAME.fullmatch(file.name) or not all(map(DATABASE.fullmatch, file.keys)):
            raise ValueError(f"the entry of the file {file.name[:100]!r} is invalid")


def checked_pieces(location: Location, manifest: Manifest, file: BackupFile) -> Iterator[bytes]:
    """Yield a file as it is stored. Raise BackupError at its end if it is not the file that the manifest describes."""
    path, digest, size_bytes = f"{manifest.name}/{file.name}", hashlib.sha256(), 0
    for piece in location.read(path):
        digest.update(piece)
        size_bytes += len(piece)
        if size_bytes > file.size_bytes:
            break
        yield piece
    if size_bytes > file.size_bytes:
        what = f"has more than its {file.size_bytes} bytes"
    elif size_bytes < file.size_bytes:
        what = f"has {size_bytes} bytes instead of {file.size_bytes}"
    elif digest.hexdigest() != file.sha256:
        what = "has the wrong SHA-256 checksum"
    else:
        return
    raise BackupError(f"{location.url}/{path} is damaged: it {what}", "use another backup")
