"""Contenders for memcached's clients, and their load: each client sends a request when it has its last reply whole."""

from __future__ import annotations

import contextlib
import os
import random
import select
import shutil
import socket
import statistics
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from tests.bench import peers
from tests.bench.peers import Peer, PeerMissingError, first_line
from tests.bench.redis_benchmark import KEYSPACE, VALUE_BYTES, Figures, Load
from tests.kit.load.bare_store import Child, free_port
from tests.kit.load.memcache_client import BareMemcached, Text
from tests.kit.nodes import wait_for

VALUE = b"v" * VALUE_BYTES
ITEM_BYTES = len(b"VALUE key:%012d 0 %d\r\n%b\r\n" % (0, VALUE_BYTES, VALUE))
REQUESTS = 1000  # different ones
SILENT_S = 10


def _set(number: int) -> bytes:
    return b"set key:%012d 0 0 %d\r\n%b\r\n" % (number, VALUE_BYTES, VALUE)


def run_at(addresses: Sequence[tuple[str, int]], load: Load, requests: int) -> Figures:
    """`load.pipeline` keys make one request: a get of them all, or a get or a set for each in one piece."""
    rng = random.Random(1)
    numbers = [[rng.randrange(KEYSPACE) for _ in range(load.pipeline)] for _ in range(REQUESTS)]
    if load.command == "set":
        texts, reply_bytes = [b"".join(map(_set, some)) for some in numbers], len(b"STORED\r\n") * load.pipeline
    elif load.command == "get each":
        texts = [b"".join(b"get key:%012d\r\n" % one for one in some) for some in numbers]
        reply_bytes = (ITEM_BYTES + len(b"END\r\n")) * load.pipeline
    else:
        texts = [b"get%b\r\n" % b"".join(b" key:%012d" % one for one in some) for some in numbers]
        reply_bytes = ITEM_BYTES * load.pipeline + len(b"END\r\n")
    with contextlib.ExitStack() as stack:
        poll = stack.enter_context(select.epoll())
        socks = [stack.enter_context(socket.create_connection(addresses[0])) for _ in range(load.clients)]
        cpu_ns, began_s, took_s, sent = time.process_time_ns(), time.monotonic(), [], len(socks)
        asked = {sock.fileno(): [began_s, 0] for sock in socks}
        for place, fd in enumerate(asked):
            poll.register(fd, select.EPOLLIN)
            os.write(fd, texts[place])
        while len(took_s) < requests:
            ready = poll.poll(SILENT_S)
            assert ready, "a reply is not whole: a miss or an error"
            for fd, _ in ready:
                state = asked[fd]
                state[1] += len(os.read(fd, 65536))
                if state[1] == reply_bytes:
                    now_s = time.monotonic()
                    took_s.append(now_s - state[0])
                    state[:] = now_s, 0
                    if sent < requests:
                        sent += 1
                        os.write(fd, texts[sent % REQUESTS])
        rate, ranks = requests / (time.monotonic() - began_s), statistics.quantiles(took_s, n=100)
    average_ms, cpu_ns = statistics.fmean(took_s) * 1e3, time.process_time_ns() - cpu_ns
    return Figures(rate, average_ms, ranks[49] * 1e3, ranks[98] * 1e3, cpu_ns)


def fill(host: str, port: int) -> None:
    with Text(host, port) as client:
        for number in range(KEYSPACE):
            assert client.call(_set(number)[:-2]) == b"STORED\r\n"


def _store() -> BareMemcached:
    if shutil.which("memcached") is None:
        raise PeerMissingError("memcached is not installed (apt-get install memcached)")
    return BareMemcached().start()


def _proxy(name: str, version: str, command: list[str], directory: Path, port: int, store: BareMemcached,
           env: dict[str, str] | None = None) -> Peer:  # fmt: skip
    def answers() -> bool:
        with Text(store.host, port) as client:
            return client.set(b"k", b"v") == b"STORED\r\n"

    peer = Peer(name, version, store.host, port, 0, store, Child(command, directory / f"{name}.log", env=env))
    peer.root_pid = peer.proxy.pid
    try:
        wait_for(answers, 30, name)
    except AssertionError:
        peer.stop()
        raise
    return peer


def start_memcached(_directory: Path, _base_port: int) -> Peer:
    store = _store()
    return Peer("memcached", first_line(["memcached", "-V"]), store.host, store.port, store.pid, store)


def start_nutcracker(directory: Path, base_port: int) -> Peer:
    binary, store = peers.find_nutcracker(), _store()
    port, command = peers.nutcracker_command(binary, directory, base_port, store.port, is_redis=False)
    return _proxy("nutcracker", first_line([binary, "-V"]), command, directory, port, store)


def _start_ours(name: str, version: str, command: list[str], directory: Path, base_port: int,
                env: dict[str, str] | None = None) -> Peer:  # fmt: skip
    store = _store()
    listen, dyn_listen, stats = (f"{store.host}:{free_port(store.host, base_port + n)}" for n in (1, 2, 3))
    conf = directory / f"{name}.yml"
    conf.write_text(
        f"dyn_o_mite:\n  listen: {listen}\n  dyn_listen: {dyn_listen}\n  stats_listen: {stats}\n  data_store: 1\n"
        f"  data_dir: {directory / name}\n  runtime_dir: {directory / name}-run\n  servers:\n  - {store.server}\n"
    )
    port = int(listen.rpartition(":")[2])
    return _proxy(name, version, [*command, "start", "--conf", str(conf)], directory, port, store, env)


def start_node(directory: Path, base_port: int) -> Peer:
    command = peers.node_command()
    return _start_ours("dynomite-mp", first_line([*command, "version"]), command, directory, base_port)


def start_other_tree(directory: Path, base_port: int) -> Peer:
    tree, command = peers.other_tree(), [sys.executable, "-m", "dynomite_mp"]
    env = {**os.environ, **peers.environ_of_tree(tree)}
    return _start_ours(peers.OTHER_TREE, str(tree), command, directory, base_port, env)


STARTERS: dict[str, Callable[[Path, int], Peer]] = {
    "dynomite-mp": start_node,
    peers.OTHER_TREE: start_other_tree,
    "nutcracker": start_nutcracker,
    "memcached": start_memcached,
}
