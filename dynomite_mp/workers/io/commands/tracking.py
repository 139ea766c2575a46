"""Client-side caching: records which clients cache which keys, and sends them invalidations (changed_keys).

Invariant: a key is recorded before it is read, and an invalidation is queued behind the client's pending replies. The
invalidation for an earlier change may therefore take the place of the next one, but it never arrives before the value
that it invalidates. Notifications from other racks count only for keys that may have been read there.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Sequence
from typing import Final

from dynomite_mp.enums import Consistency
from dynomite_mp.errors import ProtocolError
from dynomite_mp.protocol.dnode.questions import OWN_NODE
from dynomite_mp.protocol.redis.commands import Command
from dynomite_mp.protocol.redis.databases import named
from dynomite_mp.protocol.redis.key_specs import keys_in
from dynomite_mp.protocol.redis.replies import OK_LINE, elements_of, error_line, is_error, pushed, text_of
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.tracking import FOR_NEXT, Tracking, asked_for
from dynomite_mp.workers.base import DatastoreAddress
from dynomite_mp.workers.io.commands.changed_keys import ChangedKeys, Keys
from dynomite_mp.workers.io.commands.context import CommandContext, Handlers, Later
from dynomite_mp.workers.io.commands.own_writes import OwnWrites
from dynomite_mp.workers.io.commands.sessions import Session, Sessions

KEPT_BYTES: Final = 128 << 20  # above this, the oldest keys are invalidated
ENTRY_BYTES: Final = 200  # overhead per key and per client
LIMIT: Final = b"tracking-table-max-keys"
NEEDS: Final = {b"yes": b"optin", b"no": b"optout"}


class TrackedClients:
    def __init__(self, context: CommandContext, sessions: Sessions, store: DatastoreAddress | None) -> None:
        self._context = context
        self._sessions = sessions.open_sessions
        self._changes = ChangedKeys(context, store, self._changed, self._changed_everywhere)
        self._own = OwnWrites()
        self._clients: set[Session] = set()
        self._flushed: set[Session] = set()  # told of a flush, and they have cached nothing since
        self._prefixes: dict[Session, tuple[bytes, ...]] = {}
        self._readers: OrderedDict[bytes, set[int]] = OrderedDict()  # key -> client ids, including closed ones
        self._read_afar: set[bytes] = set()  # the keys that may have been read from another rack
        self._items = 0  # the number of ids in _readers
        self._keys_bytes = 0
        self._keys_most = 0  # 0: unlimited
        context.broadcasts.handlers |= {"has_client": self._sessions.__contains__, "invalid": self._on_redirected}
        context.broadcasts.handlers["flushing"] = self._on_flushing
        self.handlers: Handlers = {
            "client|tracking": lambda session, words: Later(self._switch(session, words[2].lower(), words[3:])),
            "client|caching": _caching,
            "client|trackinginfo": lambda session, _: (session.tracking or Tracking()).described(session.protocol),
            "client|getredir": lambda session, _: b":%d\r\n" % (session.tracking or Tracking()).redirect,
        }

    def tick(self) -> None:
        self._changes.tick(is_wanted=bool(self._clients))
        self._own.forget_old()

    def statistics(self) -> dict[str, int]:
        """Return the tracking metrics, by their names in INFO."""
        return {
            "tracking_clients": len(self._clients),
            "tracking_total_keys": len(self._readers),
            "tracking_total_items": self._items,
            "tracking_total_prefixes": len({prefix for prefixes in self._prefixes.values() for prefix in prefixes}),
        }

    def configured(self, settings: dict[bytes, bytes]) -> None:
        """Follow the datastore's tracking-table-max-keys. The limit applies to each io worker."""
        if LIMIT in settings:
            self._keys_most = int(settings[LIMIT])
            self._make_room()

    async def _read_limit(self) -> None:
        reply = await self._context.send(None, request(b"CONFIG", b"GET", LIMIT))
        if not is_error(reply) and (found := elements_of(reply)):
            self.configured({LIMIT: text_of(found[1])})

    def forget(self, session: Session) -> None:
        session.tracking = None
        self._clients.discard(session)
        self._flushed.discard(session)
        self._prefixes.pop(session, None)
        self._changes.gathers = bool(self._prefixes)
        if not self._clients:
            self._changed(None)

    def taken(self, session: Session, tracking: Tracking, row: Command, words: list[bytes]) -> None:
        """Record the keys of a request that has been accepted, before anything is read for it."""
        if session.queued and row.name != "exec":
            return
        written: dict[bytes, None] = {}
        for one, its_words in session.queued.commands if session.queued else [(row, words)]:
            if b"noloop" in tracking.flags and one.access != "none":
                # Within a transaction, a read of a key that it has written returns the client's own value.
                keys = [key for key in keys_in(one, its_words) if one.access == "write" or key not in written]
                self._own.note(session.id, session.database, one, its_words, keys)
            if one.name == "client|caching":
                _caching(session, its_words)
            elif one.access == "write" and one.resp3_shape != "script":
                written |= dict.fromkeys(keys_in(one, its_words))
            elif one.access != "none" and tracking.wants_next:
                self._remember(session, one, keys_in(one, its_words))
        if row.container != "client":
            tracking.flags -= FOR_NEXT
        # Invalidate at once, or the client would use its cached old value until the datastore's notification came.
        for key in written if b"noloop" not in tracking.flags else ():
            self._call_back_from(session, key)

    async def _switch(self, session: Session, how: bytes, options: list[bytes]) -> bytes:
        if how == b"off":
            self.forget(session)
        if how != b"on":
            return OK_LINE if how == b"off" else error_line("syntax_error")
        try:
            tracking = asked_for(options, session.tracking)
        except ProtocolError as refusal:
            return b"-%b\r\n" % refusal.detail.encode()
        if tracking.redirect and not any(await self._context.broadcasts.ask(OWN_NODE, "has_client", tracking.redirect)):
            return b"-ERR The client ID you want redirect to does not exist\r\n"
        if self._context.command_path.has_older_nodes:
            return error_line("older_nodes")
        if not (self._clients or await self._changes.begin()):
            return error_line("no_tracking")
        if not self._clients:
            await self._read_limit()
        if session.conn is not None:
            session.tracking = tracking
            self._clients.add(session)
            self._flushed.discard(session)
            if tracking.prefixes:
                self._prefixes[session] = tracking.prefixes
                self._changes.gathers = True
        return OK_LINE

    def _remember(self, session: Session, row: Command, keys: list[bytes]) -> None:
        reader, leads = session.id, self._context.command_path.leads
        self._flushed.discard(session)
        is_at_leader = row.session == "handler" or session.queued or session.is_watching
        for key in keys:
            if session.read_consistency is not Consistency.DC_ONE or (
                is_at_leader and not leads(named(session.database, key))
            ):
                self._read_afar.add(key)
            if key not in self._readers:
                self._readers[key] = set()
                self._keys_bytes += len(key) + ENTRY_BYTES
            self._items += reader not in self._readers[key]
            self._readers[key].add(reader)
        self._make_room()

    def _make_room(self) -> None:
        while self._keys_bytes + ENTRY_BYTES * self._items > KEPT_BYTES or 0 < self._keys_most < len(self._readers):
            self._call_back(next(iter(self._readers)))

    def _on_flushing(self) -> None:
        """Each replica will report this flush too. With BCAST or NOLOOP, a client may cache keys without a read."""
        self._flushed.clear()
        self._changed(None)
        readers = self._clients - self._prefixes.keys()
        self._flushed = {one for one in readers if one.tracking and b"noloop" not in one.tracking.flags}

    def _changed(self, keys: Keys, is_from_afar: bool = False) -> None:
        if keys is None:
            self._readers.clear()
            self._read_afar.clear()
            self._items = self._keys_bytes = 0
            for session in self._clients - self._flushed:
                self._tell(session, None)
            return
        for key in filter((self._read_afar if is_from_afar else self._readers).__contains__, keys):
            writers = [reader for reader in self._readers[key] if self._looks_first(reader, key)]
            self._call_back(key, writers)
            if writers:  # the next notification may arrive before the GET returns
                self._keys_bytes += len(key) + ENTRY_BYTES
                self._items += len(writers)
                self._readers[key] = set(writers)

    def _changed_everywhere(self, keys: list[bytes]) -> None:
        for session, prefixes in list(self._prefixes.items()):
            for prefix in prefixes:
                if found := [key for key in keys if key.startswith(prefix) and not self._looks_first(session.id, key)]:
                    self._tell(session, found)

    def _looks_first(self, client: int, key: bytes) -> bool:
        """Return whether the change may be the client's own. If so, a GET decides whether to invalidate the key."""

        def looked(reply: asyncio.Future[bytes]) -> None:
            if (session := self._sessions.get(client)) and self._own.is_update(client, key, reply.result()):
                if session in self._prefixes:
                    self._tell(session, [key])
                else:
                    self._call_back_from(session, key)

        database = self._own.database_of(client, key)
        if database is not None:
            self._context.send(None, request(b"GET", key), database).add_done_callback(looked)
        return database is not None

    def _call_back(self, key: bytes, spared: Sequence[int] = ()) -> None:
        readers = self._readers.pop(key)
        if not spared:
            self._read_afar.discard(key)
        self._keys_bytes -= len(key) + ENTRY_BYTES
        self._items -= len(readers)
        for session in map(self._sessions.get, readers.difference(spared)):
            if session is not None and session not in self._prefixes:
                self._tell(session, [key])

    def _call_back_from(self, session: Session, key: bytes) -> None:
        if session.id in self._readers.get(key, ()):
            self._readers[key].remove(session.id)
            self._items -= 1
            self._tell(session, [key])

    def _tell(self, session: Session, keys: Keys) -> None:
        tracking = session.tracking
        if tracking is None:
            return
        if not tracking.redirect:
            self._push(session, keys)
        elif not self._on_redirected(tracking.redirect, keys):
            self._context.spawn(self._tell_elsewhere(session, tracking, keys))

    async def _tell_elsewhere(self, session: Session, tracking: Tracking, keys: Keys) -> None:
        if not any(await self._context.broadcasts.ask(OWN_NODE, "invalid", tracking.redirect, keys)):
            tracking.flags.add(b"broken_redirect")
            if session.protocol == 3:
                self._context.push(session, pushed(3, "tracking-redir-broken", tracking.redirect))

    def _on_redirected(self, number: int, keys: Keys) -> bool:
        if session := self._sessions.get(number):
            self._push(session, keys, is_redirected=True)
        return session is not None

    def _push(self, session: Session, keys: Keys, *, is_redirected: bool = False) -> None:
        if session.protocol == 3:
            self._context.push(session, pushed(3, "invalidate", keys))
        elif is_redirected and session.subscriptions:
            self._context.push(session, pushed(2, "message", "__redis__:invalidate", keys))


def _caching(session: Session, words: list[bytes]) -> bytes:
    word = words[2].lower()
    if session.tracking is None:
        return (
            b"-ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode "
            b"enabled\r\n"
        )
    if word not in NEEDS:
        return error_line("syntax_error")
    if NEEDS[word] not in session.tracking.flags:
        names = word.upper(), NEEDS[word].upper()
        return b"-ERR CLIENT CACHING %b is only valid when tracking is enabled in %b mode.\r\n" % names
    session.tracking.flags.add(b"caching-" + word)
    return OK_LINE
