"""The credentials in force, read again at a reload and whenever a TLS file changes.

Files are compared by content, so a swapped symbolic link counts as a change. If the new files cannot be used, the old
credentials stay in force and carry the reason, which `status` shows.
"""

import contextlib
import hashlib
import logging
from collections.abc import Callable, Iterable
from dataclasses import replace
from pathlib import Path
from typing import Final

from dynomite_mp import log
from dynomite_mp.config.client_issuers import check_client_issuers
from dynomite_mp.config.credentials import FILE_LIMIT_BYTES, Credentials, check_names, check_renewal, read_credentials
from dynomite_mp.config.reading import Config
from dynomite_mp.config.settings import SETTINGS
from dynomite_mp.errors import ConfigError
from dynomite_mp.ipc.bulletin import Bulletin
from dynomite_mp.ipc.slab import Slab
from dynomite_mp.node import credential_memory

LOOK_MS: Final = 10_000

logger = logging.getLogger(__name__)


class CredentialWatch:
    """Keeps the credentials current. `announce()` tells the workers that the file `fd` has new ones.

    `try_out(old, new, config)` raises ConfigError if others would refuse the new ones. `server_names()` returns the
    host names by which clients are connected, and `client_issuers()` the CAs of their certificates.
    """

    def __init__(
        self, credentials: Credentials, announce: Callable[[], None], now_ms: int,
        try_out: Callable[[Credentials, Credentials, Config], None] = lambda *_arguments: None,
        server_names: Callable[[], Iterable[str]] = tuple, client_issuers: Callable[[], Iterable[str]] = tuple,
    ) -> None:  # fmt: skip
        self._try_out = try_out
        self._server_names = server_names
        self._client_issuers = client_issuers
        self.credentials = credentials
        self.fd = credential_memory.create()
        self._announce = announce
        self._looked_ms = now_ms
        self._seen: list[bytes] | None = None  # the files of the last read, unless that has failed
        credential_memory.write(self.fd, credentials)

    def look(self, config: Config, now_ms: int) -> None:
        if now_ms >= self._looked_ms + LOOK_MS:
            self._looked_ms = now_ms
            if _digests(config) != self._seen:
                self.read(config)

    def read(self, config: Config) -> str:
        """Put the credentials of this configuration in force. Return why they are refused, or ""."""
        old, digests = self.credentials, _digests(config)
        try:
            new = replace(read_credentials(config), failed_reloads=old.failed_reloads)
            check_renewal(old, new)
            check_names(old, new, config, self._server_names())
            check_client_issuers(old, new, set(self._client_issuers()))
            self._try_out(old, new, config)
            self._seen = digests
        except Exception as failure:  # no file may end a running node
            is_expected = isinstance(failure, ConfigError)
            problem = str(failure) if is_expected else f"the new credentials cannot be checked: {failure!r}"
            self._seen = None  # so that putting the old files back ends the error
            new = replace(old, reload_error=problem, failed_reloads=old.failed_reloads + 1)
            if new.reload_error != old.reload_error:
                logger.error("%s; the old certificates and keys stay in use", problem, exc_info=not is_expected)
        if (new.server, new.datastore, new.peers) != (old.server, old.datastore, old.peers):
            logger.log(log.NOTICE, "new certificates are in use")
        if new != old:
            self.credentials = new
            credential_memory.write(self.fd, new)
            self._announce()
        return new.reload_error


def bulletin_in(slab: Slab) -> Bulletin:
    from dynomite_mp.metrics.node import read_cluster  # late, so that the datastore starts first

    return read_cluster(slab)


def _digests(config: Config) -> list[bytes]:
    found = []
    for key, row in SETTINGS.items():
        if row.section == "tls" and isinstance(path := getattr(config, key), Path):
            with contextlib.suppress(OSError), path.open("rb") as file:  # a missing file counts as a change
                found.append(hashlib.sha256(file.read(FILE_LIMIT_BYTES)).digest())
    return found
