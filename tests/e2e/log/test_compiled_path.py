"""In the steady state, a write runs no interpreted function at any node."""

import mmap
import re
from collections import Counter

import pytest

from tests.kit.cluster import LAYOUTS, running_cluster
from tests.kit.load.memcache_client import Text
from tests.kit.nodes import REPO, Resp

WRITES = 100
SCRIPT = "redis.call('SET', KEYS[1], ARGV[1]) return redis.call('INCR', KEYS[1])"
# Every process of a node lists each interpreted function once for each value of the shared file `write`.
HOOK = """
import mmap, os, sys

folder, seen = os.path.dirname(__file__), {}
write = mmap.mmap(os.open(folder + "/write", os.O_RDWR), 4)

def note(frame, event, _argument):
    if event == "call" and any(now := write[:]) and seen.get(code := frame.f_code) != now:
        module = frame.f_globals.get("__name__")  # it tells the constructors of named tuples apart
        while frame is not None and not frame.f_code.co_filename.endswith("timer.py"):
            frame = frame.f_back
        if frame is not None:  # on a busy machine, a timer expires during every write
            return
        seen[code] = now
        with open(folder + "/calls", "ab", 0) as calls:
            calls.write(f"{os.getpid()} {code.co_filename} {module} {code.co_qualname}\\n".encode())

os.register_at_fork(after_in_child=lambda: sys.setprofile(note))
"""


@pytest.fixture
def interpreted(tmp_path):
    """Return a function that repeats a request, and names the functions that a process runs for nearly each one."""
    (tmp_path / "sitecustomize.py").write_text(HOOK)
    (tmp_path / "write").write_bytes(bytes(4))
    (tmp_path / "calls").touch()

    def once(client, requests):
        (tmp_path / "calls").write_text("")
        for number in range(1, WRITES + 1):
            write[:] = number.to_bytes(4)
            for request in requests:
                client.call(*request)
        write[:] = bytes(4)
        counts = Counter((tmp_path / "calls").read_text().splitlines())
        return {line.rpartition("dynomite_mp/")[2] for line, count in counts.items() if count > 0.9 * WRITES}

    def during(client, *requests):
        """On a busy machine, periodic work can accompany every write of a round."""
        found = once(client, requests)
        for _ in range(2):
            found = found and found & once(client, requests)
        return sorted(found)

    with (tmp_path / "write").open("r+b") as file, mmap.mmap(file.fileno(), 4) as write:
        yield during


def cluster_with_hook(folder, **conf):
    def prepare(nodes):
        for node in nodes:
            node.environ["PYTHONPATH"] = f"{folder}:{REPO}"

    return running_cluster(LAYOUTS["1x3"], prepare=prepare, peer_silence_ms=5000, **conf)


def test_redis(interpreted, tmp_path):
    requests = [
        ("INCR", "count"), ("SET", "key", "value"), ("SET", "lock", "me", "PX", 9000), ("HINCRBY", "hash", "field", 1),
        ("LPUSH", "jobs", "job"), ("RPOP", "jobs"), ("EXPIRE", "count", 100), ("DEL", "key"),
        ("EVAL", SCRIPT, 1, "key", 1), ("XADD", "stream", "*", "a", 1), ("HSETNX", "hash", "field", 1),
    ]  # fmt: skip
    with cluster_with_hook(tmp_path) as cluster:
        leader = cluster.leader_of(b"key")
        for node in leader, next(one for one in cluster.nodes if one is not leader):
            with Resp(node.host) as client:
                assert interpreted(client, ("ROLE",)), "the hook sees no call"
                assert not {request: found for request in requests if (found := interpreted(client, request))}


def test_transactions_and_blocking_pops(interpreted, tmp_path):
    """They use objects of the client's session, and so a few interpreted constructors and accessors."""
    with cluster_with_hook(tmp_path) as cluster, Resp(cluster.leader_of(b"key").host) as client:
        found = interpreted(client, ["MULTI"], ["LPUSH", "jobs", "job"], ["EXEC"], ["BLPOP", "jobs", 1])
        assert not [one for one in found if re.search(r"/(dispatcher|context|transactions|blocking)\.py", one)]


def test_memcached(interpreted, tmp_path):
    requests = [b"set key 0 600 1\r\n1", b"incr key 1", b"add key 0 600 1\r\n1", b"delete key", b"ma count N0"]
    with cluster_with_hook(tmp_path, data_store="memcache") as cluster:
        cluster.wait_leading()
        with Text(cluster.nodes[1].host) as client:
            assert not {request: found for request in requests if (found := interpreted(client, [request]))}
