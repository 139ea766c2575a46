"""No request that a page of another site causes in a real browser changes a node."""

import http.server
import threading

import pytest

from dynomite_mp.workers.admin.routes import ROUTES
from tests.kit.admin_port import get
from tests.kit.browser import CHROMIUM, browser_page
from tests.kit.nodes import CLIENT_PORT, STATS_PORT, wait_for

pytestmark = pytest.mark.skipif(CHROMIUM is None, reason="needs chromium")

POLL_S = 0.1  # each look makes the browser lay out the page
CHANGE = "/state/standby"
LOGIN = "default:password"
TRIES = """
const loaded = (tag, url) => new Promise(done => {
  const element = Object.assign(document.createElement(tag), { src: url, onload: done, onerror: done });
  document.body.append(element);
});
const sent = (url, method, body) =>
  fetch(url, { method, body, mode: "no-cors", credentials: "include" }).catch(() => 0);
for (const url of %r)
  await Promise.all([loaded("img", url), loaded("iframe", url), sent(url, "GET"), sent(url, "POST")]);
await sent(%r, "POST", "\\r\\nAUTH password\\r\\nFLUSHALL\\r\\n");
"""


class Site(http.server.BaseHTTPRequestHandler):
    """Serves an empty page that sends no Referer. /to/URL redirects."""

    def do_GET(self):
        self.send_response(302 if self.path.startswith("/to/") else 200)
        self.send_header("Location", self.path.removeprefix("/to/"))
        self.send_header("Referrer-Policy", "no-referrer")
        self.send_header("Content-Type", "text/html")
        self.end_headers()
        self.wfile.write(b"<body>shop</body>")

    def log_message(self, *_arguments):
        pass


@pytest.fixture
def site(nodes):
    with http.server.ThreadingHTTPServer((nodes.make().host, 0), Site) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield "http://{}:{}".format(*server.server_address)
        server.shutdown()


def visit(page, url, text):
    page.call("Page.navigate", url=url)
    wait_for(lambda: text in page.text("body"), 60, f"{text!r} at {url}", POLL_S)


@pytest.mark.timeout(600)  # Chromium needs minutes on a busy machine, and the limit includes the teardown
def test_images_frames_scripts_links_and_redirects_change_nothing(nodes, site):
    local = nodes.start()
    guarded = nodes.start(requirepass="password", admin_token="token", admin_trusts_loopback=False)
    assert local.call("SET", "kept", 1) == b"OK"
    # A browser sends no Sec-Fetch-Site to the second spelling, as to any address of a network without TLS.
    origins = [f"{host}:{STATS_PORT}" for node in (local, guarded) for host in (node.host, f"[::ffff:{node.host}]")]
    paths = [CHANGE, *(route.path.replace("{", "").replace("}", "") for route in ROUTES if route.mutating)]
    with browser_page() as page:
        for origin in origins[2:]:
            visit(page, f"http://{LOGIN}@{origin}/state/get_state", "NORMAL")
        visit(page, site, "shop")
        urls = [
            f"http://{origin}{path}" for origin in origins for path in (paths if origin == origins[1] else [CHANGE])
        ]
        script = f"(async () => {{{TRIES % (urls, f'http://{local.host}:{CLIENT_PORT}/')}}})()"
        assert "exceptionDetails" not in page.call("Runtime.evaluate", expression=script, awaitPromise=True)
        for origin in origins:
            visit(page, f"{site}/to/http://{origin}{CHANGE}", "a web browser cannot change this node")
            visit(page, site, "shop")
            page.value(f"location = 'http://{origin}{CHANGE}'")
            wait_for(lambda: "a web browser cannot change this node" in page.text("body"), 60, "the refusal", POLL_S)
            visit(page, f"http://{origin}/state/get_state", "NORMAL")  # the login is still saved
    assert local.call("GET", "kept") == b"1"
    assert "audit:" not in local.log() + guarded.log()
    assert get(local, CHANGE)[0] == get(guarded, CHANGE, Authorization="Bearer token")[0] == 200
    local.logged("audit:")
