"""Installs fan-out's hooks in an io worker's request path."""

import asyncio
import logging
import math
from typing import Final

from dynomite_mp.compat.fanout.io.path import FanoutPath
from dynomite_mp.compat.fanout.io.replication_ring import RemoteSender
from dynomite_mp.enums import Role
from dynomite_mp.ipc.proxies import Proxies
from dynomite_mp.ipc.wiring import Endpoint
from dynomite_mp.workers.base import WorkerContext
from dynomite_mp.workers.io.path.request_path import RequestPath

log = logging.getLogger("dynomite_mp.io")

SKEW_REPORT_S: Final = 60.0
REPLICATION: Final = Endpoint(Role.REPLICATION, 0)


def install(context: WorkerContext, path: RequestPath, proxies: Proxies) -> FanoutPath:
    config, port = context.config, context.port
    reported_s: dict[str, float] = {}

    def on_skew(address: str) -> None:
        """Log that a node's clock is too far ahead, at most once a minute for each node."""
        now_s = asyncio.get_running_loop().time()
        if now_s - reported_s.get(address, -math.inf) >= SKEW_REPORT_S:
            reported_s[address] = now_s
            log.error(
                "the clock of %s is more than max_clock_skew_ms (%d) ahead of this node's; set the clocks",
                address or "another node",
                config.max_clock_skew_ms,
            )

    fanout = path.owners.compat = FanoutPath(path)
    fanout.timestamps.set_identity(
        context.node_id,
        context.boot_id,
        skew_max_ms=config.max_clock_skew_ms,
        shift_ms=config.debug_clock_offset_ms,
        on_skew=on_skew,
    )
    fanout.state.remote = RemoteSender(
        port.outbound[REPLICATION],
        port.doorbell_of(REPLICATION),
        proxies.to(REPLICATION).outbox,
        port.slab,
        worker_index=context.index,
        boot=context.boot,
        read_wait_ms=config.peer_timeout_ms(same_datacenter=False, write=False),
        write_wait_ms=config.peer_timeout_ms(same_datacenter=False, write=True),
    )
    return fanout
