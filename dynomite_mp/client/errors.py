"""What the client raises. Each is also the error that redis-py has for the case, so `except` clauses go on working."""

from typing import Any, Final

import redis

from dynomite_mp.errors import DISTINCT, WIRE_ERRORS, Fate

TRANSPORT: Final = (redis.ConnectionError, redis.TimeoutError)
LOGIN: Final = (redis.AuthenticationError, redis.exceptions.AuthorizationError)
"""To redis-py they are errors of the connection, but the host has answered."""

_FATES: Final = {
    row.text.removeprefix("-ERR "): row.fate for row in WIRE_ERRORS.values() if row.fate and not row.fate & Fate.LARGE
}


class DynoError(redis.RedisError):
    """Of this client."""

    partial_results: list[Any]
    """Whatever a batch raises has this: a reply or an error in the place of each command."""


class DynoConnectError(DynoError, redis.ConnectionError):
    """Nothing was executed."""


class NoAvailableHostsError(DynoConnectError):
    """Nobody who may be asked takes a connection."""


class PoolTimeoutError(DynoConnectError, redis.exceptions.MaxConnectionsError):
    """All connections to a host stayed in use."""


class UnknownOutcomeError(DynoError):
    """The command has left, and may have been executed."""


class ConnectionLostError(UnknownOutcomeError, redis.ConnectionError):
    pass


class DynoTimeoutError(UnknownOutcomeError, redis.TimeoutError):
    pass


class UnknownOutcomeReply(UnknownOutcomeError, redis.ResponseError):
    """A node says so."""


class ThrottledError(DynoError):
    """Not sent, to protect the servers. No error of a connection: whoever retries those would only add to the load."""

    def __init__(self, why: str, retry_after: float = 0.0) -> None:
        super().__init__(why)
        self.retry_after = retry_after
        """Seconds; more with each refusal in a row."""


class PipelineKeyError(DynoError):
    """The keys of a pinned pipeline have several owners."""


class DynoUnsupportedError(DynoError, NotImplementedError):
    pass


def fate_of(reply: Exception) -> Fate:
    """Only a node's own errors have one; what a datastore says is the answer."""
    said = reply.args[0] if reply.args else ""
    text = said.decode("latin-1") if isinstance(said, bytes) else str(said)
    if isinstance(reply, redis.exceptions.MovedError) or text.startswith("MOVED "):  # from a removed node
        return WIRE_ERRORS["no_member"].fate
    return _FATES.get(text.removeprefix(f"{DISTINCT} "), Fate.ANSWERED)


def as_unknown(problem: BaseException, address: str) -> UnknownOutcomeError:
    kinds = ((redis.TimeoutError, DynoTimeoutError), (redis.ResponseError, UnknownOutcomeReply))
    kind = next((ours for theirs, ours in kinds if isinstance(problem, theirs)), ConnectionLostError)
    error = kind(f"outcome unknown at {address}; read the key before sending the command again ({problem})")
    error.__cause__ = problem
    return error
