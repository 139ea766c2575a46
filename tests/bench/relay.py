"""The baseline for writes: the steady state of the replication log in plain C, in front of the same datastores.

The program is no part of this repository. DYNOMITE_MP_RELAY names its source file, and the default is RELAY_SOURCE.
It takes the arguments IP PORT DATASTORE_PORT LOG_FILE, and a leader also takes the addresses of its followers.
"""

import contextlib
import os
import shutil
import subprocess
from pathlib import Path

import psutil

from tests.bench.peers import PeerMissingError
from tests.kit.load.bare_store import BareStore, Child
from tests.kit.nodes import CLIENT_PORT, REPO, STORE_PORT, AddressBlock, wait_for

RELAY = "c-relay"
RELAY_SOURCE = REPO.parent / "shared" / "tools" / "relay.c"


class Relay:
    """One leader and its followers. All clients use the leader, because a follower serves none."""

    name = RELAY

    def __init__(self, directory: Path, racks: int) -> None:
        source, compiler = Path(os.environ.get("DYNOMITE_MP_RELAY", RELAY_SOURCE)), shutil.which("cc")
        if compiler is None or not source.is_file():
            raise PeerMissingError(f"it needs a C compiler and {source}; DYNOMITE_MP_RELAY names another file")
        program = directory / "relay"
        subprocess.run([compiler, "-O2", "-w", "-o", program, source], check=True)
        self._stores: list[BareStore] = []
        self._relays: list[Child] = []
        with contextlib.ExitStack() as stack:
            block = stack.enter_context(AddressBlock.acquire())
            leader, *followers = (block.take() for _ in range(racks))
            for host in (*followers, leader):
                self._stores.append(stack.enter_context(BareStore(host, STORE_PORT)))
                command = list(map(str, (program, host, CLIENT_PORT, STORE_PORT, directory / host)))
                relay = Child([*command, *(followers if host == leader else ())], directory / f"{host}.log")
                stack.callback(relay.stop)
                self._relays.append(relay)
                wait_for(lambda pid=relay.pid: _listens(pid), 10, "the relay to listen")
            self._open = stack.pop_all()
        self.host, self.port, self.version = leader, CLIENT_PORT, source.name

    def addresses(self) -> list[tuple[str, int]]:
        return [(self.host, self.port)]

    def pids(self) -> list[int]:
        return [child.pid for child in (*self._relays, *self._stores)]

    def coordinator_pids(self) -> list[int]:
        return [self._relays[-1].pid]

    def store_pids(self) -> list[int]:
        return [store.pid for store in self._stores]

    def settle(self) -> None:
        """Nothing is in flight after the last reply, which waits for all followers."""

    def stop(self) -> None:
        self._open.close()


def _listens(pid: int) -> bool:
    return any(one.status == psutil.CONN_LISTEN for one in psutil.Process(pid).net_connections())
