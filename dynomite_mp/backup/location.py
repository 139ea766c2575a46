"""Where backups are kept: a directory, or a prefix in an S3-compatible store.

Invariant: an object exists either completely and durably, or not at all.
"""

import contextlib
import os
import re
import secrets
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple, Protocol

from dynomite_mp.backup.rdb_file import PIECE_BYTES, file_pieces
from dynomite_mp.errors import BackupError

PART_BYTES: Final = 16 << 20  # S3 allows 10,000 parts in an object
UNFINISHED: Final = ".unfinished"
REMOTE: Final = re.compile(r"[^/]*:/|s3:")  # s3:/bucket, or host:/path as for scp
CREDENTIAL_VARIABLES: Final = (
    "AWS_ACCESS_KEY_ID", "AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
)  # fmt: skip


class LocationError(BackupError):
    """The directory or the object store failed."""


class Missing(LocationError):
    """The object does not exist."""


class Stored(NamedTuple):
    path: str
    size_bytes: int
    modified_ms: int


class Location(Protocol):
    """Paths are relative, with slashes."""

    url: str

    def folders(self) -> list[str]: ...

    def is_link(self, folder: str) -> bool:
        """Return whether the folder is a symbolic link, so that its files are kept elsewhere."""

    def objects(self, folder: str) -> list[Stored]:
        """List a folder and all folders below it."""

    def read(self, path: str) -> Iterator[bytes]: ...

    def write(self, path: str, pieces: Iterable[bytes]) -> None:
        """If `pieces` raises an exception, store nothing and pass it on."""

    def create(self, path: str, data: bytes) -> None:
        """Store a small object. Fail if it exists."""

    def delete(self, paths: Sequence[str]) -> None: ...


def local_path(text: str) -> Path:
    """Expand a leading `~`, which a shell leaves alone in quotes."""
    try:
        return Path(text).expanduser() if text.startswith("~") else Path(text)
    except RuntimeError:
        raise BackupError(f"{text} names the home directory of an unknown user", "give the full path") from None


def open_location(url: str, part_bytes: int = PART_BYTES) -> Location:
    scheme, is_url, rest = url.partition("://")
    if not url or (not is_url and REMOTE.match(url)):  # as a directory, it would keep backups on this machine
        raise BackupError(f"{url!r} is not a location", "name a directory, such as ./NAME, or s3://BUCKET/PREFIX")
    if not is_url or scheme == "file":
        return Directory(local_path(rest or url))
    if scheme != "s3":
        raise BackupError(f"{scheme}:// is not a kind of location", "name a directory, or s3://BUCKET/PREFIX")
    if "#" in rest or "?" in rest:  # the library would drop what follows
        raise BackupError(f"{url} has a # or a ?", "write them as %23 and %3F")
    return Bucket(url, part_bytes)


