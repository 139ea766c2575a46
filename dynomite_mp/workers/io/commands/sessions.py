"""The session state of a client connection, and the commands that are answered from it.

A session holds the client's protocol, name, library and consistency levels. It answers HELLO, CLIENT, COMMAND, SELECT,
AUTH and similar commands, so that clients connect with their default settings. The first such command creates the
session, so most connections of a plain benchmark never have one.

Nothing here reaches a datastore, and nothing here is on the path of a GET.
"""

import hmac
import itertools
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from dynomite_mp.enums import Consistency
from dynomite_mp.errors import WIRE_ERRORS, ProtocolError
from dynomite_mp.membership.slots import Member
from dynomite_mp.protocol.redis import commands
from dynomite_mp.protocol.redis.acl import DEFAULT, User, default_user, guest_of
from dynomite_mp.protocol.redis.commands import Command
from dynomite_mp.protocol.redis.framer import frame_keys
from dynomite_mp.protocol.redis.replies import Error, Reply, Status, encode_reply
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.tracking import Tracking
from dynomite_mp.workers.io.path.client_conn import ClientConn

OK: Final = Status("OK")
DYNO_HELP: Final = (
    "DYNO <subcommand>. Subcommands are:",
    "TOPOLOGY",
    "    The nodes of the cluster as JSON, the same as /cluster_describe of the HTTP port.",
    "HELP",
    "    This text.",
)
DATABASES: Final = 16
# The order matters: the level is matched by prefix, as in Netflix Dynomite.
_LEVELS: Final = (
    (b"dc_one", Consistency.DC_ONE),
    (b"dc_safe_quorum", Consistency.DC_SAFE_QUORUM),
    (b"dc_quorum", Consistency.DC_QUORUM),
    (b"dc_each_safe_quorum", Consistency.DC_EACH_SAFE_QUORUM),
)


@dataclass(slots=True)
class Queued:
    """The commands that were queued since MULTI."""

    commands: list[tuple[Command, list[bytes]]] = field(default_factory=list)
    size_bytes: int = 0
    database: int = 0
    """That of the next command."""
    is_spoilt: bool = False


@dataclass(slots=True, eq=False)
class Session:
    """State of one client connection."""

    id: int
    address: str
    read_consistency: Consistency
    write_consistency: Consistency
    conn: ClientConn | None = None
    user: User | None = None
    """None until the client has logged in."""
    protocol: int = 2
    database: int = 0
    name: bytes = b""
    lib_name: bytes = b""
    lib_ver: bytes = b""
    no_evict: bool = False
    no_touch: bool = False
    can_redirect: bool = False
    """The client has sent CLIENT CAPA redirect. Only the CAPA filter of CLIENT LIST and KILL reads this."""
    is_at_sentinel: bool = False
    """The client has connected to `sentinel_listen`; see sentinel_port."""
    knows_sentinel_password: bool = False
    is_closing: bool = False
    queued: Queued | None = None
    tracking: Tracking | None = None
    is_watching: bool = False
    is_blocked: bool = False
    is_monitor: bool = False
    is_leaving: bool = False
    has_woken: tuple[bytes, ...] = ()
    """The keys with blocked clients that this client's last write may have woken."""
    unanswered: float = 0
    """How many of the next requests get no reply (CLIENT REPLY)."""
    subscriptions: dict[str, dict[bytes, None]] = field(default_factory=dict)
    """Names by kind: "" for channels, "p" for patterns, "s" for shard channels. Empty kinds are removed."""
    script_calls: dict[int, list[bytes]] = field(default_factory=dict)
    """The client's first two words for its recent scripts, by the hash of the text that was sent on. For SLOWLOG."""

    @property
    def is_attended(self) -> bool:
        """Whether the dispatcher must see every request of this client."""
        may_all = self.user is not None and self.user.may_all
        if self.queued or not may_all:
            return True
        return bool(self.is_watching or self.subscriptions or self.unanswered or self.tracking or self.has_woken)

    @property
    def is_in_the_middle(self) -> bool:
        """Whether the client is in a lasting state whose permissions were checked only at its start."""
        return bool(self.queued or self.subscriptions or self.is_blocked or self.is_monitor or self.tracking)

    @property
    def user_name(self) -> bytes:
        return self.user.name if self.user else DEFAULT

    @property
    def flags(self) -> str:
        """The flags in CLIENT LIST."""
        states = {
            "O": self.is_monitor, "P": self.subscriptions, "x": self.queued, "b": self.is_blocked, "t": self.tracking,
            "e": self.no_evict, "T": self.no_touch,
        }  # fmt: skip
        return "".join(flag for flag, holds in states.items() if holds) or "N"

    def end_transaction(self) -> None:
        self.queued = None

    def note_refusal(self) -> None:
        if self.queued:
            self.queued.is_spoilt = True

    def close(self) -> None:
        if self.conn is not None:
            self.conn.close()


