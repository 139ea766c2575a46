"""Three full racks of memcached have the hit rate of one memcached of the same size.

Clients at all nodes read keys with a Zipf distribution, and store each miss. The bare memcached gets the same keys.
"""

import argparse
import contextlib
import itertools
import random
import re
from collections.abc import Sequence

from tests.kit.cluster import LAYOUTS, running_cluster
from tests.kit.load.memcache_client import BareMemcached, Text
from tests.kit.one_node import Findings
from tests.kit.scenarios.memcached_commands import store_of

TOPIC = "memcached"
TITLE = "under constant eviction, the hit rate is within 2 % of one memcached"
MEMORY_MIB, VALUE, KEYS, AT_ONCE = 64, b"v" * 8000, 60_000, 50


def hit_rate(clients: Sequence[Text], reads: int) -> float:
    """Return that of the second half of the reads."""
    rng, hits = random.Random(1), []
    weights = list(itertools.accumulate(rank**-0.9 for rank in range(1, KEYS + 1)))
    for client in itertools.islice(itertools.cycle(clients), reads // AT_ONCE):
        keys = [b"key:%d" % number for number in rng.choices(range(KEYS), cum_weights=weights, k=AT_ONCE)]
        client.sock.sendall(b"".join(b"get %b\r\n" % key for key in keys))
        missed = [key for key in keys if client.reply() == b"END\r\n"]
        client.sock.sendall(b"".join(b"set %b 0 0 %d\r\n%b\r\n" % (key, len(VALUE), VALUE) for key in missed))
        assert all(client.reply() == b"STORED\r\n" for _ in missed)
        hits.append(AT_ONCE - len(missed))
    measured = hits[len(hits) // 2 :]
    return sum(measured) / len(measured) / AT_ONCE


def describe(name: str, store: Text) -> None:
    told = dict(re.findall(r"STAT (\S+) (\S+)", store.call(b"stats").decode()))
    print(f"{name}: " + ", ".join(f"{one} {told[one]}" for one in ("curr_items", "get_hits", "moves_to_warm")))


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="memcached_hit_rate", description=TITLE)
    parser.add_argument("--short", action="store_true", help="80,000 reads instead of 400,000")
    reads, findings = 80_000 if parser.parse_args(argv).short else 400_000, Findings()
    with BareMemcached("", "-m", str(MEMORY_MIB)) as bare, bare.connect() as client:
        alone = hit_rate([client], reads)
        describe("alone", client)
    conf = {"data_store": "memcache", "memcached_memory_bytes": MEMORY_MIB << 20, "peer_silence_ms": 5000}
    with running_cluster(LAYOUTS["1x3"], **conf) as cluster, contextlib.ExitStack() as stack:
        cluster.wait_leading()
        together = hit_rate([stack.enter_context(Text(node.host)) for node in cluster.nodes], reads)
        for node in cluster.nodes:
            describe(node.host, stack.enter_context(store_of(node)))
    findings.check(together >= 0.98 * alone, f"hit rate: {together:.3f} in three racks, {alone:.3f} in one memcached")
    return findings.code
