"""Remembers which of a leader's running requests can keep a datastore busy for long, and logs their results.

Invariant: each request is parsed once. A large one can take longer than the interval between two inquiries about it,
and the leader would then send no heartbeat.
"""

from dynomite_mp.datastore.interface import Job
from dynomite_mp.protocol.log.entries import AT_ONE, COMMAND, KEYS, KIND, MODIFY, RELOAD, Write
from dynomite_mp.protocol.log.records import Request
from dynomite_mp.replication.log.batch import Batch
from dynomite_mp.replication.log.entry_log import ALL_KEYS
from dynomite_mp.replication.log.environment import Environment
from dynomite_mp.replication.log.local_copy import LocalCopy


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


def log_results(env: Environment, copy: LocalCopy, batch: Batch) -> Job[None]:
    """Replace the commands that may have made a transaction slow by the values that they have computed. Otherwise
    each would hang the datastores of all followers and datacenters too. A key that was only read gets no value,
    because the merge rules would take that for an overwrite."""
    datastore, later = copy.datastore, set[bytes]()
    env.note_large(batch.size_bytes)
    for work, (*_, source) in zip(reversed(batch.works), reversed(batch.heads), strict=True):
        writes: list[list[Write]] = []  # a pipeline or a transaction is one work
        is_replaced = False
        for write in reversed(list(work.writes)):
            writes.append([write])
            is_last = source <= AT_ONE and write[KEYS] and later.isdisjoint([ALL_KEYS, *write[KEYS]])
            if is_last and write[KIND] == MODIFY and env.commands.may_hang(write[COMMAND]):
                parts = datastore.by_key(write)
                if all(part[KIND] == RELOAD for part in parts):
                    written = [key for part in parts for key in part[KEYS]]
                    writes[-1], is_replaced = (yield from datastore.values(written, False, env.wall_ms())), True
                    yield from datastore.verify()
            later.update(write[KEYS] or [ALL_KEYS])
        if is_replaced:
            work.writes = [write for own in reversed(writes) for write in own]
