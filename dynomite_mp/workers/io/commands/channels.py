"""Pub/Sub. Each io worker knows only its own subscribers, and receives every message of the cluster.

    PUBLISH --broadcast--> every io worker: delivers to its subscribers --> the sum of their counts

No datastore takes part, and nodes do not track each other's subscribers. A subscription is active from its reply on.

Invariants: the messages of one client keep their order. A subscriber that leaves too much unread is closed.
"""

import asyncio
import re
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from dynomite_mp.protocol.redis import patterns
from dynomite_mp.protocol.redis.replies import encode_reply, pushed
from dynomite_mp.workers.io.commands.context import CommandContext, Handlers, Later, Verdict
from dynomite_mp.workers.io.commands.sessions import Session

CHANNEL, PATTERN, SHARD = KINDS = ("", "p", "s")
PATTERN_BYTES: Final = 16384  # a longer one would hold up other clients while it is compiled
NAMES_AT_ONCE, BYTES_AT_ONCE = 500, 16384  # of one command; other clients are served between its slices
LONG_PATTERN: Final = b"-ERR dynomite-mp: the pattern has more than %d bytes; use a shorter one\r\n" % PATTERN_BYTES


class Channels:
    """The subscribers of one io worker."""

    def __init__(self, context: CommandContext) -> None:
        self._context = context
        self._subscribers: dict[str, dict[bytes, dict[Session, None]]] = {kind: {} for kind in KINDS}
        self._patterns: dict[bytes, re.Pattern[bytes]] = {}
        context.broadcasts.handlers |= {"message": self._deliver, "channels": self._names, "subscribers": self._counts}
        context.broadcasts.subject_words["message"] = 2
        self.handlers: Handlers = {
            **{f"{kind}subscribe": partial(self._subscribe, kind) for kind in KINDS},
            **{f"{kind}unsubscribe": partial(self._unsubscribe, kind) for kind in KINDS},
            **dict.fromkeys(("publish", "spublish"), lambda *asked: Later(self._receivers(*asked), may_overlap=True)),
            "pubsub|channels": lambda *asked: Later(self._all_names(CHANNEL, *asked)),
            "pubsub|shardchannels": lambda *asked: Later(self._all_names(SHARD, *asked)),
            "pubsub|numpat": lambda *asked: Later(self._all_names(PATTERN, *asked)),
            "pubsub|numsub": lambda session, words: Later(self._all_counts(CHANNEL, session, words[2:])),
            "pubsub|shardnumsub": lambda session, words: Later(self._all_counts(SHARD, session, words[2:])),
        }

    @property
    def has_subscribers(self) -> bool:
        return any(self._subscribers.values())

    def subscribers_of(self, channel: bytes, *, with_patterns: bool) -> list[Session]:
        names = self._matching(channel) if with_patterns else ()
        groups = [self._subscribers[CHANNEL].get(channel, {}), *(self._subscribers[PATTERN][name] for name in names)]
        return list({session: None for group in groups for session in group})

    def receivers_of(self, subjects: list[list[Any]] | None) -> set[Session]:
        """Return the subscribers of applications that would get messages with those kinds and channels, or with any."""
        if subjects is None:
            names = [(kind, name) for kind in KINDS for name in self._subscribers[kind]]
        else:
            names = [(kind, name) for kind, name in subjects]
            names += [(PATTERN, one) for kind, name in subjects if kind == CHANNEL for one in self._matching(name)]
        return {session for kind, name in names for session in self._of_applications(kind, name)}

    def notify(self, session: Session, channel: bytes, message: bytes, *, with_patterns: bool) -> None:
        """Send one subscriber a message of the node itself."""
        if channel in session.subscriptions.get(CHANNEL, ()):
            self._context.push(session, pushed(session.protocol, "message", channel, message))
        for name in self._matching(channel) if with_patterns else ():
            if name in session.subscriptions.get(PATTERN, ()):
                self._context.push(session, pushed(session.protocol, "pmessage", name, channel, message))

    def publish(self, words: Sequence[bytes], session: Session | None = None) -> asyncio.Future[list[int]]:
        kind = SHARD if words[0].lower() == b"spublish" else CHANNEL
        return self._context.broadcasts.ask(self._context.whom_to_tell(session), "message", kind, words[1], words[2])

    def to_subscriber(self, session: Session, name: str, words: list[bytes]) -> bytes:
        """Return the special reply to a command of a RESP2 subscriber, or empty bytes if the usual reply applies."""
        if session.protocol == 3 or name.endswith("subscribe") or name in ("quit", "reset"):
            return b""
        if name == "ping":
            return encode_reply([b"pong", b"".join(words[1:])], 2) if len(words) < 3 else b""
        return (
            b"-ERR Can't execute '%b': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in "
            b"this context\r\n" % name.encode()
        )

    def forget(self, session: Session) -> None:
        for kind, names in list(session.subscriptions.items()):
            for name in list(names):
                self._remove(kind, session, name)

    def _subscribe(self, kind: str, session: Session, words: list[bytes]) -> Verdict:
        if kind == PATTERN and max(map(len, words)) > PATTERN_BYTES:
            return LONG_PATTERN
        confirm = partial(_confirmation, session, kind, "subscribe")
        return _for_each(partial(self._add, kind, session), confirm, words[1:])

    def _unsubscribe(self, kind: str, session: Session, words: list[bytes]) -> Verdict:
        confirm = partial(_confirmation, session, kind, "unsubscribe")
        names = words[1:] or list(session.subscriptions.get(kind, ()))
        return _for_each(partial(self._remove, kind, session), confirm, names) if names else confirm(None)

    def _add(self, kind: str, session: Session, name: bytes) -> None:
        if session.conn is None:  # it has closed during its EXEC, or between two slices
            return
        session.subscriptions.setdefault(kind, {})[name] = None
        self._subscribers[kind].setdefault(name, {})[session] = None
        if kind == PATTERN and name not in self._patterns:
            self._patterns[name] = patterns.compiled(name)

    def _remove(self, kind: str, session: Session, name: bytes) -> None:
        own = session.subscriptions.get(kind, {})
        if name not in own:
            return
        del own[name], self._subscribers[kind][name][session]
        if not own:
            del session.subscriptions[kind]
        if not self._subscribers[kind][name]:
            del self._subscribers[kind][name]
            if kind == PATTERN:
                del self._patterns[name]

    # ---- across all io workers

    async def _receivers(self, session: Session, words: list[bytes]) -> bytes:
        return b":%d\r\n" % sum(await self.publish(words, session))

    async def _all_names(self, kind: str, session: Session, words: list[bytes]) -> bytes:
        if len(words) > 3:
            return b"-ERR unknown subcommand or wrong number of arguments for '%b'. Try PUBSUB HELP.\r\n" % words[1]
        if len(words[-1]) > PATTERN_BYTES:
            return LONG_PATTERN
        pattern = words[2] if len(words) > 2 else b"*"
        found = await self._context.broadcasts.ask(self._context.whom_to_ask(session), "channels", kind, pattern)
        names = sorted({name for names in found for name in names})
        return encode_reply(len(names) if kind == PATTERN else names, 2)

    async def _all_counts(self, kind: str, session: Session, names: list[bytes]) -> bytes:
        found = await self._context.broadcasts.ask(self._context.whom_to_ask(session), "subscribers", kind, names)
        rows = zip(names, *found, strict=True)
        return encode_reply([one for name, *counts in rows for one in (name, sum(counts))], 2)

    # ---- in this io worker

    def _names(self, kind: str, pattern: bytes) -> list[bytes]:
        matching = filter(patterns.compiled(pattern).fullmatch, self._subscribers[kind])
        return [name for name in matching if any(not one.is_at_sentinel for one in self._subscribers[kind][name])]

    def _counts(self, kind: str, names: list[bytes]) -> list[int]:
        return [len(self._of_applications(kind, name)) for name in names]

    def _deliver(self, kind: str, channel: bytes, message: bytes) -> int:
        count = self._push(kind, channel, message)
        if kind == CHANNEL:
            count += sum(self._push(PATTERN, name, channel, message) for name in self._matching(channel))
        return count

    def _matching(self, channel: bytes) -> list[bytes]:
        return [name for name, pattern in self._patterns.items() if pattern.fullmatch(channel)]

    def _of_applications(self, kind: str, name: bytes) -> list[Session]:
        """Subscribers at the Sentinel port are left out. They get only the messages of `notify`."""
        return [session for session in self._subscribers[kind].get(name, ()) if not session.is_at_sentinel]

    def _push(self, kind: str, name: bytes, *rest: bytes) -> int:
        sessions = self._of_applications(kind, name)
        forms: dict[int, bytes] = {}
        for session in sessions:
            if session.protocol not in forms:
                forms[session.protocol] = pushed(session.protocol, f"{kind}message", name, *rest)
            self._context.push(session, forms[session.protocol])
        return len(sessions)


def _for_each(change: Callable[[bytes], None], confirm: Callable[[bytes], bytes], names: list[bytes]) -> Verdict:
    """Change the subscription of each name, and return the confirmations. A long list is handled in slices."""

    def confirmed(name: bytes) -> bytes:
        change(name)
        return confirm(name)

    async def in_slices() -> bytes:
        replies, size_bytes = [], 0
        for name in names:
            replies.append(confirmed(name))
            size_bytes += len(name)
            if size_bytes >= BYTES_AT_ONCE or len(replies) % NAMES_AT_ONCE == 0:
                size_bytes = 0
                await asyncio.sleep(0)
        return b"".join(replies)

    is_short = len(names) <= NAMES_AT_ONCE and sum(map(len, names)) <= BYTES_AT_ONCE
    return b"".join(map(confirmed, names)) if is_short else Later(in_slices())


def _confirmation(session: Session, kind: str, what: str, name: bytes | None) -> bytes:
    count = sum(len(names) for other, names in session.subscriptions.items() if (other == SHARD) == (kind == SHARD))
    return pushed(session.protocol, kind + what, name, count)
