"""ROLE, and the section "Replication" of INFO: the replicas that share this node's shards, and their lag.

The datastore knows nothing of them. An offset counts the entries of the replication log, where Redis counts bytes.
"""

import math

from dynomite_mp.protocol.redis.replies import encode_reply
from dynomite_mp.workers.io.commands.context import Handlers
from dynomite_mp.workers.io.commands.sentinel import Sentinel
from dynomite_mp.workers.io.commands.sessions import Session
from dynomite_mp.workers.io.service_watch import Outlook, Peer, ServiceWatch


class Roles:
    def __init__(self, watch: ServiceWatch, sentinel: Sentinel) -> None:
        self._watch = watch
        self._sentinel = sentinel
        self.handlers: Handlers = {"role": self._role}

    def _role(self, session: Session, _words: list[bytes]) -> bytes | None:
        outlook = self._watch.look()
        if self._sentinel.is_replica_for(session, outlook):
            host, port = self._master_address(session, outlook)
            return encode_reply(["slave", host, port, "connected" if port else "connect", _offset(outlook)], 2)
        if len(outlook.peers) < 2:
            return None  # the datastore answers
        rows = [[*map(str, self._sentinel.address_of(session, one)), str(one.offset)] for one in _replicas(outlook)]
        return encode_reply(["master", _offset(outlook), rows], 2)

    def info_fields(self, session: Session) -> dict[str, object]:
        """Return the fields that replace the datastore's. A single node has none."""
        outlook = self._watch.look()
        is_replica = self._sentinel.is_replica_for(session, outlook)
        if len(outlook.peers) < 2 and not is_replica:
            return {}
        fields: dict[str, object] = {"role": "slave" if is_replica else "master"}
        if is_replica:
            host, port = self._master_address(session, outlook)
            fields |= {"master_host": host, "master_port": port, "master_link_status": "up" if port else "down"}
            fields |= {"slave_repl_offset": _offset(outlook), "slave_read_only": 0}
        replicas = [] if is_replica else _replicas(outlook)
        fields["connected_slaves"] = len(replicas)
        for number, one in enumerate(replicas):
            host, port = self._sentinel.address_of(session, one)
            state, lag_s = "online" if one.is_reader else "wait_bgsave", math.floor(one.lag_ms / 1000)
            fields[f"slave{number}"] = f"ip={host},port={port},state={state},offset={one.offset},lag={lag_s}"
        fields["master_repl_offset"] = _offset(outlook)
        for number, shard in enumerate(outlook.shards):
            leader = outlook.peer(shard.leader)
            host, port = self._sentinel.address_of(session, leader) if leader else ("?", 0)
            counts = f"epoch={shard.epoch},replicas={shard.replicas},in_sync={shard.in_sync}"
            fields[f"shard{number}"] = f"name={shard.name},leader_ip={host},leader_port={port},{counts}"
        return fields

    def _master_address(self, session: Session, outlook: Outlook) -> tuple[str, int]:
        master = self._sentinel.master_of(session, outlook)
        return self._sentinel.address_of(session, master) if master else ("?", 0)


def _replicas(outlook: Outlook) -> list[Peer]:
    return [peer for peer in outlook.peers if peer.is_replica and peer.member != outlook.me]


def _offset(outlook: Outlook) -> int:
    return sum(peer.offset for peer in outlook.peers if peer.member == outlook.me)
