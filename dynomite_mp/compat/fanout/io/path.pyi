from typing import final

from dynomite_mp.compat.fanout.io.missed_writes import MissedWrites
from dynomite_mp.compat.fanout.io.primary import Primary
from dynomite_mp.compat.fanout.io.state import State
from dynomite_mp.compat.fanout.io.timestamps import Timestamps
from dynomite_mp.workers.io.path.compat_hooks import CompatHooks
from dynomite_mp.workers.io.path.request_path import RequestPath

@final
class FanoutPath(CompatHooks):
    state: State
    timestamps: Timestamps
    missed: MissedWrites
    primary: Primary

    def __init__(self, path: RequestPath) -> None: ...
    def remote_reply(self, req_id: int, is_good: bool, reply: bytes) -> None: ...
    def has_writes(self) -> bool: ...
    def clock_ahead_ms(self) -> int:
        """Return how far the cluster's clock is ahead of this machine's."""
