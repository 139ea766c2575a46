"""COMMAND and its subcommands: the datastore's reply without unsupported commands, plus the node's own commands.

If the datastore is unreachable or does not have the subcommand, the command table answers in less detail (sessions).
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from dynomite_mp.protocol.redis.commands import COMMAND_BY_NAME, COMMANDS, Command
from dynomite_mp.protocol.redis.replies import NULLS, array_of, elements_of, encode_reply, is_error, text_of
from dynomite_mp.workers.io.commands.administration import PASSED_ON
from dynomite_mp.workers.io.commands.context import CommandContext, Handlers, Later
from dynomite_mp.workers.io.commands.newer_commands import NewerCommands
from dynomite_mp.workers.io.commands.sessions import Session

SERVED: Final = frozenset(
    name.encode()
    for row in COMMANDS
    if not row.refusal or row.refusal == "cluster_disabled"  # a datastore also lists and refuses these
    for name in (row.name, row.container or row.name)
)
OWN: Final = [row.name.encode() for row in COMMANDS if row.tested_by == "dyno"]
SUBCOMMANDS: Final = 9  # their index in a command's description
OF_THE_REQUEST: Final = (b"-ERR Invalid", b"-ERR The command", b"-ERR syntax")


class CommandInfo:
    """Filters the datastore's COMMAND replies. `by_table` builds the fallback reply from the command table."""

    def __init__(
        self, context: CommandContext, newer: NewerCommands, by_table: Callable[[Session, Command, list[bytes]], bytes]
    ) -> None:
        self._context = context
        self._newer = newer
        self._by_table = by_table
        self._sifters: dict[str, Callable[[Session, list[bytes], bytes], bytes]] = {
            "command": self._descriptions,
            "command|info": self._descriptions,
            "command|count": lambda *told: b":%d\r\n" % len(elements_of(self._descriptions(*told))),
            "command|list": self._names,
            "command|docs": self._documents,
            **dict.fromkeys(("command|getkeys", "command|getkeysandflags"), lambda _session, _args, reply: reply),
        }
        self.handlers: Handlers = {name: partial(self._begin, name) for name in self._sifters}

    def _begin(self, name: str, session: Session, words: list[bytes]) -> Later:
        return Later(self._answer(name, session, words))

    async def _answer(self, name: str, session: Session, words: list[bytes]) -> bytes:
        reply = await self._context.ask_datastore(session, *words[: 1 if name == "command|count" else None])
        if not is_error(reply):
            await self._newer.learn()
            return self._sifters[name](session, words[2:], reply)
        return reply if reply.startswith(OF_THE_REQUEST) else self._by_table(session, COMMAND_BY_NAME[name], words)

    def _descriptions(self, session: Session, names: list[bytes], reply: bytes) -> bytes:
        own = elements_of(self._by_table(session, COMMAND_BY_NAME["command|info"], [b"COMMAND", b"INFO", *OWN]))
        found = [self._served(one) for one in elements_of(reply)]
        if not names:
            return array_of([*filter(None, found), *own])
        by_name, nothing = dict(zip(OWN, own, strict=True)), encode_reply(None, session.protocol)
        return array_of([one or by_name.get(name.lower(), nothing) for name, one in zip(names, found, strict=True)])

    def _serves(self, bulk: bytes) -> bool:
        name = text_of(bulk).lower()
        if name in SERVED or (self._context.config.admin_commands and name.decode("latin-1") in PASSED_ON):
            return True
        return name in self._newer.rows and not self._newer.rows[name].refusal

    def _served(self, description: bytes) -> bytes:
        """Return a command's description without unsupported subcommands, or empty bytes if it is unsupported."""
        parts = [] if description in NULLS else elements_of(description)
        if not parts or not self._serves(parts[0]):
            return b""
        if len(parts) > SUBCOMMANDS:
            inner = parts[SUBCOMMANDS]
            parts[SUBCOMMANDS] = array_of([one for one in elements_of(inner) if self._served(one)], inner[:1])
        return array_of(parts)

    def _names(self, _session: Session, filters: list[bytes], reply: bytes) -> bytes:
        names = [text_of(name) for name in elements_of(reply) if self._serves(name)]
        return encode_reply(names if filters else names + OWN, 2)

    def _documents(self, session: Session, _names: list[bytes], reply: bytes) -> bytes:
        parts = elements_of(reply)
        pairs = [name + text for name, text in zip(parts[::2], parts[1::2], strict=True) if self._serves(name)]
        return array_of(pairs, b"%") if session.protocol == 3 else b"*%d\r\n%b" % (2 * len(pairs), b"".join(pairs))
