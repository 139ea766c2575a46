"""Eureka and Consul, imitated on loopback with the demands that the real servers make."""

import base64
import contextlib
import gzip
import http.server
import json
import threading

import pytest

from dynomite_mp.client import DynoRedis, Host, NoAvailableHostsError, suppliers
from dynomite_mp.client.suppliers import ConsulHosts, EurekaHosts

EUREKA = {"application": {"instance": [{"ipAddr": "e", "status": "UP"}]}}
CONSUL = [{"Node": {"Address": "n"}, "Service": {"Port": 7}, "Checks": []}]


@contextlib.contextmanager
def serving(answer):
    """Yield the address of a server. `answer(path, headers)` returns the status, the headers and the body."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            status, headers, body = answer(self.path, self.headers)
            self.send_response(status)
            for name, value in headers.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_):
            pass

    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield f"127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


def zipped(document):
    return 200, {"Content-Encoding": "gzip"}, gzip.compress(json.dumps(document).encode())


def eureka(login=None):
    def answer(path, headers):
        if "gzip" not in headers.get("Accept-Encoding", "gzip"):
            return 406, {}, b""
        if login and headers["Authorization"] != f"Basic {base64.b64encode(login.encode()).decode()}":
            return 401, {}, b""
        return zipped(EUREKA) if path == "/eureka/apps/DYNO" else (404, {}, b"")

    return serving(answer)


def consul(path_wanted="/v1/health/service/dyno"):
    """Without the token, Consul answers with an empty list and no error."""
    return serving(lambda path, headers: zipped(CONSUL * (path == path_wanted and headers["X-Consul-Token"] == "t0k")))


@pytest.mark.parametrize(
    ("written", "login"), [("", None), ("ada:pw@", "ada:pw"), ("ada:p%40%3A%2F%C3%A4@", "ada:p@:/ä"), ("ada@", "ada:")]
)
def test_eureka_with_gzip_and_a_login(written, login):
    with eureka(login) as address:
        assert EurekaHosts(f"http://{written}{address}/eureka", "dyno")() == [Host("e")]


def test_consul_takes_its_token_from_the_argument_or_the_environment(monkeypatch):
    monkeypatch.delenv("CONSUL_HTTP_TOKEN", raising=False)
    with consul() as address:
        assert ConsulHosts(f"http://{address}", "dyno", token="t0k\n")() == [Host("n", 7)]
        with pytest.raises(NoAvailableHostsError, match="ACL token"):
            DynoRedis(supplier=ConsulHosts(f"http://{address}", "dyno")).get("k")
        monkeypatch.setenv("CONSUL_HTTP_TOKEN", "t0k")
        assert ConsulHosts(f"http://{address}", "dyno")() == [Host("n", 7)]


def test_the_query_of_the_url_is_kept():
    with consul("/v1/health/service/dyno?dc=west&tag=cache") as address:
        assert ConsulHosts(f"http://{address}/?dc=west&tag=cache", "dyno", "t0k")() == [Host("n", 7)]


def test_credentials_reach_neither_messages_nor_the_target_of_a_redirect():
    heard = []
    with (
        serving(lambda _path, headers: heard.append(headers) or (403, {}, b"")) as other,
        serving(lambda *_: (307, {"Location": f"http://{other}/"}, b"")) as address,
    ):
        login = "ada:hidden"
        url = f"http://{login}@{address}"
        for supplier in (ConsulHosts(url, "dyno", "hidden"), EurekaHosts(url, "dyno")):
            with pytest.raises(NoAvailableHostsError, match="403") as caught:
                DynoRedis(supplier=supplier).get("k")
            assert "hidden" not in f"{caught.value} {supplier!r}"
    assert heard and not any(headers["Authorization"] or headers["X-Consul-Token"] for headers in heard)


@pytest.mark.parametrize(
    "body",
    [b"not gzip", gzip.compress(b"[]")[:-9], gzip.compress(b" " * 2000 + b"[]")],
    ids=["not gzip", "truncated", "oversized"],  # gzip data has a timestamp, and all test workers need the same ids
)
def test_a_broken_or_oversized_reply_is_an_error(monkeypatch, body):
    monkeypatch.setattr(suppliers, "DOCUMENT_BYTES", 1000)
    reply = 200, {"Content-Encoding": "gzip"}, body
    with serving(lambda *_: reply) as address, pytest.raises(ValueError, match="the reply is"):
        ConsulHosts(f"http://{address}", "dyno", "")()
