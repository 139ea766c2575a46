def reply_size(data: bytearray) -> int:
    """Of the one at its begin; 0: it is not whole yet. ProtocolError."""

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
