"""The two systems that the Sentinel clients are run against: three nodes, and three Redis servers with Sentinels."""

import contextlib
import functools
import random
import signal
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import psutil

from tests.kit.cluster import LAYOUTS
from tests.kit.faults import FAULTS, Cuts, Stage, running_stage, signal_all
from tests.kit.load.bare_store import die_with_parent
from tests.kit.nodes import CLIENT_PORT, AddressBlock, Resp, wait_for
from tests.kit.sentinel import SENTINEL_PORT, SERVICE, fields, open_sentinel_ports, passes

QUORUM = {"read_consistency": "DC_QUORUM", "write_consistency": "DC_QUORUM"}
Mend = Callable[[], object]


def ask_sentinel(host: str, *words: str) -> object:
    with Resp(host, SENTINEL_PORT) as client:
        return client.call(*words)


def master_at(host: str) -> str | None:
    try:
        address = ask_sentinel(host, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", SERVICE)
    except ConnectionError:  # a node without a master
        return None
    return address[0].decode() if isinstance(address, list) else None


class Nodes:
    def __init__(self, stage: Stage) -> None:
        self._stage = stage
        self._nodes = {node.host: node for node in stage.cluster.nodes}
        self.hosts = list(self._nodes)

    def strike(self, fault: str, host: str) -> Mend:
        name = {"kill": "kill-node", "pause": "pause-node"}.get(fault, fault)
        return FAULTS[name](self._stage, self._nodes[host], random.Random(0)).heal

    def is_whole(self) -> bool:
        return all(passes(node, "synced") for node in self._nodes.values())


@contextlib.contextmanager
def dynomite_mp() -> Iterator[Nodes]:
    with running_stage(LAYOUTS["1x3"], prepare=open_sentinel_ports, **QUORUM) as stage:
        yield Nodes(stage)


class RedisWithSentinels:
    """Each host has a server with an append-only file and a Sentinel, which both send from the host's address."""

    def __init__(self, hosts: list[str], folder: Path, cuts: Cuts, down_after_ms: int) -> None:
        self.hosts, self._folder, self._cuts = hosts, folder, cuts
        self._running: dict[str, list[subprocess.Popen[bytes]]] = {}
        for host in hosts:
            (folder / host).mkdir()
            shared = f"bind {host}\nbind-source-addr {host}\nprotected-mode no\ndir {folder / host}\n"
            replica = f"replicaof {hosts[0]} {CLIENT_PORT}\n" * (host != hosts[0])
            server = f'port {CLIENT_PORT}\nappendonly yes\nsave ""\nrepl-diskless-sync-delay 0\n{replica}'
            (folder / host / "server.conf").write_text(shared + server)
            (folder / host / "sentinel.conf").write_text(
                f"{shared}port {SENTINEL_PORT}\nsentinel monitor {SERVICE} {hosts[0]} {CLIENT_PORT} 2\n"
                f"sentinel down-after-milliseconds {SERVICE} {down_after_ms}\n"
                f"sentinel failover-timeout {SERVICE} {max(2 * down_after_ms, 3000)}\n"
            )

    def start(self, host: str) -> None:
        commands = [self._folder / host / "server.conf"], [self._folder / host / "sentinel.conf", "--sentinel"]
        start = functools.partial(subprocess.Popen, stdout=subprocess.DEVNULL, preexec_fn=die_with_parent)
        self._running[host] = [start(["redis-server", *words]) for words in commands]

    def kill(self, host: str) -> None:
        for process in self._running.pop(host, ()):
            process.kill()
            process.wait()

    def strike(self, fault: str, host: str) -> Mend:
        if fault == "kill":
            self.kill(host)
            return functools.partial(self.start, host)
        if fault == "pause":
            processes = [psutil.Process(process.pid) for process in self._running[host]]
            signal_all(processes, signal.SIGSTOP)
            return functools.partial(signal_all, processes, signal.SIGCONT)
        self._cuts.cut(pair for other in self.hosts if other != host for pair in ((host, other), (other, host)))
        return self._cuts.heal

    def is_whole(self) -> bool:
        """A Sentinel that was paused takes no part in a failover for 30 s (TILT), so that is waited for too."""
        masters = set(map(master_at, self.hosts))
        for host in self.hosts:
            seen = fields(ask_sentinel(host, "SENTINEL", "MASTER", SERVICE))  # type: ignore[arg-type]
            if (seen["flags"], seen["num-slaves"], seen["num-other-sentinels"]) != ("master", "2", "2"):
                return False
            if "sentinel_tilt:1" in str(ask_sentinel(host, "INFO")):
                return False
        with Resp(str(min(masters, key=str)), CLIENT_PORT) as master:
            return len(masters) == 1 and master.call("INFO", "replication").count(b"state=online") == 2


@contextlib.contextmanager
def redis_with_sentinels(down_after_ms: int) -> Iterator[RedisWithSentinels]:
    with AddressBlock.acquire() as block, tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        cuts = Cuts()
        stack.callback(cuts.remove)
        servers = RedisWithSentinels([block.take() for _ in range(3)], Path(folder), cuts, down_after_ms)
        for host in servers.hosts:
            stack.callback(servers.kill, host)
            servers.start(host)
        wait_for(servers.is_whole, 120, "the Sentinels to know all servers", poll_s=0.3)
        yield servers
