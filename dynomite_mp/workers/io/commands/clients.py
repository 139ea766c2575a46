"""CLIENT LIST, KILL, INFO and REPLY. LIST and KILL cover the clients of all io workers of this node."""

import math
from collections.abc import Callable
from typing import Final

from dynomite_mp.protocol.dnode.questions import OWN_NODE
from dynomite_mp.protocol.redis.replies import OK_LINE, Error, encode_reply, error_line, plain_text
from dynomite_mp.protocol.redis.requests import integer_of
from dynomite_mp.workers.io.commands.context import CommandContext, Handlers, Later
from dynomite_mp.workers.io.commands.sessions import Session, Sessions

TYPES: Final = (b"normal", b"pubsub", b"master", b"primary", b"replica", b"slave")
LETTERS: Final = {b"flags": b"OSMPxbtRBdcuAUreTIiEN", b"capa": b"r"}
"""The values that Valkey accepts in these filters."""
UNANSWERED: Final = {b"on": 0, b"skip": 1, b"off": math.inf}
NOT: Final = b"not-"
WITHOUT_NOT: Final = (b"maxage", b"idle", b"skipme")

Filters = dict[bytes, list[bytes]]
"""The values of each filter, by its name in lower case. Only ID and NOT-ID have more than one."""


class Clients:
    def __init__(self, context: CommandContext, sessions: Sessions) -> None:
        self._context = context
        self._sessions = sessions
        self._matches: dict[bytes, Callable[[Session, bytes], bool]] = {
            b"id": lambda session, value: session.id == int(value),
            b"addr": lambda session, value: session.address.encode() == value,
            b"ip": lambda session, value: session.address.rpartition(":")[0].strip("[]").encode() == value,
            b"laddr": lambda _, value: sessions.listen.encode() == value,
            b"user": lambda session, value: session.user_name == value,
            b"type": lambda session, value: value.lower() == (b"pubsub" if session.subscriptions else b"normal"),
            b"name": lambda session, value: bool(value) and session.name == value,
            b"lib-name": lambda session, value: bool(value) and session.lib_name == value,
            b"lib-ver": lambda session, value: bool(value) and session.lib_ver == value,
            b"db": lambda session, value: session.database == int(value),
            b"flags": lambda session, value: set(value) <= set(session.flags.encode()),
            b"capa": lambda session, value: session.can_redirect or not value,
            b"maxage": lambda session, value: session.conn is not None and session.conn.statistics()[1] >= int(value),
            b"idle": lambda session, value: session.conn is not None and session.conn.statistics()[2] >= int(value),
        }
        context.broadcasts.handlers |= {"clients": self._lines, "kill": self._kill_here}
        self.handlers: Handlers = {
            "client|list": lambda session, words: Later(self._list(session, words[2:])),
            "client|kill": lambda session, words: Later(self._kill(session, words[2:])),
            "client|reply": self._reply,
            "client|info": lambda session, _: plain_text(sessions.line_of(session).encode(), session.protocol),
        }

    def _reply(self, session: Session, words: list[bytes]) -> bytes:
        count = UNANSWERED.get(words[2].lower())
        if count is None:
            return error_line("syntax_error")
        session.unanswered = count and max(count, session.unanswered)
        return b"" if count else OK_LINE

    async def _list(self, session: Session, options: list[bytes]) -> bytes:
        filters = _filters(options)
        if refusal := self._refusal(filters):
            return refusal
        if _skips_sender(filters, default=b"no"):
            filters.setdefault(b"not-id", []).append(b"%d" % session.id)
        text = "".join(await self._context.broadcasts.ask(OWN_NODE, "clients", filters)).encode()
        return plain_text(text, session.protocol)

    async def _kill(self, session: Session, options: list[bytes]) -> bytes:
        filters = _filters([b"addr", options[0], b"skipme", b"no"] if len(options) == 1 else options)
        if refusal := self._refusal(filters):
            return refusal
        session.is_closing = not _skips_sender(filters, default=b"yes") and session in self._chosen(filters)
        count = session.is_closing + sum(await self._context.broadcasts.ask(OWN_NODE, "kill", filters, session.id))
        if len(options) == 1:
            return OK_LINE if count else b"-ERR No such client\r\n"
        return b":%d\r\n" % count

    def _refusal(self, filters: Filters) -> bytes:
        """Return the error for the first invalid filter, or nothing."""
        for written, values in filters.items():
            name = written.removeprefix(NOT)
            if not values or not (written in WITHOUT_NOT or (name in self._matches and name not in WITHOUT_NOT)):
                return error_line("syntax_error")
            if problem := next(filter(None, (self._problem(written, value) for value in values)), ""):
                return encode_reply(Error(f"ERR {problem}"), 2)
        return b""

    def _problem(self, written: bytes, value: bytes) -> str:
        """Say in the words of Redis and Valkey what is wrong with the value of a filter."""
        number, shown = integer_of(value), ascii(value.decode("latin-1"))
        name, title = written.removeprefix(NOT), written.decode().upper()
        match name:
            case b"id" if number is None or number <= 0:
                return "client-id should be greater than 0"
            case b"maxage" | b"idle" | b"db" if number is None:
                return f"{title if name == b'db' else name.decode()} is not an integer or out of range"
            case b"maxage" | b"idle" if int(value) <= 0:
                return f"{name.decode()} should be greater than 0"
            case b"db" if not 0 <= int(value) < self._context.config.databases:
                return f"{title} number should be between 0 and {self._context.config.databases - 1}"
            case b"user" if value not in self._sessions.users:
                return f"No such user {shown}"
            case b"type" if value.lower() not in TYPES:
                return f"Unknown client type {shown}"
            case b"flags" | b"capa" if not set(value) <= set(LETTERS[name]):
                where = "provided" if written == name else title
                return f"Unknown {name.decode()} found in the {where} filter: {shown[1:-1]}"
            case b"skipme" if value.lower() not in (b"yes", b"no"):
                return "syntax error"
        return ""

    # ---- in this io worker

    def _chosen(self, filters: Filters) -> list[Session]:
        return [
            session
            for session in self._context.command_path.open_sessions()
            if all(
                any(self._matches[name.removeprefix(NOT)](session, value) for value in values) != name.startswith(NOT)
                for name, values in filters.items()
            )
        ]

    def _lines(self, filters: Filters) -> str:
        return "".join(map(self._sessions.line_of, self._chosen(filters)))

    def _kill_here(self, filters: Filters, asker: int) -> int:
        chosen = [session for session in self._chosen(filters) if session.id != asker]
        for session in chosen:
            session.close()
        return len(chosen)


def _filters(options: list[bytes]) -> Filters:
    """Parse the options of CLIENT LIST or KILL. A filter whose value is missing gets an empty list."""
    found: Filters = {}
    at = 0
    while at < len(options):
        name, end = options[at].lower(), at + 2
        if name.removeprefix(NOT) == b"id":
            while end < len(options) and integer_of(options[end]) is not None:
                end += 1
        found[name], at = options[at + 1 : end], end
    return found


def _skips_sender(filters: Filters, default: bytes) -> bool:
    """Remove the SKIPME filter and return its value."""
    return filters.pop(b"skipme", [default])[0].lower() == b"yes"
