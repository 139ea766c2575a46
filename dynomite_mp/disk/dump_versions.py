"""The DUMP versions of the helper Valkey."""

from typing import Final

from dynomite_mp.disk import layout
from dynomite_mp.disk.layout import Record
from dynomite_mp.protocol.redis import field_expiry
from dynomite_mp.protocol.redis.plain_values import listpack_elements, plain_value

COMMON_VERSION: Final = 11  # the last DUMP version that Redis and Valkey share


class Versions:
    """Knows which DUMP versions the helper Valkey accepts, and converts payloads of other versions."""

    def __init__(self, own: int) -> None:
        self._own = own
        self.is_valkey_9 = own >= field_expiry.VALKEY_VERSION  # or later

    def fitted(self, dump: bytes) -> bytes:
        """Return the payload in a format that the helper Valkey reads, or unchanged if there is none."""
        version = int.from_bytes(dump[-10:-8], "little")
        if version == self._own or version <= min(self._own, COMMON_VERSION):
            return dump
        plain = plain_value(dump, keeps_counters=True)
        return plain or field_expiry.converted(dump, listpack_elements, for_valkey=self.is_valkey_9) or dump

    @property
    def has_field_expiry(self) -> bool:
        return self._own >= field_expiry.REDIS_VERSION

    def placing(self, record: Record) -> tuple[bytes | int, ...]:
        """Return the words of the command that loads this record into the helper Valkey."""
        if record.kind != layout.STRING:
            return b"RESTORE", record.key, record.expires_ms, self.fitted(record.value), b"ABSTTL"
        return b"SET", record.key, record.value, *((b"PXAT", record.expires_ms) if record.expires_ms else ())
