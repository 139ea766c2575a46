"""Records the history of clients that pick a random node for each request while nodes fail."""

from __future__ import annotations

import contextlib
import random
import time
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor, wait

import psutil

from tests.kit.cluster import Cluster
from tests.kit.scenarios.moving_clients_rules import CHECKERS, Op

LEVELS = ("DC_ONE", "DC_ONE+WAIT", "DC_QUORUM", "DC_SAFE_QUORUM")
COMMANDS = {
    "set": ("SMEMBERS", "SADD"),
    "register": ("GET", "SET"),
    "counter": ("GET", "INCR"),
    "queue": ("LPOP", "RPUSH"),
}
STILL_S = 0.03
KEY_S = 0.25  # then both go on to new keys: a check takes the square of a key's operations

Histories = dict[str, list[Op]]


def roam(cluster: Cluster, level: str, who: int, count: int, histories: Histories) -> Counter[str]:
    """The errors of its reads."""
    rng, errors = random.Random(who), Counter[str]()
    with contextlib.ExitStack() as stack:
        clients = [(node.host, stack.enter_context(node.connect(30))) for node in cluster.nodes]
        assert all(client.call("dyno_config:conn_consistency", level.split("+")[0]) == b"OK" for _, client in clients)
        for number in range(who + 1, 2 * count + 1, 2):
            (host, client), kind, is_write = rng.choice(clients), rng.choice(list(COMMANDS)), rng.random() < 0.5
            began_s, is_register = time.monotonic(), kind == "register"
            writer = (who if is_write else rng.randrange(2)) if is_register else ""
            key = f"{kind}:{level}:{writer}:{began_s // KEY_S}"
            given = [number] if is_write and kind != "counter" else []
            reply = client.call(COMMANDS[kind][is_write], key, *given)
            if isinstance(reply, Exception):
                assert not is_write and kind != "queue", reply
                errors[str(reply)] += 1
                continue
            if is_write and is_register and level.endswith("WAIT"):
                assert client.call("WAIT", len(cluster.racks) - 1, 0) == len(cluster.racks) - 1
            value = number if given else value_of(kind, reply)
            is_everywhere = not is_register or level != "DC_ONE"
            histories[key].append(Op(began_s, time.monotonic(), is_write, value, host, is_everywhere))
    return errors


def value_of(kind: str, reply: list[bytes] | bytes | int | None) -> object:
    if isinstance(reply, list):
        return [int(member) for member in reply]
    return None if reply is None and kind == "queue" else int(reply or 0)


def read_last(cluster: Cluster, histories: Histories) -> None:
    """When all has come to rest, every write is promised."""
    cluster.wait_quiet()
    for key, history in histories.items():
        kind, writes = key.split(":")[0], [op for op in history if op.is_write]
        host = writes[-1].node if writes else ""
        with cluster.nodes[0].connect(30) as client:
            for _ in range(1 + len(writes) * (kind == "queue")):
                began_s, value = time.monotonic(), value_of(kind, client.call(COMMANDS[kind][0], key))
                history.append(Op(began_s, time.monotonic(), False, value, host))


def run(cluster: Cluster, level: str, count: int) -> tuple[list[str], Counter[str]]:
    histories: Histories = defaultdict(list)
    processes = [psutil.Process(node.pid_of(name)) for node in cluster.nodes for name in ("io[0]", "datastore")]
    rng = random.Random(level)
    with ThreadPoolExecutor(2) as pool:
        clients = [pool.submit(roam, cluster, level, who, count, histories) for who in range(2)]
        while wait(clients, STILL_S).not_done:
            process = rng.choice(processes)
            process.suspend()
            wait(clients, STILL_S)
            process.resume()
    errors = clients[0].result() + clients[1].result()
    read_last(cluster, histories)
    return [f"{key}: {one}" for key, ops in histories.items() for one in CHECKERS[key.split(":")[0]](ops)], errors