Answer = Callable[["Sessions", Session, list[bytes]], Reply]


class Sessions:
    """All sessions of an io worker. `answer` is the entry point for their commands."""

    def __init__(
        self,
        *,
        listen: str,
        worker_index: int,
        worker_count: int,
        read_consistency: Consistency = Consistency.DC_ONE,
        write_consistency: Consistency = Consistency.DC_ONE,
        topology: Callable[[], bytes] = lambda: b"{}",
        databases: int = DATABASES,
    ) -> None:
        """`topology` makes the document of DYNO TOPOLOGY."""
        self.listen = listen
        self.read_consistency = read_consistency
        self.write_consistency = write_consistency
        self.server_version = "7.0.0"  # the datastore's, once it has answered HELLO
        self.resp3 = True
        self.ignores_select = False  # the datastore accepts SELECT and stays in database 0
        self.has_slots = False  # cluster_mode
        self.sentinel_password: str | None = None
        self.members: Callable[[], list[Member]] = list
        self._topology = topology
        self._databases = databases
        self.users = {DEFAULT: default_user(None)}
        self.on_leaving: Callable[[Session], None] = lambda _session: None  # the client has sent EOF
        self.on_closed: Callable[[Session], None] = lambda _session: None
        # Given a client's address, its session and an error: whether the connection is closed in place of that error.
        self.withholds: Callable[[str, Session | None, bytes], bool] = lambda *_: False
        # A login has failed: reason, object and user name, as in ACL LOG.
        self.on_denied: Callable[[Session, str, bytes, bytes], None] = lambda *_: None
        # Each worker uses its own series, so ids are unique within the node.
        self._ids = itertools.count(worker_count + worker_index, worker_count)
        self.open_sessions: dict[int, Session] = {}

    @property
    def guest(self) -> User | None:
        return guest_of(self.users)

    def open(self, address: str, read_level: int, write_level: int, conn: ClientConn | None = None) -> Session:
        """Create a session with the connection's own levels. The defaults may have changed since it was opened."""
        session = Session(next(self._ids), address, Consistency(read_level), Consistency(write_level), conn)
        session.user = self.guest
        self.open_sessions[session.id] = session
        return session

    def close(self, session: Session) -> None:
        self.open_sessions.pop(session.id, None)
        session.conn = None
        self.on_closed(session)

    def note_server(self, hello: bytes) -> None:
        """Take the version that clients are told from the datastore's reply to HELLO."""
        words = hello.split(b"\r\n")
        if b"version" in words:
            self.server_version = words[words.index(b"version") + 2].decode(errors="replace")

    def answer(self, session: Session, local_code: int, args: list[bytes]) -> bytes:
        """Return the reply to a command that the table assigns to the session. `args[0]` is the command's name."""
        reply = _ANSWERS[local_code](self, session, args)
        return encode_reply(reply, session.protocol)

    # ---- connection

    def ping(self, _session: Session, args: list[bytes]) -> Reply:
        if len(args) > 2:
            return _error("wrong_arity", name="ping")
        return args[1] if len(args) == 2 else Status("PONG")

    def echo(self, _session: Session, args: list[bytes]) -> Reply:
        return args[1]

    def quit(self, session: Session, _args: list[bytes]) -> Reply:
        session.is_closing = True
        return OK

    def reset(self, session: Session, _args: list[bytes]) -> Reply:
        session.protocol = 2
        session.database = session.unanswered = 0
        session.user = self.guest
        session.name = b""
        session.no_evict = session.no_touch = False
        session.read_consistency, session.write_consistency = self.read_consistency, self.write_consistency
        return Status("RESET")

    def select(self, session: Session, args: list[bytes]) -> Reply:
        database = self.database_of(args[1])
        if isinstance(database, Error):
            return database
        session.database = database
        return OK

    def database_of(self, word: bytes) -> int | Error:
        if not _is_integer(word):
            return _error("not_an_integer")
        if not 0 <= int(word) < self._databases:
            return _error("no_such_database")
        return _error("datastore_ignores_select") if int(word) and self.ignores_select else int(word)

    def auth(self, session: Session, args: list[bytes]) -> Reply:
        if len(args) > 3:
            return _error("syntax_error")
        if len(args) == 2 and self.guest and not session.is_at_sentinel:
            return _error("no_password_set")
        return self._log_in(session, args[1] if len(args) == 3 else DEFAULT, args[-1])

    def _log_in(self, session: Session, name: bytes, password: bytes) -> Reply:
        if session.is_at_sentinel:  # it has no users, so any name is accepted
            if self.sentinel_password is None or hmac.compare_digest(password, self.sentinel_password.encode()):
                session.knows_sentinel_password = True
                return OK
        elif name in self.users and self.users[name].has_password(password):
            session.user = self.users[name]
            return OK
        self.on_denied(session, "auth", b"AUTH", name)
        return _error("wrong_password")

    def confine_to_sentinel(self, session: Session) -> None:
        session.is_at_sentinel, session.user = True, None
        session.knows_sentinel_password = self.sentinel_password is None

    def log_in_by_certificate(self, session: Session, names: list[str]) -> None:
        """Log in as the first of these users that is on. If there is none, the client can still send AUTH."""
        if session.is_at_sentinel:
            return
        known = (self.users.get(name.encode()) for name in names)
        if user := next((one for one in known if one and one.is_on), None):
            session.user = user
        else:
            self.on_denied(session, "tls-cert", b"", names[0].encode())

    def hello(self, session: Session, args: list[bytes]) -> Reply:
        protocol = session.protocol
        name = session.name
        if len(args) > 1:
            if not _is_integer(args[1]):
                return _error("protocol_version_not_integer")
            protocol = int(args[1])
            if protocol not in (2, 3) or (protocol == 3 and not self.resp3):
                return _error("no_proto")
        at = 2
        while at < len(args):
            option = args[at].upper()
            if option == b"AUTH" and at + 2 < len(args):
                verdict = self._log_in(session, args[at + 1], args[at + 2])
                if isinstance(verdict, Error):
                    return verdict
                at += 3
            elif option == b"SETNAME" and at + 1 < len(args):
                if not _is_name(args[at + 1]):
                    return _error("client_name")
                name = args[at + 1]
                at += 2
            else:
                return _error("hello_syntax", name=args[at].decode(errors="replace"))
        if session.user is None and not session.knows_sentinel_password:
            return Error(
                "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO AUTH <user> "
                "<pass> option can be used to authenticate the client and select the RESP protocol version at the "
                "same time"
            )
        session.protocol, session.name = protocol, name
        return {
            "server": "redis",
            "version": self.server_version,
            "proto": session.protocol,
            "id": session.id,
            "mode": "cluster" if self.has_slots else "standalone",
            "role": "master",
            "modules": [],
        }

    def no_cluster(self, _session: Session, _args: list[bytes]) -> Reply:
        return _error("cluster_disabled")

    def consistency(self, session: Session, args: list[bytes]) -> Reply:
        word = args[1].lower()
        for name, level in _LEVELS:
            if word.startswith(name):
                session.read_consistency = session.write_consistency = level
                return OK
        return _error("bad_level")

    def dyno(self, _session: Session, args: list[bytes]) -> Reply:
        subcommand = args[1].lower()
        if subcommand == b"topology" and len(args) == 2:
            return self._topology()
        if subcommand == b"help":
            return [Status(line) for line in DYNO_HELP]
        return _error("bad_dyno")

    # ---- client

    def client_id(self, session: Session, _args: list[bytes]) -> Reply:
        return session.id

    def client_setname(self, session: Session, args: list[bytes]) -> Reply:
        if not _is_name(args[2]):
            return _error("client_name")
        session.name = args[2]
        return OK

    def client_getname(self, session: Session, _args: list[bytes]) -> Reply:
        return session.name or None

    def client_setinfo(self, session: Session, args: list[bytes]) -> Reply:
        option = args[2].lower()
        if option not in (b"lib-name", b"lib-ver"):
            return Error(f"ERR Unrecognized option '{args[2].decode(errors='replace')}'")
        if not _is_name(args[3]):
            return Error(f"ERR {option.decode()} cannot contain spaces, newlines or special characters.")
        if option == b"lib-name":
            session.lib_name = args[3]
        else:
            session.lib_ver = args[3]
        return OK

    def client_info(self, session: Session, _args: list[bytes]) -> Reply:
        return self.line_of(session)

    def line_of(self, session: Session) -> str:
        """Return the session's line in CLIENT LIST."""
        conn = session.conn
        fd, age_s, idle_s, asked, room, reply_room = conn.statistics() if conn else (-1, 0, 0, 0, 0, 0)
        last = commands.COMMANDS[conn.last_command - 1].name if conn and conn.last_command else "NULL"
        unread = conn.unread_bytes if conn else 0
        subscribed = " ".join(f"{kind}sub={len(session.subscriptions.get(kind, ()))}" for kind in ("", "p", "s"))
        return (
            f"id={session.id} addr={session.address} laddr={self.listen} fd={fd} "
            f"name={session.name.decode(errors='replace')} "
            f"age={age_s} idle={idle_s} flags={session.flags} db={session.database} {subscribed} "
            f"multi={len(session.queued.commands) if session.queued else -1} "
            f"qbuf={asked} qbuf-free={room} argv-mem=0 "  # redis-py 5 needs all these fields
            f"multi-mem={session.queued.size_bytes if session.queued else 0} rbs={reply_room} rbp={unread} "
            f"obl=0 oll=0 omem={unread} tot-mem={asked + room + reply_room} events=r cmd={last} "
            f"user={session.user_name.decode(errors='replace')} "
            f"redir={(session.tracking or Tracking()).redirect} "
            f"resp={session.protocol} "
            f"lib-name={session.lib_name.decode(errors='replace')} lib-ver={session.lib_ver.decode(errors='replace')}\n"
        )

    def client_no_evict(self, session: Session, args: list[bytes]) -> Reply:
        switch = _switch(args[2])
        if switch is None:
            return _error("syntax_error")
        session.no_evict = switch
        return OK

    def client_no_touch(self, session: Session, args: list[bytes]) -> Reply:
        switch = _switch(args[2])
        if switch is None:
            return _error("syntax_error")
        session.no_touch = switch
        return OK

    def client_capa(self, session: Session, args: list[bytes]) -> Reply:
        session.can_redirect |= b"redirect" in map(bytes.lower, args[2:])
        return OK

    def client_help(self, _session: Session, _args: list[bytes]) -> Reply:
        return help_of("client")

    # ---- command

    def command(self, _session: Session, _args: list[bytes]) -> Reply:
        return [_command_row(row) for row in _top_rows()]

    def command_count(self, _session: Session, _args: list[bytes]) -> Reply:
        return len(_top_rows())

    def command_info(self, _session: Session, args: list[bytes]) -> Reply:
        if len(args) == 2:
            return [_command_row(row) for row in _top_rows()]
        rows = [commands.COMMAND_BY_NAME.get(name.lower().decode(errors="replace")) for name in args[2:]]
        return [_command_row(row) if row is not None else None for row in rows]

    def command_docs(self, _session: Session, args: list[bytes]) -> Reply:
        by_name = {row.name: row for row in _top_rows()}
        wanted = [name.lower().decode(errors="replace") for name in args[2:]] or list(by_name)
        return {
            name: {"summary": f"routing: {by_name[name].routing}", "group": "generic"}
            for name in wanted
            if name in by_name
        }

    def command_list(self, _session: Session, args: list[bytes]) -> Reply:
        if len(args) > 2:
            return _error("syntax_error")
        return [row.name for row in _top_rows()]

    def command_getkeys(self, _session: Session, args: list[bytes]) -> Reply:
        keys = _keys_of(args[2:])
        if keys is None:
            return Error("ERR Invalid command specified")
        return keys or Error("ERR The command has no key arguments")

    def command_getkeysandflags(self, _session: Session, args: list[bytes]) -> Reply:
        keys = _keys_of(args[2:])
        if keys is None:
            return Error("ERR Invalid command specified")
        row = commands.COMMAND_BY_NAME[args[2].lower().decode()]
        access = "RO" if row.access == "read" else "RW"
        return [[key, [Status(access)]] for key in keys] or Error("ERR The command has no key arguments")

    def command_help(self, _session: Session, _args: list[bytes]) -> Reply:
        return help_of("command")


