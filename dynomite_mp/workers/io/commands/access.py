"""Whether a client may ask something, and the ACL commands. Users are those of this node (node.user_file).

Invariants: an io worker that cannot read the file at its start lets nobody in until it can; rights that a client has
used for something that lasts, as a subscription, end with its connection.
"""

import copy
import logging
import secrets
from collections.abc import Callable
from functools import partial
from typing import Final

from dynomite_mp.errors import ConfigError
from dynomite_mp.node import user_file
from dynomite_mp.node.user_file import Users
from dynomite_mp.proto.dnode.questions import OWN_NODE
from dynomite_mp.proto.redis.categories import categories
from dynomite_mp.proto.redis.commands import Command, command_of
from dynomite_mp.proto.redis.replies import OK_LINE, Error, Reply, encode_reply, error_line
from dynomite_mp.proto.redis.requests import integer_of
from dynomite_mp.proto.redis.users import DEFAULT, FOR_ALL, WORD, User
from dynomite_mp.workers.io.commands.connection import OK, Session, Sessions, help_of
from dynomite_mp.workers.io.commands.reach import Handlers, Later, Reach

log = logging.getLogger("dynomite_mp.io")

BITS_MOST: Final = 4096

Answer = Callable[[Session, list[bytes]], Reply]
Change = Callable[[Users, list[bytes]], bytes]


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
        changes: dict[str, Change] = {
            "load": self._read_file,
            "save": self._write_file,
            "setuser": _set_user,
            "deluser": _delete_users,
        }
        self.handlers |= {f"acl|{name}": partial(self._begin, change) for name, change in changes.items()}
        reach.hearing.handlers["load_users"] = self._load
        sessions.users = {}
        if problem := self._load():
            log.error("nobody can log in: %s", problem)

    def refusal(self, session: Session, row: Command, words: list[bytes]) -> bytes:
        """Empty: it may."""
        if session.user is None:
            return b"" if row.name in FOR_ALL else error_line("no_auth")
        why = "" if session.user.may_all else session.user.denial(row, words)
        return b"-NOPERM %b\r\n" % why.encode() if why else b""

    def tick(self) -> None:
        if not self._sessions.users:  # nobody could say ACL LOAD
            self._load()

    def _begin(self, change: Change, _session: Session, words: list[bytes]) -> Later:
        return Later(self._change(change, words[2:]))

    async def _change(self, change: Change, args: list[bytes]) -> bytes:
        config = self._reach.config
        try:
            with user_file.changing(config) as users:
                reply = change(users, args)
            problems = await self._reach.hearing.ask(OWN_NODE, "load_users")
        except (ConfigError, OSError) as problem:
            problems = [str(problem)]
        if any(problems):
            return encode_reply(Error("ERR " + " ".join(max(problems).split())), 2)
        return reply if len(problems) == config.io_workers else error_line("call_lost")

    def _read_file(self, users: Users, _args: list[bytes]) -> bytes:
        if self._reach.config.aclfile is None:
            return error_line("no_aclfile")
        users.clear()
        users |= user_file.read_users(self._reach.config)
        if not users:  # nobody could mend that
            raise ConfigError("the aclfile names no user", "write one into it")
        return OK_LINE

    def _write_file(self, users: Users, _args: list[bytes]) -> bytes:
        if self._reach.config.aclfile is None:
            return error_line("no_aclfile")
        user_file.save(self._reach.config, users)
        return OK_LINE

    def _load(self) -> str:
        """Why the users stay as they are, or nothing."""
        try:
            users = user_file.in_force(self._reach.config)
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
        if not row.takes(words):
            return Error(f"ERR wrong number of arguments for '{row.name}' command")
        return user.denial(row, words) or OK


def _encoded(answer: Answer, session: Session, words: list[bytes]) -> bytes:
    return encode_reply(answer(session, words[2:]), session.protocol)


def _set_user(users: Users, args: list[bytes]) -> bytes:
    name, *rules = args
    if not WORD.fullmatch(name):
        return b"-ERR Usernames can't contain spaces or null characters\r\n"
    user = copy.deepcopy(users.get(name)) or User(name)
    for place, rule in enumerate(rules, 1):
        if rule and not user.follow(rule):
            return b"-ERR Error in ACL SETUSER modifier number %d: Syntax error, or one that no node serves\r\n" % place
    users[name] = user
    return OK_LINE


def _delete_users(users: Users, names: list[bytes]) -> bytes:
    if DEFAULT in names:
        return b"-ERR The 'default' user cannot be removed\r\n"
    return b":%d\r\n" % sum(users.pop(name, None) is not None for name in names)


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
