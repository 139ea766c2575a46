"""Bounds of an early expiry that are later than any deadline. They are stored, and sent between nodes."""

from typing import Final

ALL_DEADLINES: Final = 1 << 62
REMOVED_DEADLINES: Final = ALL_DEADLINES + 1
"""Also hash fields that no longer have a deadline may have expired."""
