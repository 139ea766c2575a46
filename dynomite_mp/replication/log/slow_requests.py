"""Remembers which of a leader's running requests can keep a datastore busy for long.

Invariant: each request is parsed once. A large one can take longer than the interval between two inquiries about it,
and the leader would then send no heartbeat.
"""

from dynomite_mp.protocol.log.records import Request
from dynomite_mp.replication.log.environment import Environment


class SlowRequests:
    def __init__(self, env: Environment) -> None:
        self._env = env
        self._known: dict[tuple[int, int], bool] = {}  # by origin and number

    def may_hang(self, origin: int, request: Request) -> bool:
        if (origin, request.number) not in self._known:
            commands = [request.payload] if type(request.payload) is bytes else request.payload
            self._env.note_large(sum(map(len, commands)))
            self._known[origin, request.number] = any(map(self._env.commands.may_hang, commands))
        return self._known[origin, request.number]

    def clear(self) -> None:
        self._known.clear()
