"""About the clients of this node, of all its io workers: CLIENT LIST, KILL and REPLY."""

import math
from collections.abc import Callable
from typing import Final

from dynomite_mp.proto.dnode.questions import OWN_NODE
from dynomite_mp.proto.redis.replies import OK_LINE, error_line, plain_text
from dynomite_mp.proto.redis.requests import integer_of
from dynomite_mp.workers.io.commands.connection import Session, Sessions
from dynomite_mp.workers.io.commands.reach import Handlers, Later, Reach

TYPES: Final = (b"normal", b"pubsub", b"master", b"replica", b"slave")
UNANSWERED: Final = {b"on": 0, b"skip": 1, b"off": math.inf}

Filters = dict[bytes, list[bytes]]


class Clients:
    def __init__(self, reach: Reach, sessions: Sessions) -> None:
        self._reach = reach
        self._sessions = sessions
        self._traits: dict[bytes, Callable[[Session], object]] = {
            b"id": lambda session: session.id,
            b"addr": lambda session: session.address,
            b"laddr": lambda _: sessions.listen,
            b"user": lambda session: session.user_name.decode(errors="replace"),
            b"type": lambda session: "pubsub" if session.subscriptions else "normal",
        }
        reach.hearing.handlers |= {"clients": self._lines, "kill": self._kill_here}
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
        filters = _filters([options] if options else [])
        if refusal := self._refusal(filters):
            return refusal
        text = "".join(await self._reach.hearing.ask(OWN_NODE, "clients", filters)).encode()
        return plain_text(text, session.protocol)

    async def _kill(self, session: Session, options: list[bytes]) -> bytes:
        words = [b"addr", options[0], b"skipme", b"no"] if len(options) == 1 else options
        filters = _filters([words[at : at + 2] for at in range(0, len(words), 2)])
        skips = filters.pop(b"skipme", [b"yes"])
        if refusal := self._refusal(filters) if skips in ([b"yes"], [b"no"]) else error_line("syntax_error"):
            return refusal
        session.is_closing = skips == [b"no"] and session in self._chosen(filters)
        count = session.is_closing + sum(await self._reach.hearing.ask(OWN_NODE, "kill", filters, session.id))
        if len(options) == 1:
            return OK_LINE if count else b"-ERR No such client\r\n"
        return b":%d\r\n" % count

    def _refusal(self, filters: Filters) -> bytes:
        if not all(filters.values()) or filters.keys() - self._traits.keys():
            return error_line("syntax_error")
        if any((integer_of(word) or 0) <= 0 for word in filters.get(b"id", ())):
            return b"-ERR client-id should be greater than 0\r\n"
        if strangers := set(filters.get(b"user", ())) - self._sessions.users.keys():
            return b"-ERR No such user %a\r\n" % min(strangers).decode("latin-1")
        unknown = [word for word in filters.get(b"type", ()) if word not in TYPES]
        return b"-ERR Unknown client type %a\r\n" % unknown[0].decode("latin-1") if unknown else b""

    # ---- of this io worker

    def _chosen(self, filters: Filters) -> list[Session]:
        return [
            session
            for session in self._reach.conversations.open_sessions()
            if all(str(self._traits[name](session)).encode() in wanted for name, wanted in filters.items())
        ]

    def _lines(self, filters: Filters) -> str:
        return "".join(map(self._sessions.line_of, self._chosen(filters)))

    def _kill_here(self, filters: Filters, asker: int) -> int:
        chosen = [session for session in self._chosen(filters) if session.id != asker]
        for session in chosen:
            session.close()
        return len(chosen)


def _filters(groups: list[list[bytes]]) -> Filters:
    """Each group is a name and its values, which keep their case unless they are words of the command."""
    found = {name.lower(): values for name, *values in groups}
    return found | {name: [word.lower() for word in found[name]] for name in found.keys() & {b"type", b"skipme"}}
