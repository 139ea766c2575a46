"""INFO: the local datastore's reply, with this node's client counts and replicas, and the key counts of a whole rack.

If a client of a database other than 0 asks for command statistics by section name, the leader of that database answers.
The client's commands run there, and so does CONFIG RESETSTAT.
"""

import asyncio
import re
from collections.abc import Callable
from typing import Final

from dynomite_mp.datastore.redis.hidden import info_without_positions
from dynomite_mp.enums import ClusterMode
from dynomite_mp.protocol.dnode.questions import OWN_NODE
from dynomite_mp.protocol.redis.replies import elements_of, is_error, plain_text, text_of
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.workers.io.commands.context import CommandContext, Handlers, Later
from dynomite_mp.workers.io.commands.roles import Roles
from dynomite_mp.workers.io.commands.sessions import Session

KEYSPACE: Final = re.compile(rb"(?<=# Keyspace\r\n)(db.*\r\n)*")
REPLICATION: Final = re.compile(rb"(?<=# Replication\r\n)(.+\r\n)*")
OF_COMMANDS: Final = frozenset({b"commandstats", b"errorstats", b"latencystats"})
RACK_S: Final = 0.5  # clients send INFO when they connect, so a node that is down must not delay them


class Info:
    def __init__(self, context: CommandContext, tracked: Callable[[], dict[str, int]], roles: Roles) -> None:
        self._roles = roles
        self._context = context
        self._tracked = tracked
        context.broadcasts.handlers["count_clients"] = self._own_clients
        self.handlers: Handlers = {"info": lambda session, words: Later(self._info(session, words))}

    async def _info(self, session: Session, words: list[bytes]) -> bytes:
        context = self._context
        if session.database and not context.is_alone and words[1:] and set(map(bytes.lower, words[1:])) <= OF_COMMANDS:
            asked = request(*words)
            return await context.read_at_leader(session, context.keys_of(session, asked), asked)
        reply = await context.ask_datastore(session, *words)
        if is_error(reply):
            return reply
        text = info_without_positions(text_of(reply).removeprefix(b"txt:"), context.positions)
        if b"# Clients" in text or b"# Stats" in text:
            found = await context.broadcasts.ask(OWN_NODE, "count_clients")
            for name in found[0] if found else ():
                text = re.sub(rb"(?m)(?<=^%b:)\d+" % name.encode(), b"%d" % sum(one[name] for one in found), text)
        if b"# Replication" in text and (fields := self._roles.info_fields(session)):
            text = REPLICATION.sub(lambda found: _with_fields(found[0], fields), text)
        if context.config.cluster_mode is ClusterMode.SLOTS:
            text = text.replace(b"_mode:standalone", b"_mode:cluster")
            text = text.replace(b"cluster_enabled:0", b"cluster_enabled:1")
        elif not (context.has_one_owner or context.command_path.has_older_nodes) and KEYSPACE.search(text):
            text = await self._with_all_keys(text)
        return plain_text(text, session.protocol)

    async def _with_all_keys(self, text: bytes) -> bytes:
        told: asyncio.Future[bytes] = self._context.loop.create_future()
        self._context.broadcasts.call(("tallies", 2, 0, []), RACK_S, told.set_result)
        await asyncio.wait([told], timeout=RACK_S)
        if not (told.done() and told.result().startswith(b"*")):
            return text
        rows = (tuple(int(one[1:]) for one in elements_of(row)) for row in elements_of(told.result()))
        return KEYSPACE.sub(b"".join(b"db%d:keys=%d,expires=%d,avg_ttl=%d\r\n" % row for row in rows), text)

    def _own_clients(self) -> dict[str, int]:
        sessions = self._context.command_path.open_sessions()
        blocked = sum(session.is_blocked for session in sessions)
        return {"connected_clients": len(sessions), "blocked_clients": blocked, **self._tracked()}


def _with_fields(section: bytes, fields: dict[str, object]) -> bytes:
    """Put these fields first. Keep the datastore's other fields, except its own replicas, such as that of a backup."""
    own = "".join(f"{name}:{value}\r\n" for name, value in fields.items()).encode()
    lines = ((line.partition(b":")[0].decode(), line) for line in section.splitlines(keepends=True))
    return own + b"".join(line for name, line in lines if name not in fields and not re.fullmatch(r"slave\d+", name))
