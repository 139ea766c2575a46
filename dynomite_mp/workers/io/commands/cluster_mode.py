"""CLUSTER and related commands, for Redis Cluster clients. They are refused unless `cluster_mode` is `slots`."""

from dataclasses import replace
from typing import Final

from dynomite_mp.datastore.redis.hidden import visible
from dynomite_mp.membership.slots import SLOTS, SlotMap
from dynomite_mp.membership.token import hash_key, tagged
from dynomite_mp.protocol.redis.commands import WITH_SLOTS
from dynomite_mp.protocol.redis.replies import OK_LINE, elements_of, encode_reply, is_error, plain_text, text_of
from dynomite_mp.protocol.redis.requests import integer_of, request
from dynomite_mp.workers.io.commands.context import CommandContext, Handlers, Later
from dynomite_mp.workers.io.commands.sessions import Session, Sessions

RACK_HINT: Final = b"rack="  # prefix of a client's name
PAGE_KEYS: Final = 1000


class ClusterCommands:
    def __init__(self, context: CommandContext, sessions: Sessions) -> None:
        self._context = context
        self._sessions = sessions
        self.handlers: Handlers = {
            "cluster|slots": lambda session, _: encode_reply(self._map(session).slots(), session.protocol),
            "cluster|shards": lambda session, _: encode_reply(self._map(session).shards(), session.protocol),
            "cluster|nodes": lambda session, _: plain_text(self._nodes(session), session.protocol),
            "cluster|info": lambda session, _: plain_text(self._map(session).info().encode(), session.protocol),
            "cluster|myid": lambda session, _: encode_reply(self._map(session).local.id, 2),
            "cluster|keyslot": lambda _, words: b":%d\r\n" % slot_of(words[2]),
            "cluster|countkeysinslot": lambda _, words: Later(self._keys_in(words[2:])),
            "cluster|getkeysinslot": lambda _, words: Later(self._keys_in(words[2:])),
            **dict.fromkeys(("asking", "readonly", "readwrite"), lambda *_: OK_LINE),
        }

    def serves(self, name: str) -> bool:
        """A node that knows no member refuses these, so that clients ask another one."""
        knows_members = self._context.is_member or bool(self._context.successors)
        return self._sessions.has_slots and name in WITH_SLOTS and knows_members

    def moved(self, session: Session, key: bytes) -> bytes:
        """Return the redirection to the key's owner, or empty bytes if clients do not know of slots."""
        if not self._sessions.has_slots:
            return b""
        owner = self._map(session).primary_of(slot := slot_of(key))
        return f"-MOVED {slot} {owner.node.host}:{owner.client_port}\r\n".encode()

    def _nodes(self, session: Session) -> bytes:
        return self._map(session, min(node.rack for node in self._context.near)).nodes().encode()

    def _map(self, session: Session, default_rack: str = "") -> SlotMap:
        rack = session.name.removeprefix(RACK_HINT) if session.name.startswith(RACK_HINT) else default_rack.encode()
        members = self._context.successors or self._sessions.members()
        if session.conn is not None and session.conn.tls is not None:  # it can only use nodes that have a TLS port
            members = [
                replace(one, client_port=one.tls_port, is_there=one.is_there and one.tls_port > 0) for one in members
            ]
        return SlotMap(members, rack.decode())

    async def _keys_in(self, options: list[bytes]) -> bytes:
        """Count or list the keys of a slot. The datastore has no index by slot, so this scans all its keys."""
        numbers = [number for number in map(integer_of, options) if number is not None and number >= 0]
        if len(numbers) < len(options) or numbers[0] >= SLOTS:
            return b"-ERR Invalid slot or number of keys\r\n"
        found: dict[bytes, None] = {}
        cursor = b""
        while cursor != b"0":
            page = await self._context.send(None, request(b"SCAN", cursor or b"0", b"COUNT", PAGE_KEYS))
            if is_error(page):
                return page
            after, keys = elements_of(page)
            cursor = text_of(after)
            found |= {key: None for key in visible(map(text_of, elements_of(keys))) if slot_of(key) == numbers[0]}
        return encode_reply(list(found)[: numbers[1]] if numbers[1:] else len(found), 2)


def slot_of(key: bytes) -> int:
    return hash_key("redis_slot", tagged(key, "{}") or key)
