"""Converts DUMP payloads to a form that datastores of other versions accept."""

from collections.abc import Callable, Generator
from typing import Any

def has_ambiguous_element(dump: bytes) -> bool:
    """Whether the payload is safe only for the server version that wrote it. Raises StoreError."""

def search_for_ambiguous(
    reply: bytes, pause: Callable[[], Generator[Any, Any]], step_bytes: int
) -> Generator[Any, Any, bool]:
    """The same for the reply to a DUMP, which it does not copy. It pauses whenever it has unpacked `step_bytes`."""

def unambiguous(dump: bytes) -> bytes:
    """Return the portable form if the payload has an ambiguous element and such a form, or else the payload."""

def listpack_elements(packed: bytes) -> list[bytes]:
    """Return the elements of a listpack, with integers in decimal. Raises StoreError."""

def plain_value(dump: bytes, keeps_counters: bool = False) -> bytes | None:
    """Return the portable form of a DUMP payload, or None if it has none.

    With `keeps_counters`, a stream keeps `entries-added` and the `lag` of its groups, and needs Redis 7.0 or later.
    """

def fitted(request: bytes, refused: int) -> bytes:
    """Return the request rewritten for a datastore that has refused this DUMP version."""

def refused_version(request: bytes, reply: bytes) -> int:
    """Return the DUMP version for which the datastore refused the request, or 0 for any other reply."""