def write_file(path: Path, pieces: Iterable[bytes], *, replaces: bool = True) -> None:
    """Write a private file that appears only when it is complete and on disk."""
    unfinished = path.with_name(f"{path.name}.{secrets.token_hex(4)}{UNFINISHED}")
    try:
        with open(os.open(unfinished, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
            file.writelines(pieces)
            file.flush()
            os.fsync(file)
        if not replaces and path.exists():
            raise FileExistsError(0, "it exists already", str(path))
        unfinished.replace(path)
    finally:
        unfinished.unlink(missing_ok=True)
    _sync_directory(path.parent)


def _sync_directory(path: Path) -> None:
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)


class Directory:
    def __init__(self, root: Path) -> None:
        self._root = root.absolute()
        self.url = str(self._root)

    @contextlib.contextmanager
    def _at(self, path: str) -> Iterator[Path]:
        try:
            yield self._root / path
        except OSError as error:
            kind = Missing if isinstance(error, FileNotFoundError) else LocationError
            raise kind(f"{self._root / path}: {error.strerror}") from None

    def folders(self) -> list[str]:
        with self._at("") as root:
            # A link such as `latest` is no second backup: pruning one of the two names would delete both.
            paths = sorted(filter(Path.is_dir, root.iterdir()), key=lambda path: (not path.is_symlink(), path.name))
            return sorted({path.resolve(): path.name for path in paths}.values())

    def is_link(self, folder: str) -> bool:
        with self._at(folder) as path:
            return path.is_symlink()

    def objects(self, folder: str) -> list[Stored]:
        found = []
        with self._at(folder) as top:
            for path in top.rglob("*"):
                with contextlib.suppress(FileNotFoundError):  # a running backup has renamed it
                    if path.is_file():
                        status = path.stat()
                        name = str(path.relative_to(self._root))
                        found.append(Stored(name, status.st_size, status.st_mtime_ns // 1_000_000))
        return found

    def read(self, path: str) -> Iterator[bytes]:
        with self._at(path) as file:
            yield from file_pieces(file)

    def write(self, path: str, pieces: Iterable[bytes], *, replaces: bool = True) -> None:
        with self._at(path) as file:
            for folder in reversed([parent for parent in file.parents if not parent.exists()]):
                folder.mkdir(0o700, exist_ok=True)
                _sync_directory(folder.parent)
            write_file(file, pieces, replaces=replaces)

    def create(self, path: str, data: bytes) -> None:
        self.write(path, [data], replaces=False)

    def delete(self, paths: Sequence[str]) -> None:
        for path in paths:
            with self._at(path) as file:
                file.unlink(missing_ok=True)
                for folder in file.parents:
                    if folder == self._root or next(folder.iterdir(), None):
                        break
                    folder.rmdir()


class Bucket:
    """The endpoint and the credentials come from the usual AWS_ variables."""

    def __init__(self, url: str, part_bytes: int) -> None:
        try:
            from obstore import exceptions, store
        except ImportError:
            raise BackupError("s3:// needs the package obstore", 'run: pip install "dynomite-mp[backup]"') from None
        # obstore would ask the instance metadata service for credentials, whatever this variable says.
        has_credentials = any(map(os.environ.get, CREDENTIAL_VARIABLES))
        if os.environ.get("AWS_EC2_METADATA_DISABLED", "").lower() == "true" and not has_credentials:
            raise BackupError(f"there are no credentials for {url}", "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
        self.url = url.rstrip("/")
        self._part_bytes = part_bytes
        self._exceptions = exceptions
        endpoint = os.environ.get("AWS_ENDPOINT_URL") or os.environ.get("AWS_ENDPOINT", "")
        with self._at(""):
            # The library's timeout covers a whole request. Reads are ranges, so that a slow reader never meets it.
            self._store = store.S3Store.from_url(
                self.url, client_options={"allow_http": endpoint.startswith("http:"), "timeout": "300s"}
            )

    @contextlib.contextmanager
    def _at(self, path: str) -> Iterator[None]:
        try:
            yield
        except (FileNotFoundError, self._exceptions.NotFoundError):
            raise Missing(f"{self.url}/{path} does not exist") from None
        except (self._exceptions.BaseError, OSError) as error:
            cause = " ".join(str(error).partition("Debug source:")[0].split())
            raise LocationError(f"{self.url}/{path}: {cause}", "check the bucket and the AWS_ variables") from None

    def folders(self) -> list[str]:
        with self._at(""):
            return sorted(self._store.list_with_delimiter()["common_prefixes"])

    def is_link(self, folder: str) -> bool:
        return False

    def objects(self, folder: str) -> list[Stored]:
        with self._at(folder):
            rows = (row for page in self._store.list(folder, chunk_size=1000) for row in page)
            return [Stored(row["path"], row["size"], int(row["last_modified"].timestamp() * 1000)) for row in rows]

    def read(self, path: str) -> Iterator[bytes]:
        with self._at(path):
            size = self._store.head(path)["size"]
            for start in range(0, size, self._part_bytes):
                part = memoryview(self._store.get_range(path, start=start, end=min(start + self._part_bytes, size)))
                yield from (bytes(part[at : at + PIECE_BYTES]) for at in range(0, len(part), PIECE_BYTES))

    def write(self, path: str, pieces: Iterable[bytes]) -> None:
        failures: list[BaseException] = []

        def watched() -> Iterator[bytes]:
            try:
                yield from pieces
            except BaseException as error:  # the library would report it as its own
                failures.append(error)
                raise

        try:
            with self._at(path):
                self._store.put(path, watched(), chunk_size=self._part_bytes, max_concurrency=2)
        finally:
            if failures:
                raise failures[0] from None

    def create(self, path: str, data: bytes) -> None:
        with self._at(path):
            try:
                self._store.put(path, data, mode="create")
            except self._exceptions.AlreadyExistsError:
                raise LocationError(f"{self.url}/{path} exists already") from None

    def delete(self, paths: Sequence[str]) -> None:
        with self._at(""):
            self._store.delete(paths)
