"""A machine is lost for good during a change of the topology, in a cluster that has no majority without it."""

import contextlib
import itertools
import json
import shutil
import signal
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from tests.kit.faults import signal_all
from tests.kit.nodes import Node, Nodes, wait_for
from tests.kit.scenarios import moves

SHAPES: dict[str, tuple[dict[str, dict[str, int]], str]] = {
    "racks": ({"dc1": {"r1": 1, "r2": 1}}, "DC_QUORUM"),
    "datacenters": ({"dc1": {"r1": 1}, "dc2": {"r1": 1}}, "DC_EACH_SAFE_QUORUM"),
}
"""With the level whose writes outlive one machine."""
VICTIMS = ("old-owner", "other-replica", "new-owner")
STATES = ("copying", "switching", "switched", "deleting")
RATE = 60_000  # the copy and the deletion can be seen


def recover(node: Node, *words: str) -> str:
    done = node.command("recover", "--conf", str(node.conf_path), *words, timeout_s=90)
    assert done.returncode == 0, done.stderr
    return done.stdout


def replace_machine(node: Node) -> None:
    """Starts a crashed node with its old file and an empty disk."""
    shutil.rmtree(node.conf["data_dir"])
    node.start(timeout_s=60)


def wait_healthy(node: Node) -> None:
    done = node.command("health", "--conf", str(node.conf_path), "--wait", "60", timeout_s=90)
    assert done.returncode == 0, done.stdout + done.stderr


@contextlib.contextmanager
def writing(node: Node, level: str, acknowledged: dict[bytes, bytes]) -> Iterator[None]:
    stop = threading.Event()

    def run() -> None:
        with node.connect(60) as client:
            assert client.call("dyno_config:conn_consistency", level) == b"OK"
            for number in itertools.takewhile(lambda _: not stop.wait(0.02), itertools.count()):
                if client.call("set", b"written:%d" % number, number) == b"OK":
                    acknowledged[b"written:%d" % number] = b"%d" % number

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


class LostMachine:
    """The first rack gains a node."""

    def __init__(self, nodes: Nodes, shape: str, victim: str) -> None:
        layout, self._level = SHAPES[shape]
        conf = moves.QUICK | {"timeout": 3000, "datastore_persistence": "aof_everysec"}
        conf["datastore_sync_ms"] = 4000  # a new owner waits twice as long before the switch, which a test must see
        first, second = moves.started(nodes, layout, **conf)
        self.values = moves.fill(first, 1200)
        moves.wait_equal_racks([first, second])
        (self._new,) = moves.start_waiting(nodes, first, [("dc1", "r1")])
        self._nodes = [first, second, self._new]
        self.victim = self._nodes[VICTIMS.index(victim)]
        self._loses_only_source = self.victim is first and len(layout) > 1
        self.survivor = second if self.victim is first else first

    def lose(self, state: str) -> None:
        with writing(self.survivor, self._level, self.values):
            moves.begin(self.survivor, add=[self._new], rate=RATE)
            getattr(self, f"_until_{state}")()
            moves.crash(self.victim)

    def _wait_row(self, condition: Callable[[dict[str, Any]], object]) -> None:
        wait_for(lambda: any(map(condition, moves.order(self.survivor)["nodes"])), 60)

    def _until_copying(self) -> None:
        self._wait_row(lambda row: row["copied_keys"])

    def _until_switching(self) -> None:
        """The new node cannot prepare while its datastore is stopped, so each pause lasts until it is given up."""

        def is_paused(node: Node) -> bool:
            return bool(moves.order(node)["state"] == "switching")

        def is_stopped_in_pause() -> bool:
            if not (is_paused(self.victim) and is_paused(self.survivor)):
                return False
            signal_all(processes, signal.SIGSTOP)
            if not (has_stayed := is_paused(self.survivor)):
                signal_all([one for one in processes if one not in store], signal.SIGCONT)
            return has_stayed

        processes, store_pid = self.victim.processes(), self._new.pid_of("datastore")
        store = [one for one in self._new.processes() if one.pid == store_pid]
        self._wait_row(lambda row: "writing the keys to disk" in row["waits_for"])
        signal_all(store, signal.SIGSTOP)
        try:
            wait_for(is_stopped_in_pause, 60)
        finally:
            signal_all(store, signal.SIGCONT)

    def _until_switched(self) -> None:
        processes, switched = self.victim.processes(), "3 nodes, no change is under way"
        wait_for(lambda: switched in self.victim.log(), 60, poll_s=0.001)
        signal_all(processes, signal.SIGSTOP)

    def _until_deleting(self) -> None:
        self._wait_row(lambda row: row["waits_for"] == "it is deleting keys")

    def wait_shown(self) -> str:
        """Returns the text of `recover` once it names the victim, or once the change has ended without it."""

        def is_shown() -> bool:
            change = json.loads(recover(self.survivor, "--json"))["change"]
            if change is None:
                return bool(moves.order(self.survivor)["state"] == "stable")
            return bool(change["waits_for"] == [moves.address(self.victim)])

        wait_for(is_shown, 60, poll_s=0.5)
        return recover(self.survivor)

    def declare_lost(self) -> None:
        """The survivor must then serve every acknowledged write."""
        if moves.address(self.victim) in {row["address"] for row in moves.order(self.survivor)["nodes"]}:
            recover(self.survivor, "--lost", self.victim.host, "--yes")
        moves.wait_stable(self.survivor, 60)
        wait_for(lambda: self._reads_all(self.survivor), 60)
        wait_for(lambda: self.survivor.call("set", "after", 1) == b"OK", 60)

    def replace(self) -> None:
        """The cluster must then be healthy, and each rack must have every acknowledged write."""
        replace_machine(self.victim)
        addresses = {row["address"] for row in moves.wait_stable(self.survivor, 60)["nodes"]}
        members = [node for node in self._nodes if moves.address(node) in addresses]
        if self._new not in members and self._loses_only_source:
            self._discard_saved_copy()
        wait_healthy(self.survivor)
        moves.wait_equal_racks(members)
        assert all(map(self._reads_all, members))

    def _discard_saved_copy(self) -> None:
        """The copy may have writes that no other datacenter has, so `health` must name it until it is deleted."""
        conf, warning = str(self.survivor.conf_path), f"at {moves.address(self._new)}"
        wait_for(lambda: warning in self.survivor.command("health", "--conf", conf).stdout, 60)
        (Path(self._new.conf["data_dir"]) / "set-aside-conflicts").unlink()

    def _reads_all(self, node: Node) -> bool:
        with node.connect(30) as client:
            for key in self.values:
                client.send("get", key)
            return [client.reply() for _ in self.values] == list(self.values.values())
