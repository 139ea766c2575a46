"""Checks three racks over each kind of datastore server. docs/datastores.md lists the results.

    make accept TOPIC=servers ARGS="/path/to/redis-server /path/to/kvrocks"

Without arguments it checks the server on PATH and the bundled Valkey.
"""

import contextlib
import re
import tempfile
from pathlib import Path

from dynomite_mp.datastore import managed
from tests.kit.cluster import is_user_key, many, running_cluster
from tests.kit.load.bare_store import BareStore, Child, find_store_binary, free_port, own_address, wait_for_ping
from tests.kit.nodes import Resp, wait_for
from tests.kit.one_node import Findings
from tests.kit.replica_values import whole
from tests.kit.scenarios import datastore_abilities, element_scans, newer_options

TOPIC = "servers"
TITLE = "each datastore server works as three racks, and a node refuses what its server cannot do"
SHORT = ""
WRITES = """
SET a v EX 1000 ; INCR n ; RENAME a b ; RPUSH l 3 1 2 ; LPOP l ; SADD s 1 2 x ; SPOP s ; SUNIONSTORE u s ; HSET h a 1
ZADD z 1 a 2 b ; ZPOPMIN z ; MULTI ; INCR n ; SET m 1 ; EXEC ; EVAL return(redis.call('SPOP',KEYS[1])) 1 s
WATCH n ; MULTI ; INCR n ; EXEC ; BLPOP l 1
"""
VERSION = re.compile(rb"(redis|valkey|kvrocks)_version:")
WRITTEN = ("a", "b", "n", "l", "s", "u", "h", "z", "m")


class Kvrocks(Child):
    def __init__(self, binary, directory):
        self.host = own_address()
        self.port = free_port(self.host, 22122)
        options = ["--bind", self.host, "--port", str(self.port), "--dir", directory, "--workers", "1"]
        super().__init__([binary, *options], Path(directory) / "store.log")
        wait_for_ping(self.host, self.port, child=self.process)


def started(binary, stack):
    if Path(binary).name != "kvrocks":
        return stack.enter_context(BareStore(binary=binary))
    server = Kvrocks(binary, stack.enter_context(tempfile.TemporaryDirectory(prefix="dmp-store-")))
    stack.callback(server.stop)
    return server


def unequal(stores):
    return [key for key in WRITTEN if len({repr(whole(store, key) | {"expiry": 0}) for store in stores}) > 1]


def user_keys(stores):
    """Return all keys but those with the log's position, which a replica writes again after a flush."""
    return [key for store in stores for key in store.call("KEYS", "*") if is_user_key(key)]


def holds(condition):
    with contextlib.suppress(AssertionError):  # the caller reports it
        wait_for(condition, 30, poll_s=0.1)
    return condition()


def check(binary, findings):
    with contextlib.ExitStack() as stack:
        bare, *servers = (started(binary, stack) for _ in range(4))

        def prepare(nodes):
            for node, server in zip(nodes, servers, strict=True):
                node.conf["servers"] = [f"{server.host}:{server.port}:1"]

        layout = {"dc1": {"r1": "o", "r2": "o", "r3": "o"}}
        cluster = stack.enter_context(running_cluster(layout, prepare=prepare, peer_silence_ms=4000))
        stores = [stack.enter_context(Resp(server.host, server.port)) for server in servers]
        clients = [stack.enter_context(node.connect(30)) for node in cluster.nodes]
        version = b" ".join(line for line in stores[0].call("INFO", "server").split() if VERSION.match(line))
        print(f"{binary}: {version.decode()}")

        databases = datastore_abilities.databases_of(cluster.nodes[0])
        print(f"     databases from 1 up are {databases}")
        lines = [tuple(line.split()) for line in WRITES.replace("\n", " ; ").split(" ; ") if line.strip()]
        errors = [reply for reply in many(clients[1], lines) if isinstance(reply, Exception)]
        findings.check(not errors, f"writes, transactions, scripts and blocking commands: {errors or 'no errors'}")
        findings.check(holds(lambda: not unequal(stores)), f"replicas that differ: {unequal(stores)}")

        stores[2].call("DEL", "h", "z")
        node = cluster.nodes[2]
        node.command("repair", "--conf", str(node.conf_path), timeout_s=120)
        findings.check(holds(lambda: stores[2].call("EXISTS", "h", "z") == 2), "a repair restores two lost keys")

        many(clients[0], [("SET", f"page{number}", 1) for number in range(200)])
        node.stop()
        stores[2].call("FLUSHALL")
        node.start()
        findings.check(holds(lambda: not unequal(stores)), "an emptied datastore gets a full sync")
        findings.check(holds(lambda: len(stores[2].call("KEYS", "page*")) == 200), "the sync copies all pages")
        findings.check(stores[2].call("TTL", "b") > 0, "the sync copies a string's deadline")
        clients[2] = stack.enter_context(node.connect(30))

        for command in element_scans.SCANS:
            element_scans.fill(clients[0], command)
            wait_for(lambda command=command: all(store.call("EXISTS", command) for store in stores))
            found = set(element_scans.scanned([client.call for client in clients], command))
            findings.check(found == element_scans.ELEMENTS, f"{command} through all nodes finds {len(found)} elements")

        listed = set(clients[2].call("KEYS", "*"))
        scanned, cursor = set(), None
        while cursor != b"0":
            cursor, keys = clients[len(scanned) % 3].call("SCAN", cursor or 0, "COUNT", 5)
            scanned.update(keys)
        findings.check(listed == scanned and b"h" in listed, f"KEYS finds {len(listed)} keys, SCAN {len(scanned)}")
        is_flushed = clients[0].call("FLUSHALL") == b"OK"
        findings.check(is_flushed and holds(lambda: not user_keys(stores)), f"FLUSHALL leaves {user_keys(stores)}")

        if databases == "served":
            different = newer_options.differences(cluster.nodes[1], bare, stores, 7)
            findings.check(not different, "\n    ".join([f"newer options: {len(different)} differences", *different]))
            has_docs = not isinstance(stores[0].call("COMMAND", "DOCS", "GET"), Exception)
            if has_docs and managed.identify(find_store_binary()).version[:2] == (7, 0):
                redis_7 = stack.enter_context(BareStore())
                untried = newer_options.untried(stores[0], stack.enter_context(Resp(redis_7.host, redis_7.port)))
                findings.check(not untried, f"options in COMMAND DOCS without an example: {untried}")
        findings.check(not any("Traceback" in node.log() for node in cluster.nodes), "no node logs a traceback")


def main(argv):
    findings = Findings()
    for binary in argv or filter(None, (find_store_binary(), managed.bundled_binary())):
        check(binary, findings)
    return findings.code
