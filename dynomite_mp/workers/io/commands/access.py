"""Whether a client may ask something, and the ACL commands. Users come from the node's file alone (node.user_file).

Invariants: an io worker that cannot read the file at its start lets nobody in until it can; rights that a client has
used for something that lasts, as a subscription, end with its connection.
"""

import logging
import secrets
from collections.abc import Callable
from functools import partial
from typing import Final

from dynomite_mp.errors import ConfigError
from dynomite_mp.node.user_file import read_users
from dynomite_mp.proto.dnode.questions import OWN_NODE
from dynomite_mp.proto.redis.categories import categories
from dynomite_mp.proto.redis.commands import Command, command_of
from dynomite_mp.proto.redis.replies import OK_LINE, Error, Reply, encode_reply, error_line
from dynomite_mp.proto.redis.requests import integer_of
from dynomite_mp.proto.redis.users import FOR_ALL, User
from dynomite_mp.workers.io.commands.connection import OK, Session, Sessions, help_of
from dynomite_mp.workers.io.commands.reach import Handlers, Later, Reach

log = logging.getLogger("dynomite_mp.io")

BITS_MOST: Final = 4096
NO_SCRIPT: Final = (
    "dynomite-mp: what a script calls is not checked against a user's rights; give this one ~* &* +@all, or set "
    "acl_unchecked_scripts: true"
)

Answer = Callable[[Session, list[bytes]], Reply]


class Access:
    """Of one io worker."""

    def __init__(self, reach: Reach, sessions: Sessions) -> None:
        self._reach = reach
        self._sessions = sessions
        answers: dict[str, Answer] = {
            "whoami": lambda session, _: session.user_name,
            "users": lambda *_: sorted(sessions.users),
            "list": lambda *_: sorted(user.line() for user in sessions.users.values()),
            "getuser": self._describe,
            "dryrun": self._try_out,
            "cat": _category,
            "genpass": _password,
            "help": lambda *_: help_of("acl"),
        }
        self.handlers: Handlers = {f"acl|{name}": partial(_encoded, answer) for name, answer in answers.items()}
        self.handlers["acl|load"] = lambda *_: Later(self._load_everywhere())
        reach.hearing.handlers["load_users"] = self._load
        sessions.users = {}
        if problem := self._load():
            log.error("nobody can log in: %s", problem)

    def refusal(self, session: Session, row: Command, words: list[bytes]) -> bytes:
        """Empty: it may."""
        if session.user is None:
            return b"" if row.name in FOR_ALL else error_line("no_auth")
        why = "" if session.user.may_all else self._denial(session.user, row, words)
        return b"-NOPERM %b\r\n" % why.encode() if why else b""

    def tick(self) -> None:
        if not self._sessions.users:  # nobody could say ACL LOAD
            self._load()

    def _denial(self, user: User, row: Command, words: list[bytes]) -> str:
        may_script = user.may_all or self._reach.config.acl_unchecked_scripts
        return user.denial(row, words) or ("" if may_script or row.resp3_shape != "script" else NO_SCRIPT)

    async def _load_everywhere(self) -> bytes:
        config = self._reach.config
        if config.aclfile is None:
            return b"-ERR dynomite-mp: this node has no file of users; set aclfile and restart it\r\n"
        problems = await self._reach.hearing.ask(OWN_NODE, "load_users")
        if any(problems):
            return encode_reply(Error("ERR " + " ".join(max(problems).split())), 2)
        return OK_LINE if len(problems) == config.io_workers else error_line("call_lost")

    def _load(self) -> str:
        """Why the users stay as they are, or nothing."""
        try:
            users = read_users(self._reach.config)
        except ConfigError as problem:
            return str(problem)
        self._sessions.users = users
        for session in self._reach.conversations.open_sessions():
            if session.user is not None and (user := users.get(session.user.name)) != session.user:
                session.user = user
                if user is None or not user.is_on or session.is_in_the_middle:
                    session.close()
        self._reach.conversations.follow_all()
        return ""

    def _describe(self, _session: Session, args: list[bytes]) -> Reply:
        user = self._sessions.users.get(args[0])
        if user is None:
            return None
        return {
            "flags": frozenset(map(bytes.decode, user.flags)),
            "passwords": sorted(user.hashes),
            "commands": b" ".join(user.command_rules),
            "keys": b" ".join(user.key_rules),
            "channels": b" ".join(user.channel_rules),
            "selectors": [],
        }

    def _try_out(self, _session: Session, args: list[bytes]) -> Reply:
        name, *words = args
        user, row = self._sessions.users.get(name), command_of(words)
        if user is None:
            return Error(f"ERR User {name.decode('latin-1')!a} not found")
        if row is None:
            return Error(f"ERR Command {words[0].decode('latin-1')!a} not found")
        if len(words) < abs(row.arity) or 0 < row.arity < len(words):
            return Error(f"ERR wrong number of arguments for '{row.name}' command")
        return self._denial(user, row, words) or OK


def _encoded(answer: Answer, session: Session, words: list[bytes]) -> bytes:
    return encode_reply(answer(session, words[2:]), session.protocol)


def _category(_session: Session, args: list[bytes]) -> Reply:
    if not args:
        return sorted(categories().keys() - {"all"})
    name = b" ".join(args).decode("latin-1")
    return sorted(categories().get(name.lower(), ())) or Error(f"ERR Unknown category {name!a}")


def _password(_session: Session, args: list[bytes]) -> Reply:
    bits = integer_of(b" ".join(args)) if args else 256
    if bits is None or not 0 < bits <= BITS_MOST:
        return Error(f"ERR ACL GENPASS argument must be the number of bits, a positive number up to {BITS_MOST}")
    return secrets.token_hex(bits // 8 + 1)[: (bits + 3) // 4]
