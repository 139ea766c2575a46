"""Permission checks for client commands, and the ACL commands. node.users_in_force holds the current users.

Invariants:
- if an io worker cannot read the user file at its start, nobody can log in until it can;
- if a user changes, its connections with lasting state, such as a subscription, are closed.
"""

import copy
import logging
import secrets
from collections.abc import Callable
from functools import partial
from typing import Final

from dynomite_mp.errors import ConfigError
from dynomite_mp.node.user_changes import Changes
from dynomite_mp.node.user_file import Users
from dynomite_mp.node.users_in_force import UsersInForce
from dynomite_mp.protocol.redis.acl import DEFAULT, FOR_ALL, WORD, User
from dynomite_mp.protocol.redis.categories import categories
from dynomite_mp.protocol.redis.commands import Command, command_of
from dynomite_mp.protocol.redis.replies import (
    OK_LINE,
    Error,
    Reply,
    elements_of,
    encode_reply,
    error_line,
    is_error,
    text_of,
)
from dynomite_mp.protocol.redis.requests import integer_of
from dynomite_mp.protocol.redis.shown_words import SECRET_SETTINGS
from dynomite_mp.workers.io.commands.acl_log import AclLog
from dynomite_mp.workers.io.commands.context import CommandContext, Handlers, Later
from dynomite_mp.workers.io.commands.sessions import OK, Session, Sessions, help_of
from dynomite_mp.workers.io.commands.user_sync import Answers, UserSync

log = logging.getLogger("dynomite_mp.io")

BITS_MOST: Final = 4096
WRONG_RULE: Final = b"-ERR Error in ACL SETUSER modifier number %d: Syntax error, or one that no node serves\r\n"

Answer = Callable[[Session, list[bytes]], Reply]
Changed = dict[bytes, User | None]
Change = Callable[[Users, list[bytes]], tuple[bytes, Changed]]
"""Returns the reply to an ACL command, and the users that it replaces or deletes."""


class Auth:
    """The permission checks and ACL commands of one io worker."""

    def __init__(self, context: CommandContext, sessions: Sessions) -> None:
        self._context = context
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
        self._in_force = UsersInForce(context.config)
        self._sync = UserSync(context, self._in_force, self._load)
        self._log = AclLog(context, sessions, self._sync.whom_to_ask)
        self.handlers |= {
            "acl|load": lambda session, _: Later(self._read_file(session)),
            "acl|setuser": lambda session, words: Later(self._change(session, _set_user, words[2:])),
            "acl|deluser": lambda session, words: Later(self._change(session, _delete_users, words[2:])),
            "acl|save": lambda session, _: Later(self._save(session)),
            "acl|log": self._log.answer,
            "config|get": self._get_settings,
        }
        sessions.users = {}
        if problem := self._load():
            log.error("nobody can log in: %s", problem)

    def refusal(self, session: Session, row: Command, words: list[bytes]) -> bytes:
        """Return the error if the client may not run this command, or empty bytes if it may."""
        if session.user is None:
            return b"" if row.name in FOR_ALL else error_line("no_auth")
        why = "" if session.user.may_all else session.user.denial(row, words)
        if why:
            self._log.add(session, *session.user.denied_part(row, words), session.user.name)
        return b"-NOPERM %b\r\n" % why.encode() if why else b""

    def tick(self) -> None:
        if not self._sessions.users:  # nobody can log in to send ACL LOAD
            self._load()
        self._sync.tick(needs_login=self._sessions.guest is None)

    async def _change(self, session: Session, change: Change, args: list[bytes]) -> bytes:
        """Change the users here, then at the other nodes."""
        try:
            with self._in_force.locked() as users:
                reply, changed = change(users, args)
                if is_error(reply):
                    return reply
                recorded = self._in_force.record(changed)
        except (ConfigError, OSError) as problem:
            return encode_reply(Error(f"ERR {problem}"), 2)
        return await self._spread(session, recorded) or reply

    async def _read_file(self, session: Session) -> bytes:
        if self._context.config.aclfile is None:
            return error_line("no_aclfile")
        try:
            recorded = self._in_force.load()
        except (ConfigError, OSError) as problem:
            return encode_reply(Error(f"ERR {problem}"), 2)
        return await self._spread(session, recorded) or OK_LINE

    async def _spread(self, session: Session, recorded: Changes) -> bytes:
        """Return the error that a node reports, or empty bytes."""
        answers = await self._sync.spread(session, recorded)
        if missing := self._unanswered(session, answers):
            log.warning("%d nodes did not confirm a change of users; they get it when they can be reached", missing)
        return self._problem_in(answers)

    async def _save(self, session: Session) -> bytes:
        if self._context.config.aclfile is None:
            return error_line("no_aclfile")
        answers = await self._sync.save(session)
        return self._problem_in(answers) or (error_line("not_saved") if self._unanswered(session, answers) else OK_LINE)

    def _unanswered(self, session: Session, answers: Answers) -> int:
        return max(0, self._context.answering(self._sync.whom_to_tell(session)) - len(dict(answers)))

    def _problem_in(self, answers: Answers) -> bytes:
        own = self._context.broadcasts.place
        for place, problem in answers:
            if problem:
                return encode_reply(Error(f"ERR {problem}" if place == own else f"ERR at node {place}: {problem}"), 2)
        is_whole = sum(place == own for place, _ in answers) >= self._context.config.io_workers
        return b"" if is_whole else error_line("call_lost")

    def _get_settings(self, session: Session, words: list[bytes]) -> Later:
        return Later(self._without_secrets(session, words))

    async def _without_secrets(self, session: Session, words: list[bytes]) -> bytes:
        """CONFIG GET, with the datastore's passwords shown as empty."""
        reply = await self._context.ask_datastore(session, *words)
        if is_error(reply):
            return reply
        parts = elements_of(reply)
        for at in range(1, len(parts), 2):
            if text_of(parts[at - 1]).lower() in SECRET_SETTINGS:
                parts[at] = encode_reply(b"", 2)
        return reply[: reply.index(b"\n") + 1] + b"".join(parts)

    def _load(self) -> str:
        """Load the current users, and apply them to open sessions. Return the problem, or "" on success."""
        try:
            users = self._in_force.users()
        except (ConfigError, OSError) as problem:
            return str(problem)
        self._sessions.users = users
        for session in self._context.command_path.open_sessions():
            if session.user is not None and (user := users.get(session.user.name)) is not session.user:
                has_changed, session.user = user != session.user, user
                if has_changed and (user is None or not user.is_on or session.is_in_the_middle):
                    session.close()
        self._context.command_path.follow_all()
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
        if not row.takes(words):
            return Error(f"ERR wrong number of arguments for '{row.name}' command")
        return user.denial(row, words) or OK


def _encoded(answer: Answer, session: Session, words: list[bytes]) -> bytes:
    return encode_reply(answer(session, words[2:]), session.protocol)


def _set_user(users: Users, args: list[bytes]) -> tuple[bytes, Changed]:
    name, *rules = args
    if not WORD.fullmatch(name):
        return b"-ERR Usernames can't contain spaces or null characters\r\n", {}
    user = copy.deepcopy(users.get(name)) or User(name)
    for place, rule in enumerate(rules, 1):
        if rule and not user.follow(rule):
            return WRONG_RULE % place, {}
    return OK_LINE, {name: user}


def _delete_users(users: Users, names: list[bytes]) -> tuple[bytes, Changed]:
    if DEFAULT in names:
        return b"-ERR The 'default' user cannot be removed\r\n", {}
    return b":%d\r\n" % sum(name in users for name in set(names)), dict.fromkeys(names)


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
