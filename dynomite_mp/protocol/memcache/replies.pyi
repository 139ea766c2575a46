def reply_size(data: bytearray) -> int:
    """Return the size of the first reply in `data`, or 0 if it is incomplete. Raise ProtocolError."""

STORING: int
DELETING: int
META: int
VALUES: int
NO_OP: int
SILENT: int
QUIET_MISS: int
QUIET_SUCCESS: int
BINARY: int
BINARY_TOO_LARGE: int
