"""A memcached host that closes the connection instead of answering."""

import socketserver
import threading

import pytest

from dynomite_mp.client import UnknownOutcomeError
from tests.kit.load.either_client import KINDS, opened


class ClosesOnWrites(socketserver.StreamRequestHandler):
    def handle(self):
        while self.rfile.readline() == b"version\r\n":
            self.wfile.write(b"VERSION 1.6.0\r\n")


@pytest.mark.parametrize("kind", KINDS)
def test_a_lost_write_has_an_unknown_outcome(kind):
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), ClosesOnWrites) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        url = f"dyno://127.0.0.1:{server.server_address[1]}"
        try:
            with (
                opened(kind, url, "DynoMemcache", admin_port=0, manager_port=0) as client,
                pytest.raises(UnknownOutcomeError),
            ):
                client.incr(b"k", 1)
        finally:
            server.shutdown()
