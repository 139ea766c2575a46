"""Warns about times and sizes that are so small that they were probably meant in a larger unit.

Such values are not refused, because earlier releases and Netflix Dynomite accept them.
"""

from typing import Final

from dynomite_mp.config.settings import SETTINGS, Config

SMALL: Final = {
    "ms": (100, "milliseconds", "seconds", "000"),
    "bytes": (16 << 10, "bytes", "MiB", "mb"),
}
"""By unit: the lowest usual value, the unit's name, the unit that was probably meant, and how to write that."""
SMALL_MEMORY_BYTES: Final = 2 << 20
MAY_BE_SMALL: Final = ("debug_", "datastore_sync_ms", "hint_sync_ms", "server_retry_timeout", "mbuf_size")


def unit_warnings(config: Config) -> list[str]:
    found = []
    for key, row in SETTINGS.items():
        if row.unit in SMALL and not (row.ignored or key.startswith(MAY_BE_SMALL)):
            value, (least, unit, meant, suffix) = getattr(config, key), SMALL[row.unit]
            if value and value < least:
                found.append(f"{key}: {value} means {value} {unit}; for {value} {meant}, write {value}{suffix}")
    if 0 < (limit := config.datastore_maxmemory_bytes) < SMALL_MEMORY_BYTES:
        found.append(f"datastore_maxmemory_bytes: {limit} leaves room for few keys or none; the server takes 1 MiB")
    return found
