"""Nodes, datastores and clients with TLS.

    ca = Authority(folder)
    secure(node, ca)                 before it starts: a TLS client port, and certificates for links between nodes
    with TlsStore(node, ca): ...     a redis-server that takes only TLS, as the node's datastore
    client_of(node, ca).call("PING")
"""

import contextlib
import signal
import socket
import threading
from pathlib import Path

from tests.kit.certificates import PEER_NAME
from tests.kit.load.bare_store import Child, find_store_binary
from tests.kit.load.steady import SteadyLoad, SteadyPlan
from tests.kit.nodes import Resp, wait_for

TLS_PORT, STORE_PORT = 8103, 22123
MODES = ("off", "accept", "prefer", "require")


def issue(node, ca, **options):
    """Write a new certificate for the node, over its old one. Return its settings."""
    return ca.settings(node.host, node.host, PEER_NAME, **options)


def secure(node, ca):
    peers = {"peer_tls": "require", "peer_tls_name": PEER_NAME, "cluster_key": "for gossip"}
    node.conf |= issue(node, ca) | peers | {"tls_listen": f"{node.host}:{TLS_PORT}"}


def client_of(node, ca, pair=None, port=TLS_PORT, timeout_s=30.0):
    client = Resp(node.host, port, timeout_s)
    client.sock = ca.client_context(pair).wrap_socket(client.sock, server_hostname=node.host)
    return client


def reload(node, **conf):
    """Change settings, and wait until the supervisor has read them."""
    count = node.log().count('msg="reload: ')
    node.conf |= conf
    node.write_conf()
    node.signal(signal.SIGHUP)
    wait_for(lambda: node.log().count('msg="reload: ') > count, 20, f"the reload of {node}")


def switch_over(nodes, old_key, new_key, *, pause=lambda: None, and_back=False):
    """Take a cluster without a name or key from plain text to `require`, then rotate its key, as docs/security.md says.

    Yield a name for each step, once every link has been replaced.
    """
    steps = {
        "accept": ("accept", ["none", old_key], ["none", "main"]),
        "prefer": ("prefer", [old_key, "none"], ["main", "none"]),
        "require": ("require", old_key, "main"),
        "old and new key": ("require", [old_key, new_key], "main"),
        "new and old key": ("require", [new_key, old_key], "main"),
        "new key": ("require", new_key, "main"),
    }
    if and_back:
        steps["back to prefer"] = "prefer", [new_key, "none"], ["main", "none"]
        steps["back to accept"] = "accept", ["none", new_key], ["none", "main"]
        steps["back to off"] = "off", None, None
    for name, (mode, keys, names) in steps.items():
        for node in nodes:
            reload(node, peer_tls=mode, cluster_key=keys, cluster_name=names)
            pause()
        for node in nodes:
            wait_for(lambda node=node, mode=mode: is_settled(node, mode), 60, f"{name} at {node}")
        yield name


def is_settled(node, mode):
    status = node.status()
    is_plain = status["plain_links"] and MODES.index(mode) >= MODES.index("prefer")
    return status["peer_tls"] == mode and not is_plain and not status["outdated_links"]


def load_on(nodes, **plan):
    return SteadyLoad(SteadyPlan(tuple((node.host, 8102) for node in nodes), **plan))


class TlsStore:
    """A redis-server that asks for a client certificate. It is started again when it is killed."""

    def __init__(self, node, ca, *options):
        cert_file, key_file = ca.issue(f"store-{node.host}", node.host)
        self.socket_path = f"{node.runtime_dir}.sock"
        self._log_path = node.directory / "store.log"
        self._command = [
            find_store_binary(), "--port", "0", "--bind", node.host, "--tls-port", str(STORE_PORT),
            "--tls-cert-file", str(cert_file), "--tls-key-file", str(key_file), "--tls-ca-cert-file", str(ca.file),
            "--unixsocket", self.socket_path, "--dir", str(node.directory), "--save", "", "--protected-mode", "no",
            *options,
        ]  # fmt: skip
        self._ends = threading.Event()
        self._keeper = threading.Thread(target=self._keep, daemon=True)
        self._child = None
        self._address = node.host, STORE_PORT
        node.conf |= {"servers": [f"{node.host}:{STORE_PORT}:1"], "datastore_tls": True}
        node.outside_store = self

    @property
    def pid(self):
        return self._child.pid

    def _keep(self):
        """Children die with the thread that has started them, so this thread also stops the last one."""
        while not self._ends.is_set():
            if self._child is None or not self._child.alive():
                self._child = Child(self._command, self._log_path)
            self._ends.wait(0.2)
        self._child.stop()

    def __enter__(self):
        self._keeper.start()
        with contextlib.ExitStack() as stack:
            stack.push(self)
            wait_for(lambda: socket.create_connection(self._address), 20, "redis-server with TLS").close()
            stack.pop_all()
        return self

    def __exit__(self, *_error):
        self._ends.set()
        self._keeper.join()
        Path(self.socket_path).unlink(missing_ok=True)