def _error(row: str, **words: str) -> Error:
    return Error(WIRE_ERRORS[row].text[1:].format(**words))


def _is_integer(word: bytes) -> bool:
    digits = word[1:] if word[:1] == b"-" else word
    return digits.isdigit() and len(digits) <= 18


def _is_name(word: bytes) -> bool:
    """Return whether a name is printable and has no spaces, as a line of CLIENT INFO requires."""
    return all(0x21 <= byte <= 0x7E for byte in word)


def _switch(word: bytes) -> bool | None:
    return {b"on": True, b"off": False}.get(word.lower())


def _top_rows() -> list[commands.Command]:
    return [row for row in commands.COMMANDS if "|" not in row.name and row.tested_by != "between_nodes"]


def help_of(container: str) -> Reply:
    rows = [row for row in commands.COMMANDS if row.container == container and not row.refusal]
    head = f"{container.upper()} <subcommand> [<arg> ...]. Subcommands are:"
    return [Status(head), *(Status(row.name.partition("|")[2].upper()) for row in rows)]


def _keys_of(words: list[bytes]) -> list[bytes] | None:
    """The keys of a command given by its arguments; None when there is no such command or the keys are malformed."""
    if not words or words[0].lower().decode(errors="replace") not in commands.COMMAND_BY_NAME:
        return None
    try:
        found = frame_keys(request(*words))
    except ProtocolError:
        return None
    return None if found.error else list(found.keys)


