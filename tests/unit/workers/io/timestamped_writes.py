"""Writes of another coordinator, as a replica gets them."""

import time
from typing import Any

import hiredis

from dynomite_mp.protocol.dnode.frames import DnodeFrame, ExtensionFields, pack_extension
from dynomite_mp.protocol.dnode.header import EXTENSION_ORIGIN, EXTENSION_TIMESTAMP
from tests.unit.workers.io.replica_stage import ReplicaStage

OVERWRITE, COMMUTE, ORDERED, WHOLE = 1, 2, 3, 5
OTHER = 99  # another coordinator


def now(shift_ms: int = 0) -> int:
    return int((time.time() * 1000 + shift_ms) * 65536)


def extension(timestamp: int, klass: int, sequence: int = 1, **more: int) -> bytes:
    fields = ExtensionFields(
        fields=EXTENSION_TIMESTAMP | EXTENSION_ORIGIN, clock=timestamp, timestamp=timestamp,
        origin_node=OTHER, origin_boot=1,
        sequence=sequence, conflict_class=klass, **more,
    )  # fmt: skip
    return pack_extension(fields)


async def told(stage: ReplicaStage, peer: Any, *command: str, data: bytes, read: str = "") -> DnodeFrame:
    """A copy that is not given to the datastore, which at most is asked what the answer may be: `read`."""
    peer.send(hiredis.pack_command(command), data)
    if read:
        assert (await stage.store.request())[1] == [word.encode() for word in read.split()]
        stage.store.reply(b":1\r\n")
    reply: DnodeFrame = await peer.reply()
    assert stage.store.waiting.empty()
    return reply


async def applied(stage: ReplicaStage, peer: Any, *command: str, data: bytes) -> DnodeFrame:
    peer.send(hiredis.pack_command(command), data)
    assert (await stage.store.request())[1] == [word.encode() for word in command]
    stage.store.reply(b":1\r\n")
    reply: DnodeFrame = await peer.reply()
    return reply
