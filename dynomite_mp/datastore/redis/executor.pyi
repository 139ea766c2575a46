from collections.abc import Callable, Mapping, Sequence
from typing import final

from dynomite_mp.datastore.interface import Attempts, Job
from dynomite_mp.datastore.redis.unknown_effects import Values
from dynomite_mp.datastore.work import Executed, Work
from dynomite_mp.protocol.log.entries import Write
from dynomite_mp.protocol.redis.script_probes import Position
from dynomite_mp.protocol.redis.script_rights import Rights

@final
class RedisExecutor:
    """See datastore.interface.Executor."""

    def __init__(
        self,
        connection: object,
        owns: Callable[[bytes], bool],
        rights: Rights,
        watches: object,
        effects: object,
        position: Position,
        values: Values,
        write: Callable[[Sequence[tuple[int, bytes]], bytes], Job[object]],
    ) -> None: ...
    @property
    def attempts(self) -> Mapping[int, Attempts]: ...
    def prepare(self, command: bytes, protocol: int, now_ms: int) -> Work: ...
    def prepare_run(self, commands: Sequence[bytes], protocol: int, now_ms: int) -> Work: ...
    def prepare_writes(self, writes: Sequence[Write]) -> Work: ...
    def accepts(self, values: Sequence[Write]) -> Job[bool]: ...
    def run(self, works: Sequence[Work], record: bytes | None, clock_ms: Callable[[], int]) -> Job[Executed]: ...
    def forget_old(self, now_ms: int) -> None: ...
    def take_unlogged_reads(self) -> list[bytes]: ...
