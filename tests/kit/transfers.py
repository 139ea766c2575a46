"""Runs `backup`, `restore`, `import` and `export` for tests, and the servers and writers that they need."""

import contextlib
import json
import os
import random
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

from click.testing import CliRunner

from dynomite_mp.backup.connection import Unavailable, open_socket
from dynomite_mp.backup.currency import doubt_in
from dynomite_mp.cli import commands
from tests.kit import rdb_values
from tests.kit.admin_port import get
from tests.kit.load.bare_store import die_with_parent
from tests.kit.nodes import PRODUCT, REPO, STATS_PORT, Resp, wait_for


def at(node):
    return "--node", f"{node.host}:{STATS_PORT}"


def url_of(store):
    return f"redis://{store.host}:{store.port}"


def wait_sources(nodes):
    """Wait until a backup may read any of the nodes. Just after a start, it takes the first rack that is ready."""

    def doubts():
        return [doubt_in(json.loads(get(node, "/health/cluster")[1])) for node in nodes]

    wait_for(lambda: not any(doubts()), 60, "all nodes to be current")


def hide_admin_port(monkeypatch, hidden, contact):
    """Keep the commands of this process from a node's admin port, as if it were on another machine's loopback."""

    def open_other(name, destination):
        if destination.address.host == hidden.host:
            raise Unavailable(f"{name} refuses the connection")
        return open_socket(name, destination)

    def has_all_reports():
        return all(row["report"] for row in json.loads(get(contact, "/health/cluster")[1])["nodes"])

    wait_for(has_all_reports, 30, "the reports of all nodes")
    monkeypatch.setattr("dynomite_mp.backup.cluster.open_socket", open_other)


def use_server(binary, nodes):
    """Make nodes that have not started yet run this server as their datastore."""
    for node in nodes:
        (node.directory / "bin").mkdir()
        (node.directory / "bin" / Path(binary).name).symlink_to(binary)
        node.environ["PATH"] = str(node.directory / "bin")


def s3_variables(endpoint):
    """Return an environment in which the S3 library contacts nothing but this endpoint."""
    return {
        "AWS_ENDPOINT_URL": endpoint, "AWS_REGION": "us-east-1", "AWS_ACCESS_KEY_ID": "backup",
        "AWS_SECRET_ACCESS_KEY": "not-a-secret", "AWS_EC2_METADATA_DISABLED": "true", "AWS_METADATA_ENDPOINT": endpoint,
        "NO_PROXY": "*",
    }  # fmt: skip


def tool(*arguments):
    """Run a command in this process. Return its JSON result."""
    result = CliRunner().invoke(commands, [*map(str, arguments), "--json"], catch_exceptions=False)
    assert result.stdout, result.stderr
    answer = json.loads(result.stdout)
    assert result.exit_code == (0 if answer["ok"] else 1)
    return answer


def succeeds(*arguments):
    answer = tool(*arguments)
    assert answer["ok"], answer
    return answer


def fails(*arguments):
    """Return the error message."""
    answer = tool(*arguments)
    assert not answer["ok"], answer
    return answer["error"]


class Command:
    """A command in a process of its own. `statuses` gets its progress, and `peak_bytes` its highest memory use."""

    def __init__(self, *arguments, environ=None):
        self.process = subprocess.Popen(
            [sys.executable, *PRODUCT, *map(str, arguments), "--json"], cwd=REPO, env={**os.environ, **(environ or {})},
            stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, preexec_fn=die_with_parent,
        )  # fmt: skip
        self.statuses, self.said, self.peak_bytes = [], [], 0
        self._reader = threading.Thread(target=self._read)
        self._reader.start()
        threading.Thread(target=self._measure).start()

    def _read(self):
        for line in self.process.stderr:
            if line.startswith('{"phase"'):
                self.statuses.append(json.loads(line))
            else:
                self.said.append(line)

    def _measure(self):
        """A short command may end before it prints any progress."""
        while self._reader.is_alive():
            with contextlib.suppress(OSError, IndexError), open(f"/proc/{self.process.pid}/status") as status:
                self.peak_bytes = int(status.read().partition("VmHWM:")[2].split()[0]) * 1024
            self._reader.join(0.02)

    def wait_for(self, phase, condition=lambda status: True, timeout_s=60):
        """Wait for a new progress report of this phase."""
        seen = len(self.statuses)

        def is_reached():
            assert self.process.poll() is None, (self.process.stdout.read(), self.said)
            return any(status["phase"] == phase and condition(status) for status in self.statuses[seen:])

        wait_for(is_reached, timeout_s, phase)

    def result(self, timeout_s=300):
        self.process.wait(timeout_s)
        self._reader.join()
        printed = self.process.stdout.read()
        assert printed, self.said
        return json.loads(printed)

    def stop(self):
        """Press Ctrl-C once."""
        self.process.send_signal(signal.SIGINT)
        return self.result()

    def __enter__(self):
        return self

    def __exit__(self, *_error):
        self.process.kill()
        self.process.wait()
        self._reader.join()
        self.process.stdout.close()
        self.process.stderr.close()


