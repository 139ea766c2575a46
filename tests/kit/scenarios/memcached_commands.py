"""Sends the same random commands to a node and to a bare memcached, and compares the replies."""

from __future__ import annotations

import argparse
import contextlib
import itertools
import random
import re
from collections.abc import Sequence

from tests.kit.cluster import Cluster
from tests.kit.load.memcache_client import BareMemcached, Text
from tests.kit.load.memcache_mix import CAS, KEYS, MemcacheMix
from tests.kit.load.memcache_packets import KEYS as BINARY_KEYS
from tests.kit.load.memcache_packets import Packet, Packets, random_packet
from tests.kit.nodes import Node, wait_for

REPLICATIONS = ("fanout", "log")
VALUE = re.compile(rb"VALUE (\S[^ ]*) (\d+) (\d+)(?: (\d+))?\r\n")
NUMBERS = re.compile(rb"(?<= [ct])[1-9]\d*\b")


class Side:
    def __init__(self, client: Text, seed: int) -> None:
        self._client = client
        self._rng = random.Random(seed)
        self._ids: dict[bytes, bytes] = {}

    def ask(self, commands: Sequence[tuple[bytes, bytes]]) -> list[bytes]:
        data = b"".join(text.replace(CAS, self._ids.get(key, b"99999999")) + b"\r\n" for key, text in commands)
        data += b"version\r\n"
        cuts = sorted(self._rng.randrange(len(data)) for _ in range(self._rng.choice((0, 1, 5))))
        for begin, end in zip([0, *cuts], [*cuts, len(data)], strict=True):
            self._client.sock.sendall(data[begin:end])
        replies = []
        try:
            while not (reply := self._client.reply()).startswith(b"VERSION"):
                replies.append(self._plain(reply))
        except OSError as problem:
            replies.append(b"%r at %r" % (problem, self._client.sock.getpeername()))
        return replies

    def _plain(self, reply: bytes) -> bytes:
        parts, at = [], 0
        while found := VALUE.match(reply, at):
            at = found.end() + int(found[3]) + 2
            parts += [*found.groups()[:3], b"with id" if found[4] else b"", reply[found.end() : at]]
            self._ids |= {found[1]: found[4]} if found[4] else {}
        line, end, data = reply[at:].partition(b"\r\n")
        return b" ".join((*parts, NUMBERS.sub(b"#", line) + end + data))


def add_replication_option(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--replication", nargs="+", choices=REPLICATIONS, default=["log"])


def store_of(node: Node) -> Text:
    return Text(node.runtime_dir / "datastore.sock")


def leader_of(cluster: Cluster, key: bytes) -> Node:
    """Return the elected leader of the key's shard in the replication log."""
    owners = {str(node.conf["dyn_listen"]): node for node in cluster.owners(key, "dc1")}

    def found() -> Node | None:
        rows = next(iter(owners.values())).status()["replicas"]
        shards = {row["shard"] for row in rows} - {row["shard"] for row in rows if row["address"] not in owners}
        return next(
            (owners[row["address"]] for row in rows if row["shard"] in shards and row["role"] == "leader"), None
        )

    leader: Node = wait_for(found, 30, "a leader")
    return leader


def difference(commands: Sequence[tuple[bytes, bytes]], ours: list[bytes], theirs: list[bytes]) -> list[str]:
    """Describe the first reply to a pipeline that differs, if there is one."""
    if ours == theirs:
        return []
    place = next(at for at in itertools.count() if ours[at:][:1] != theirs[at:][:1])
    asked = "\n".join(f"    {text[:200]!r}" for _, text in commands)
    return [f"reply {place}: {ours[place:][:1]!r:.300}, not {theirs[place:][:1]!r:.300}, of\n{asked}"]


def run(cluster: Cluster, count: int, seed: int) -> list[str]:
    """What differs."""
    mix, rng = MemcacheMix(seed, is_one_store=len(cluster.nodes) == 1), random.Random(seed)
    with BareMemcached() as bare, bare.connect() as oracle, Text(rng.choice(cluster.nodes).host) as client:
        assert client.call(b"flush_all") == b"OK\r\n"
        sides = Side(client, seed), Side(oracle, seed)
        while count > 0:
            commands = [mix.next() for _ in range(rng.choice((1, 3, 20)))]
            count -= len(commands)
            if problems := difference(commands, *(side.ask(commands) for side in sides)):
                return problems
        wanted = oracle.get(KEYS)

    def unequal() -> list[str]:
        found = []
        for node in cluster.nodes:
            with store_of(node) as store:
                if store.get(KEYS) != {key: value for key, value in wanted.items() if node in cluster.owners(key)}:
                    found.append(f"{node} has other items")
        return found

    with contextlib.suppress(AssertionError):
        wait_for(lambda: not unequal(), 10)
    return unequal()


def plain(reply: Packet, cas: int) -> Packet:
    return reply._replace(cas=cas, value=reply.value.rstrip(b" ") if reply.extras else reply.value)


def in_binary(client: Packets, ids: dict[bytes, int], packets: Sequence[Packet]) -> list[Packet]:
    """`ids`: those that this side has given last."""
    keys = {one.opaque: one.key for one in packets}
    replies = client.ask(*(one._replace(cas=one.cas and ids.get(one.key, 99999999)) for one in packets))
    ids |= {keys[one.opaque]: one.cas for one in replies if one.cas}
    return [plain(one, bool(one.cas)) for one in replies]


def run_binary(cluster: Cluster, count: int, seed: int) -> list[str]:
    """What differs, of replies and then of replicas."""
    rng, own_ids, its_ids = random.Random(seed), dict[bytes, int](), dict[bytes, int]()
    reads = [Packet(0x0D, key) for key in BINARY_KEYS]
    with BareMemcached() as bare, Packets(bare.host, bare.port) as oracle, Packets(cluster.nodes[-1].host) as client:
        assert client.ask(Packet(0x18)) == []
        while count > 0:
            packets = [random_packet(rng) for _ in range(rng.choice((1, 3, 20)))]
            count -= len(packets)
            for ours, theirs in itertools.zip_longest(
                in_binary(client, own_ids, packets), in_binary(oracle, its_ids, packets)
            ):
                if ours != theirs:
                    opaques = {reply.opaque for reply in (ours, theirs) if reply}
                    asked = [one for one in packets if one.opaque in opaques]
                    return [f"{ours!r:.300}, not {theirs!r:.300}, of {asked!r:.600}"]
        wanted = oracle.ask(*reads)

    def is_unequal(node: Node) -> bool:
        with Packets(node.runtime_dir / "datastore.sock") as store:
            own = [plain(one, 0) for one in wanted if node in cluster.owners(one.key)]
            return [plain(one, 0) for one in store.ask(*reads)] != own

    with contextlib.suppress(AssertionError):
        wait_for(lambda: not any(map(is_unequal, cluster.nodes)), 10)
    return [f"{node} has other items" for node in filter(is_unequal, cluster.nodes)]
