def reply_size(data: bytearray) -> int:
    """Of the one at its begin; 0: it is not whole yet. ProtocolError."""
