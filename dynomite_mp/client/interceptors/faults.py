"""Faults on purpose, to see what an application makes of them. With a seed they come again in the same order."""

import random
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from typing import Any

import redis

from dynomite_mp.client.calls import Call, Proceed
from dynomite_mp.client.shapes import text_of


@dataclass(kw_only=True)
class FaultInjection:
    """Among `attempt_interceptors` the client fails over as after a real one; among `interceptors` the application
    sees it. The first four are patterns, as of a shell; `host` and `rack` are known to attempts only."""

    command: str = "*"
    key: str = "*"
    host: str = "*"
    rack: str = "*"
    probability: float = 1.0
    delay_s: float = 0.0
    error: type[Exception] | None = None
    """Raised before anything is sent."""
    drops_reply: bool = False
    """It is executed, and the connection seems to end before the reply."""
    seed: int | None = None
    injected: int = field(default=0, init=False)

    def __post_init__(self) -> None:
        self._random = random.Random(self.seed)

    async def __call__(self, call: Call, proceed: Proceed) -> Any:
        if not self._matches(call) or self._random.random() >= self.probability:
            return await proceed()
        self.injected += 1
        if self.delay_s:
            await call.pause(self.delay_s)
        if self.error is not None:
            raise self.error("a fault on purpose")
        result = await proceed()
        if self.drops_reply:
            raise redis.ConnectionError("a reply was dropped on purpose")
        return result

    def _matches(self, call: Call) -> bool:
        address, rack = (call.host.address, call.host.rack) if call.host else ("", "")
        return (
            fnmatchcase(address, self.host)
            and fnmatchcase(rack, self.rack)
            and any(fnmatchcase(call.shape_of(args).name, self.command.upper()) for args, _ in call.commands)
            and (self.key == "*" or any(fnmatchcase(text_of(key), self.key) for key in call.keys))
        )
