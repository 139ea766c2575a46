"""Wire protocols: parses requests and replies, and describes every command. This package has no I/O and no clock.

Import order (a module may import those before it):
    buffer, digest, verdicts
    redis.command_rows > redis.commands > command_lookup
    buffer, command_lookup > frames, split_request
    frames > redis.resp > redis.wire_errors, redis.framer > the rest of redis > protocol
"""
