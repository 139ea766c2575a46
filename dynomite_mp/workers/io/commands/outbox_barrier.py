"""Waits until the leaders have the overwrites that the reachable nodes have acknowledged so far.

A leader can merge a late overwrite only within its shard. So a command that takes a value out of its shard waits first.
So does a flush that lists keys or databases. Other datacenters are not asked: a key with a home is in no outbox.
"""

import asyncio
from collections.abc import Mapping
from functools import partial
from typing import Any, Final, NamedTuple

from dynomite_mp.membership.places import place_of
from dynomite_mp.protocol.dnode.questions import OWN_DATACENTER
from dynomite_mp.replication.log.shards import member_of
from dynomite_mp.workers.cluster_view import token_of
from dynomite_mp.workers.io.commands.context import LOGGED_POLL_S, CommandContext
from dynomite_mp.workers.io.log.service import LogService

VERB: Final = "outbox"
POLL_MOST_S: Final = 0.05


class Report(NamedTuple):
    member: str
    serial: int
    """The last overwrite that the node had acknowledged when it was first asked."""
    is_confirmed: bool
    reachable: list[str] | None
    """Only from the asking node: the members that must answer. A node of release 0.3.0 never does."""


def serve_outboxes(context: CommandContext, service: LogService) -> None:
    context.broadcasts.handlers |= {VERB: partial(_report, context, service), "copies": service.copies}


async def drain_outboxes(context: CommandContext, key: bytes | None = None) -> bool:
    """Wait for the shard of that key, or for all shards. Return False if `timeout` passes first."""
    token = None if key is None else token_of(context.config, key)
    end_s, rest_s = context.loop.time() + context.config.timeout / 1000, LOGGED_POLL_S
    serials, confirmed = dict[str, int](), set[str]()
    slow: dict[str, asyncio.Future[list[Any]]] = {}  # by member; a broadcast drops the answers that come late
    while context.command_path.is_logged:
        question = VERB, context.broadcasts.place, token, serials
        answers = await context.broadcasts.ask(OWN_DATACENTER, *question)
        for member in [member for member, answer in slow.items() if answer.done()]:
            answers += slow.pop(member).result()
        reports = [Report(*one) for one in answers]
        serials |= {one.member: one.serial for one in reports}
        confirmed.update(one.member for one in reports if one.is_confirmed)
        awaited = {member for one in reports for member in (one.member, *(one.reachable or ()))} - confirmed
        if not awaited and any(one.reachable is not None for one in reports):
            break
        silent = awaited.difference(slow, (one.member for one in reports))
        for node in (one for one in context.near if member_of(one) in silent):
            slow[member_of(node)] = context.broadcasts.ask_patiently(place_of(node), *question)
        if context.loop.time() >= end_s:
            return False
        await asyncio.sleep(rest_s)
        rest_s = min(2 * rest_s, POLL_MOST_S)
    return True


def _report(
    context: CommandContext, service: LogService, asking: str, token: int | None, serials: Mapping[str, int]
) -> Report:
    node = service.node
    serial = serials.get(service.member, node.outboxes.serial)
    outboxes = [
        one.outbox
        for one in node.coordinators
        if token is None or any(first <= token <= last for first, last in one.shard.ranges)
    ]
    is_confirmed = not any(one.has_unconfirmed(serial) or any(one.earlier) for one in outboxes)
    reachable = list(filter(node.peers.is_current, node.peers.routes)) if asking == context.broadcasts.place else None
    return Report(service.member, serial, is_confirmed, reachable)
