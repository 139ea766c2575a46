"""CLUSTER and related commands, for Redis Cluster clients. They are refused unless `cluster_mode` is `slots`.

Like Sentinel replies and readiness, the slots follow workers.io.service_watch.

Invariants:
- a node that cannot serve from its own datastore is no primary while another owner can;
- a client leaves a node that cannot serve. Libraries reload the slots after a closed connection and not after an error,
  so a host that has asked for the slots gets a closed connection in place of that node's refusals.
"""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Final

from dynomite_mp.datastore.redis.hidden import visible
from dynomite_mp.enums import Consistency
from dynomite_mp.membership.slots import SLOTS, Member, SlotMap
from dynomite_mp.membership.token import hash_key, tagged
from dynomite_mp.protocol.redis.commands import WITH_SLOTS
from dynomite_mp.protocol.redis.replies import (
    OK_LINE,
    Reply,
    elements_of,
    encode_reply,
    error_line,
    is_error,
    plain_text,
    text_of,
)
from dynomite_mp.protocol.redis.requests import integer_of, request
from dynomite_mp.replication.log.shards import member_of
from dynomite_mp.workers.io.commands.context import CommandContext, Handlers, Later
from dynomite_mp.workers.io.commands.sentinel_hosts import SentinelHosts
from dynomite_mp.workers.io.commands.sessions import Session, Sessions
from dynomite_mp.workers.io.service_watch import OUTSIDE, STARTING, ServiceWatch

RACK_HINT: Final = b"rack="  # prefix of a client's name
PAGE_KEYS: Final = 1000
NOT_EXECUTED: Final = frozenset(
    map(error_line, ("no_leader", "no_majority", "state_forbids", "keys_incomplete", "outboxes_pending"))
)


class ClusterCommands:
    def __init__(self, context: CommandContext, sessions: Sessions, watch: ServiceWatch, data_dir: Path | None) -> None:
        self._context = context
        self._sessions = sessions
        self._watch = watch
        self._hosts = SentinelHosts(context, "cluster_host", data_dir)
        self.handlers: Handlers = {
            "cluster|slots": lambda session, _: self._owners(session, SlotMap.slots),
            "cluster|shards": lambda session, _: self._owners(session, SlotMap.shards),
            "cluster|nodes": lambda session, _: plain_text(self._nodes(session), session.protocol),
            "cluster|info": lambda session, _: plain_text(self._info(session), session.protocol),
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
        return f"-MOVED {slot} {owner.host}:{owner.client_port}\r\n".encode()

    def tick(self) -> None:
        self._hosts.follow(self._watch.outlook)
        self._hosts.tick()

    def has_client(self, session: Session) -> bool:
        return self._hosts.includes(session.address, session)

    def withholds(self, address: str, session: Session | None, error: bytes) -> bool:
        """Return whether a client gets a closed connection in place of the error. It may send the request again."""
        return error in NOT_EXECUTED and self._cannot_serve and self._hosts.includes(address, session)

    @property
    def _cannot_serve(self) -> bool:
        """A node that is no member sends its clients away with MOVED."""
        return self._watch.outlook.obstacle not in ("", STARTING, OUTSIDE)

    def _is_down(self, session: Session) -> bool:
        """A node in a minority would name itself for all slots. That helps only a client that reads at DC_ONE."""
        is_in_minority = self._cannot_serve and self._watch.outlook.has_no_quorum
        return is_in_minority and session.read_consistency is not Consistency.DC_ONE

    def _owners(self, session: Session, describe: Callable[[SlotMap], Reply]) -> bytes:
        self._hosts.add_client(session)
        if self._is_down(session):
            return error_line("no_slots")
        return encode_reply(describe(self._map(session)), session.protocol)

    def _info(self, session: Session) -> bytes:
        return self._map(session).info(is_down=self._is_down(session)).encode()

    def _members(self) -> list[Member]:
        outlook = self._watch.look()
        unfit = {peer.member for peer in outlook.peers if not peer.is_reader}
        unfit |= {outlook.me} if self._cannot_serve or outlook.is_behind else set()
        silent = {peer.member for peer in outlook.peers if not peer.is_reachable}
        named = ((member_of(one.node), one) for one in self._sessions.members())
        return [replace(one, is_reader=name not in unfit, is_reachable=name not in silent) for name, one in named]

    def _nodes(self, session: Session) -> bytes:
        self._hosts.add_client(session)
        return self._map(session, min(node.rack for node in self._context.near)).nodes().encode()

    def _map(self, session: Session, default_rack: str = "") -> SlotMap:
        rack = session.name.removeprefix(RACK_HINT) if session.name.startswith(RACK_HINT) else default_rack.encode()
        members = list(map(self._watch.as_advertised, self._context.successors or self._members()))
        if session.conn is not None and session.conn.tls is not None:  # it can only use nodes that have a TLS port
            members = [
                replace(one, client_port=one.tls_port, is_there=one.is_there and one.tls_port > 0) for one in members
            ]
        needs_quorum = {session.read_consistency, session.write_consistency} != {Consistency.DC_ONE}
        return SlotMap(members, rack.decode(), needs_quorum=needs_quorum)

    async def _keys_in(self, options: list[bytes]) -> bytes:
        """Count or list the keys of a slot. The datastore has no index by slot, so this scans all its keys."""
        numbers = [number for number in map(integer_of, options) if number is not None and number >= 0]
        if len(numbers) < len(options) or numbers[0] >= SLOTS:
            return b"-ERR Invalid slot or number of keys\r\n"
        if not await self._watch.catches_up():
            return error_line("keys_incomplete")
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
