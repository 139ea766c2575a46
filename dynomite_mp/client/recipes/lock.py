"""A lock that most of several datastores have to give, as in Redlock; nodes do not replicate it."""

import logging
import secrets
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final, Self

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from dynomite_mp.client.redis_client import DynoRedis

log = logging.getLogger("dynomite_mp.client")

VOTERS_MOST: Final = 5
DRIFT_SHARE, DRIFT_S = 0.01, 0.002
IF_OURS: Final = "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call({}) end return 0"
RELEASE: Final = IF_OURS.format("'DEL', KEYS[1]")
EXTEND: Final = IF_OURS.format("'PEXPIRE', KEYS[1], ARGV[2]")


def voters_of(client: DynoRedis, name: str, timeout_s: float = 0.2, **options: Any) -> list[redis.Redis]:
    """The datastores of the lock's owners in the client's datacenter: the same ones for all clients there."""
    owners = client.owners(name)
    near = sorted((host for host in owners if host.datacenter == owners[0].datacenter), key=lambda host: host.rack)
    port = client.connection_pool.config.datastore_port
    options |= {"socket_timeout": timeout_s, "socket_connect_timeout": timeout_s, "retry": Retry(NoBackoff(), 0)}
    return [redis.Redis(host.host, host.datastore_port or port, **options) for host in near[:VOTERS_MOST]]


class QuorumLock:
    """Of one holder."""

    def __init__(
        self, voters: Sequence[redis.Redis], name: str, ttl_s: float, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self._voters = voters
        self._name = name
        self._ttl_ms = round(ttl_s * 1000)
        self._clock = clock
        self._mark = secrets.token_hex(16)
        self._until_s = 0.0

    @property
    def valid_s(self) -> float:
        """So long nobody else has it."""
        return max(self._until_s - self._clock(), 0.0)

    def acquire(self) -> bool:
        """Does not wait for another holder."""
        if self.valid_s:
            raise redis.exceptions.LockError(f"{self._name} is held already; extend it")
        return self._vote(lambda voter: voter.set(self._name, self._mark, nx=True, px=self._ttl_ms))

    def extend(self) -> bool:
        """False, and it is lost: too late, or too few datastores have it still."""
        return self._vote(lambda voter: self.valid_s and voter.eval(EXTEND, 1, self._name, self._mark, self._ttl_ms))

    def release(self) -> None:
        self._until_s = 0.0
        self._ask_all(lambda voter: voter.eval(RELEASE, 1, self._name, self._mark))

    def __enter__(self) -> Self:
        if not self.acquire():
            raise redis.exceptions.LockError(f"{self._name} is held by another, or most datastores are away")
        return self

    def __exit__(self, *_: object) -> None:
        self.release()

    def _vote(self, ask: Callable[[redis.Redis], object]) -> bool:
        began_s = self._clock()
        if 2 * self._ask_all(ask) > len(self._voters):
            self._until_s = began_s + self._ttl_ms / 1000 * (1 - DRIFT_SHARE) - DRIFT_S
            if self.valid_s:
                return True
        self.release()
        return False

    def _ask_all(self, ask: Callable[[redis.Redis], object]) -> int:
        def agrees(voter: redis.Redis) -> bool:
            try:
                return bool(ask(voter))
            except redis.RedisError as problem:
                log.warning("a datastore does not vote on %s: %s", self._name, problem)
                return False

        with ThreadPoolExecutor(len(self._voters)) as threads:
            return sum(threads.map(agrees, self._voters))
