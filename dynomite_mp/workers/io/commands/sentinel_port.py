"""The connections of `sentinel_listen`, which get only the commands that a Redis Sentinel has.

Invariant: such a session never has a user, whatever password it sends. So it reaches no key and no application's
channel, and the limits of a client that has not logged in always apply to it.
"""

from collections.abc import Callable
from typing import Final

from dynomite_mp.protocol.redis.commands import Command
from dynomite_mp.protocol.redis.replies import encode_reply, error_line, plain_text
from dynomite_mp.workers.io.commands.context import Verdict
from dynomite_mp.workers.io.commands.sentinel import Sentinel
from dynomite_mp.workers.io.commands.sessions import Session, Sessions
from dynomite_mp.workers.io.service_watch import ServiceWatch

AS_AT_CLIENT_PORT: Final = frozenset({
    "sentinel", "ping", "echo", "quit", "subscribe", "unsubscribe", "psubscribe", "punsubscribe", "client|id",
    "client|getname", "client|setname", "client|setinfo",
})  # fmt: skip
SUBSCRIPTIONS_MOST: Final = 256  # Redis Sentinel has about 40 channels
NAME_BYTES_MOST: Final = 256


class SentinelPort:
    """`dispatch` handles a command as it does for any other client."""

    def __init__(
        self,
        sessions: Sessions,
        watch: ServiceWatch,
        sentinel: Sentinel,
        dispatch: Callable[[Session, Command, list[bytes]], Verdict],
    ) -> None:
        self._sessions = sessions
        self._watch = watch
        self._sentinel = sentinel
        self._dispatch = dispatch
        self._own: dict[str, Callable[[Session, list[bytes]], bytes]] = {
            "auth": lambda session, words: encode_reply(sessions.auth(session, words), session.protocol),
            "hello": self._hello,
            "info": self._info,
            "role": lambda session, _: encode_reply(["sentinel", sentinel.names], session.protocol),
        }

    def attend(self, session: Session, row: Command, words: list[bytes]) -> Verdict:
        if row.name not in ("auth", "hello", "quit") and not session.knows_sentinel_password:
            return error_line("no_auth")
        if row.name in self._own:
            return self._own[row.name](session, words)
        if row.name not in AS_AT_CLIENT_PORT:
            return error_line("not_at_sentinel", words[0])
        if row.name in ("subscribe", "psubscribe"):
            count = sum(map(len, session.subscriptions.values())) + len(words) - 1
            if count > SUBSCRIPTIONS_MOST or max(map(len, words)) > NAME_BYTES_MOST:
                return error_line("sentinel_subscriptions")
        return self._dispatch(session, row, words)

    def _hello(self, session: Session, words: list[bytes]) -> bytes:
        reply = self._sessions.hello(session, words)
        if isinstance(reply, dict):
            reply = {name: value for name, value in reply.items() if name != "role"} | {"mode": "sentinel"}
        return encode_reply(reply, session.protocol)

    def _info(self, session: Session, words: list[bytes]) -> bytes:
        outlook, names = self._watch.look(), self._sentinel.names
        master = self._sentinel.master_of(session, outlook)
        host, port = self._sentinel.address_of(session, master) if master else ("?", 0)
        readers = sum(one.is_reader and one is not master for one in outlook.peers)
        counts = f"slaves={readers},sentinels={len(outlook.peers)}"
        state = f"status={'ok' if master else 'odown'},address={host}:{port},{counts}"
        sections = {
            "Server": [f"redis_version:{self._sessions.server_version}", "redis_mode:sentinel"],
            "Sentinel": [
                f"sentinel_masters:{len(names)}",
                "sentinel_tilt:0",
                *(f"master{number}:name={name},{state}" for number, name in enumerate(names)),
            ],
        }
        wanted = {word.lower() for word in words[1:]}
        has_all = not wanted or wanted & {b"all", b"default", b"everything"}
        shown = (name for name in sections if has_all or name.lower().encode() in wanted)
        text = "\r\n".join("".join(f"{line}\r\n" for line in (f"# {name}", *sections[name])) for name in shown)
        return plain_text(text.encode(), session.protocol)
