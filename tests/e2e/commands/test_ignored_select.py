"""A datastore that answers OK to every SELECT and stays in database 0, as Kvrocks does."""

import contextlib
import socket
import socketserver
import threading

import hiredis

from tests.kit.load.bare_store import BareStore
from tests.kit.scenarios import datastore_abilities


@contextlib.contextmanager
def ignoring_select(bare):
    """Yield the address of a relay to the server that turns every SELECT into SELECT 0."""

    def pass_replies(store, client):
        with contextlib.suppress(OSError):  # either side may close
            while data := store.recv(65536):
                client.sendall(data)

    class Relay(socketserver.BaseRequestHandler):
        def handle(self):
            requests = hiredis.Reader()
            with socket.create_connection((bare.host, bare.port)) as store, contextlib.suppress(OSError):
                threading.Thread(target=pass_replies, args=(store, self.request), daemon=True).start()
                while data := self.request.recv(65536):
                    requests.feed(data)
                    while words := requests.gets():
                        store.sendall(hiredis.pack_command(("SELECT", 0) if words[0] == b"SELECT" else tuple(words)))

    with socketserver.ThreadingTCPServer((bare.host, 0), Relay) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield server.server_address
        finally:
            server.shutdown()


def test_other_databases_are_refused_and_database_0_is_untouched(nodes):
    with BareStore() as bare, ignoring_select(bare) as (host, port):
        node = nodes.start(servers=[f"{host}:{port}:1"])
        assert datastore_abilities.databases_of(node) == "refused"
        node.logged("ignores SELECT")