def _command_row(row: commands.Command) -> Reply:
    """name, arity, flags, first key, last key, step, categories, tips, key specifications, subcommands."""
    spec = commands.key_spec(row)
    first, last, step = (spec.first, spec.last, spec.step) if spec.kind == "range" else (0, 0, 0)
    flags: list[Reply] = [Status({"read": "readonly", "write": "write"}[row.access])] if row.access != "none" else []
    return [row.name, row.arity, flags, first, last, step, [], [], [], []]


# Codes of command_lookup.pxd (LOCAL_*), which the table's rows carry.
_ANSWERS: Final[dict[int, Answer]] = {
    1: Sessions.ping,
    2: Sessions.echo,
    3: Sessions.quit,
    4: Sessions.reset,
    5: Sessions.hello,
    6: Sessions.auth,
    7: Sessions.select,
    8: Sessions.no_cluster,
    9: Sessions.no_cluster,
    10: Sessions.no_cluster,
    11: Sessions.consistency,
    12: Sessions.dyno,
    20: Sessions.command,
    21: Sessions.command_count,
    22: Sessions.command_docs,
    23: Sessions.command_getkeys,
    24: Sessions.command_getkeysandflags,
    25: Sessions.command_help,
    26: Sessions.command_info,
    27: Sessions.command_list,
    41: Sessions.client_getname,
    43: Sessions.client_help,
    44: Sessions.client_id,
    45: Sessions.client_info,
    46: Sessions.client_no_evict,
    47: Sessions.client_no_touch,
    48: Sessions.client_setinfo,
    49: Sessions.client_setname,
    50: Sessions.client_capa,
}
