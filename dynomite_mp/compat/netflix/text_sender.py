"""Sends gossip text to the Netflix Dynomite nodes of the cluster, each time on a TCP connection of its own."""

import asyncio
import logging
import random
import time
from typing import Final

from dynomite_mp.compat.netflix.gossip_text import text_frame, write
from dynomite_mp.membership.gossip.membership import Membership
from dynomite_mp.membership.gossip.record import Address, is_wildcard

logger = logging.getLogger("dynomite_mp.gossip")

CONNECT_S: Final = 2.0
FIRST_PEER_S: Final = 1.0


async def send_text_forever(membership: Membership, own_host: str, interval_s: float) -> None:
    """Send as Netflix Dynomite does: first to all such nodes, then to a random one per interval."""
    while not (peers := membership.c_peers()):
        await asyncio.sleep(FIRST_PEER_S)
    while True:
        frame = text_frame(write(membership.guest_records(int(time.time()))).encode())
        await asyncio.gather(asyncio.sleep(interval_s), *(_send(own_host, peer, frame) for peer in peers))
        peers = membership.c_peers()
        peers = random.sample(peers, min(1, len(peers)))


async def _send(own_host: str, peer: Address, frame: bytes) -> None:
    try:
        async with asyncio.timeout(CONNECT_S):
            local = None if is_wildcard(own_host) else (own_host, 0)
            _, writer = await asyncio.open_connection(*peer, local_addr=local)
            writer.write(frame)
            await writer.drain()
            writer.close()
            await writer.wait_closed()
    except (OSError, TimeoutError) as problem:
        logger.debug("gossip text to %s:%d: %s", *peer, problem)