@contextlib.contextmanager
def redis_cluster(primaries=3, *options):
    with contextlib.ExitStack() as stack:
        stores = [
            stack.enter_context(rdb_values.server(None, "--cluster-enabled", "yes", *options)) for _ in range(primaries)
        ]
        links = [stack.enter_context(rdb_values.connect(store)) for store in stores]
        for number, (store, link) in enumerate(zip(stores, links, strict=True)):
            slots = range(16384 * number // primaries, 16384 * (number + 1) // primaries)
            rdb_values.run(
                link, [("CONFIG", "SET", "cluster-announce-ip", store.host), ("CLUSTER", "ADDSLOTS", *slots)]
            )
            rdb_values.run(link, [("CLUSTER", "SET-CONFIG-EPOCH", number + 1)])
        for link in links:
            rdb_values.run(link, [("CLUSTER", "MEET", store.host, store.port) for store in stores])
        wait_for(
            lambda: all(b"cluster_state:ok" in link.call("CLUSTER", "INFO") for link in links), 30, "Redis Cluster"
        )
        yield stores


def mixed_writes(rng, keys):
    """Return writes whose repetition or loss shows. Keys with the same tag have different owners in a cluster."""
    tag = f"{{{rng.randrange(keys)}}}"
    counter, queue, other = f"{tag}counter", f"{tag}queue", f"{tag}taken"
    return rng.choice(
        [
            [("INCR", counter)],
            [("INCR", counter), ("LPUSH", queue, rng.randrange(10**9))],
            [("LPUSH", queue, rng.randrange(10**9)), ("LTRIM", queue, 0, 99)],
            [("RPOPLPUSH", queue, other), ("LTRIM", other, 0, 9)],
            [("HINCRBY", f"{tag}hash", rng.randrange(9), 3), ("EXPIRE", f"{tag}hash", 9000)],
            [("SADD", f"{tag}set", rng.randrange(50), rng.randrange(50)), ("SPOP", f"{tag}set")],
            [("ZINCRBY", f"{tag}zset", 0.5, rng.randrange(9)), ("ZUNIONSTORE", f"{tag}union", 1, f"{tag}zset")],
            [("XADD", f"{tag}stream", "MAXLEN", 20, "*", "a", 1)],
            [("MSET", f"{tag}a", rng.random(), f"{tag}b", 1), ("RENAME", f"{tag}a", f"{tag}c"), ("DEL", f"{tag}b")],
            [
                (
                    "EVAL",
                    "redis.call('INCR', KEYS[1]) return redis.call('APPEND', KEYS[2], '.')",
                    2,
                    counter,
                    f"{tag}text",
                )
            ],
        ]
    )


class Writer(threading.Thread):
    """Sends `rate` writes a second. With several addresses each write goes to all: the others answer MOVED."""

    def __init__(self, addresses, rate, keys=20, make=mixed_writes):
        super().__init__()
        self.count = self.errors = 0
        self._addresses, self._rate, self._keys, self._make = addresses, rate, keys, make
        self._over = threading.Event()

    def run(self):
        rng, began_s = random.Random(5), time.monotonic()
        with contextlib.ExitStack() as stack:
            links = [stack.enter_context(Resp(*address, timeout_s=60)) for address in self._addresses]
            while not self._over.wait(0.01):
                batch = []
                while self.count + len(batch) < (time.monotonic() - began_s) * self._rate and len(batch) < 1000:
                    batch += self._make(rng, self._keys)
                replies = zip(*(rdb_values.many(link, batch) for link in links), strict=True)
                self.errors += sum(all(isinstance(one, Exception) for one in row) for row in replies)
                self.count += len(batch)
        self.per_second = self.count / (time.monotonic() - began_s)

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_error):
        self._over.set()
        self.join()
