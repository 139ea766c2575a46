"""The HTTP server of the admin process: serves the route table on an inherited socket.

Not here: the routes and what they do (`routes`), and parsing and writing HTTP (h11).

    accept -> HttpServer (limits count and age) -> HttpConnection (h11, one request) -> HttpServer.answer:
                 match the table, 404 / 405            [find]
                 check access                          [refusal_of]
                 run the row under a deadline          [504 past it, 500 when it raises]
                 one answer, then close

Invariants:
- One connection carries one request and lives at most `CONNECTION_LIFE_S`, whatever it sends or does not read, so that
  a slow or idle client costs one descriptor for that long and delays nobody else. Netflix Dynomite closes after each
  answer too, so no tool can count on more.
- A verb that changes anything runs only for a caller on the same machine, with the admin token or with a user's
  password. A request through a proxy counts as remote.
- No request that another site can cause changes anything. A browser adds its address and its saved password to such a
  request, so it needs the token unless the browser says that the node's own page sent it.
- No answer says OK for something that was not done.
"""

import asyncio
import base64
import hmac
import ipaddress
import logging
import re
import socket
import time
from collections.abc import Callable, Mapping
from http import HTTPStatus
from typing import Final, cast
from urllib.parse import unquote, urlsplit

import h11

from dynomite_mp.log import NOTICE
from dynomite_mp.node.user_file import Users, may_administer, may_back_up, may_read_all, unguarded
from dynomite_mp.workers.admin.routes import ROUTES, Answer, RestService, Route

log = logging.getLogger(__name__)

CONNECTION_LIFE_S: Final = 15.0
REQUEST_DEADLINE_S: Final = 10.0
MAX_CONNECTIONS: Final = 128
MAX_HEAD_BYTES: Final = 16 * 1024
MAX_BODY_BYTES: Final = 64 * 1024  # no verb reads one

SWITCHING: Final = b"HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: datastore\r\n\r\n"

OPEN_PATHS: Final = ("/ping", "/health/live", "/health/ready", "/health/synced", "/health/settled")  # for probes
ASK_FOR_LOGIN: Final = {"WWW-Authenticate": 'Basic realm="dynomite-mp"'}
KEY_NAMES_REFUSED: Final = (
    "key names need the admin_token, or name and password of a user who may run SLOWLOG GET and read all keys. If"
    " clients need no password, use the node's IP address, from a machine that reaches its client port\n"
)
PROXY_HEADERS: Final = ("forwarded", "x-forwarded-for", "x-real-ip", "via")
BROWSER_HEADERS: Final = ("sec-fetch-site", "origin", "referer", "upgrade-insecure-requests")
BROWSER_ENGINE: Final = re.compile(r"AppleWebKit/|Gecko/|Trident/")
BROWSER_REFUSED: Final = (
    "a web browser cannot change this node, because any page could have sent it here; use curl or the dynomite-mp"
    " command, or send 'Authorization: Bearer <admin_token>'\n"
)


# ---------------------------------------------------------------- who may change anything (headers by lower-case name)


def is_local(transport: asyncio.BaseTransport | None, trusts_loopback: bool = True) -> bool:
    """Whether the other end is on this machine."""
    if transport is None:
        return False
    sock = transport.get_extra_info("socket")
    if sock is not None and sock.family == socket.AF_UNIX:
        return True
    return trusts_loopback and is_loopback(transport.get_extra_info("peername"))


def is_loopback(peername: object) -> bool:
    """Return whether a TCP peer address is a loopback address. An unknown address is not."""
    if not isinstance(peername, tuple) or not peername:
        return False
    try:
        address = ipaddress.ip_address(str(peername[0]).partition("%")[0])
    except ValueError:
        return False
    mapped = getattr(address, "ipv4_mapped", None)
    return (mapped or address).is_loopback


def is_browser(headers: Mapping[str, str]) -> bool:
    """Return whether a web browser sent the request.

    A browser sends Sec-Fetch-* only to HTTPS and to some spellings of loopback, and a page can suppress Referer. A page
    cannot remove Accept-Language or add Sec-*. The fetch of Node.js sends Accept-Language with Sec-Fetch-Mode.
    """
    has_language = "accept-language" in headers and "sec-fetch-mode" not in headers
    has_engine = BROWSER_ENGINE.search(headers.get("user-agent", "")) is not None
    return has_language or has_engine or any(name in headers for name in BROWSER_HEADERS)


def may_be_forged(headers: Mapping[str, str]) -> bool:
    """Return whether another site can have caused the request.

    That includes `Sec-Fetch-Site: none`: a browser keeps that value when a typed address redirects to this node.
    """
    names_its_page = headers.get("sec-fetch-site") == "same-origin" or "origin" in headers
    return is_browser(headers) and (not names_its_page or is_foreign_page(headers))


def is_foreign_page(headers: Mapping[str, str]) -> bool:
    """Return whether a browser's request is known to come from a page of another site.

    With a name of its own that resolves to this node, such a page looks same-origin and can read the answer. So a
    browser's request must have come to an address or to `localhost`.
    """
    site = headers.get("sec-fetch-site")
    if site is not None and site not in ("same-origin", "none"):
        return True
    host = headers.get("host", "")
    origin = headers.get("origin")
    if origin is not None and urlsplit(origin).netloc != host:
        return True
    return is_browser(headers) and is_domain_name(host)


def is_domain_name(host: str) -> bool:
    """Return whether a Host header has a name that another site could have pointed at this machine."""
    name = urlsplit(f"//{host}").hostname or ""
    if name == "localhost":
        return False
    try:
        ipaddress.ip_address(name)
    except ValueError:
        return True
    return False


def bearer_token(headers: Mapping[str, str]) -> str | None:
    scheme, _, token = headers.get("authorization", "").partition(" ")
    return token.strip() if scheme.lower() == "bearer" else None


def refusal_of_mutation(local: bool, headers: Mapping[str, str], admin_token: str | None) -> str | None:
    """Return why a caller may not change anything, or None if it may."""
    offered = bearer_token(headers)
    if offered is not None:
        if admin_token and hmac.compare_digest(offered.encode(), admin_token.encode()):
            return None
        return "the bearer token is not the node's admin_token"
    wanted = (
        "send 'Authorization: Bearer <admin_token>'"
        if admin_token
        else "set admin_token in the configuration and send it as 'Authorization: Bearer <admin_token>'"
    )
    if not local:
        return f"changes are accepted from this machine only; {wanted}"
    if any(name in headers for name in PROXY_HEADERS):
        return f"changes through a proxy need the token; {wanted}"
    if is_foreign_page(headers):
        return f"changes asked for by a page of another site need the token; {wanted}"
    return None


def login_of(headers: Mapping[str, str]) -> tuple[bytes, bytes]:
    """Return the name and password of HTTP basic authentication, or two empty values."""
    scheme, _, coded = headers.get("authorization", "").partition(" ")
    try:
        name, _, password = base64.b64decode(coded if scheme.lower() == "basic" else "").partition(b":")
    except ValueError:
        return b"", b""
    return name, password


def refusal_of(
    route: Route,
    local: bool,
    headers: Mapping[str, str],
    admin_token: str | None,
    users: Callable[[], Users],
    has_open_client_port: bool = False,
    has_public_client_port: bool = False,
) -> Answer | None:
    """Return the answer that refuses a request, or None if the caller has access.

    A caller that may make changes may also read. Other callers are checked against the users of the client port.
    """
    why = refusal_of_mutation(local, headers, admin_token)
    has_token = refusal_of_mutation(False, headers, admin_token) is None
    if (route.mutating or route.is_for_backups) and not has_token and may_be_forged(headers):
        return Answer.text(BROWSER_REFUSED, HTTPStatus.FORBIDDEN)
    if route.is_for_backups:  # being on this machine gives no access to the keys
        is_client = not why and has_open_client_port  # the caller could read the keys at that port too
        if has_token or may_back_up(users(), *login_of(headers), is_local=is_client):
            return None
        sentence = "send the admin_token, or name and password of a user who may run PSYNC and read all keys\n"
        return Answer.text(sentence, HTTPStatus.FORBIDDEN)
    if route.names_keys:
        is_client = has_public_client_port or (not why and has_open_client_port)
        is_client = is_client and not is_domain_name(headers.get("host", ""))
        is_allowed = may_read_all(users(), *login_of(headers), "slowlog|get", is_client=is_client)
        if is_allowed or has_token:
            return None
        return Answer.text(KEY_NAMES_REFUSED, HTTPStatus.UNAUTHORIZED, ASK_FOR_LOGIN)
    if why is None or route.path in OPEN_PATHS:
        return None
    if may_administer(users(), *login_of(headers), changes=route.mutating):
        return None
    if route.mutating:
        return Answer.text(why + "\n", HTTPStatus.FORBIDDEN)
    sentence = "send name and password of a user who may run INFO, or 'Authorization: Bearer <admin_token>'\n"
    return Answer.text(sentence, HTTPStatus.UNAUTHORIZED, ASK_FOR_LOGIN)


# ---------------------------------------------------------------- which row


def find(method: str, target: str) -> tuple[Route, dict[str, str]] | Answer:
    """Return the route of a request and its path parameters, or a 404 or 405 answer."""
    segments = urlsplit(target).path.split("/")
    allowed: set[str] = set()
    for route in ROUTES:
        words = matched(route.path.split("/"), segments)
        if words is None:
            continue
        methods = {*route.methods, "HEAD"} if "GET" in route.methods and not route.mutating else set(route.methods)
        if method in methods:
            return route, words
        allowed |= methods
    if not allowed:
        return Answer.text("unknown path; /help lists all of them\n", HTTPStatus.NOT_FOUND)
    return Answer.text(
        f"{method} is not accepted here; use {' or '.join(sorted(allowed))}\n",
        HTTPStatus.METHOD_NOT_ALLOWED,
        {"Allow": ", ".join(sorted(allowed))},
    )


def matched(pattern: list[str], segments: list[str]) -> dict[str, str] | None:
    """Return the values of the `{name}` segments, or None if the path does not match."""
    if len(pattern) != len(segments):
        return None
    words = {}
    for expected, segment in zip(pattern, segments, strict=True):
        if not expected.startswith("{"):
            if expected != segment:
                return None
        elif not segment:
            return None
        else:
            words[expected.strip("{}")] = unquote(segment)
    return words


# ---------------------------------------------------------------- connections


class HttpServer:
    """Makes the protocol of each accepted connection and answers its request from the table.

    At the connection limit, the oldest connection is closed: requests take milliseconds, so that client has stalled.
    `answered` is told the status of every answer. The caller owns the listening sockets.
    """

    def __init__(
        self,
        service: RestService,
        admin_token: str | None,
        answered: Callable[[int], None],
        limit: int,
        life_s: float,
        users: Callable[[], Users] = unguarded,
        has_open_client_port: bool = False,
        trusts_loopback: bool = True,
        has_public_client_port: bool = False,
    ) -> None:
        self._trusts_loopback = trusts_loopback
        self._has_public_client_port = has_public_client_port
        self._users = users
        self._has_open_client_port = has_open_client_port
        self._service = service
        self._admin_token = admin_token
        self._answered = answered
        self._limit = limit
        self._life_s = life_s
        self.connections: dict[HttpConnection, float] = {}  # by age: when it was accepted, in the loop's seconds

    def __call__(self) -> "HttpConnection":
        return HttpConnection(self)

    def opened(self, connection: "HttpConnection") -> None:
        if len(self.connections) >= self._limit:
            next(iter(self.connections)).abort()
        self.connections[connection] = asyncio.get_running_loop().time()

    def sweep(self, now_s: float) -> int:
        """Ends the connections older than a connection may be; returns how many. To be called about once a second."""
        old = [it for it, since_s in self.connections.items() if now_s - since_s >= self._life_s]
        for connection in old:
            connection.abort()
        return len(old)

    async def shutdown(self, deadline_s: float) -> None:
        """Close idle connections at once, and give requests in progress `deadline_s` to finish."""
        answers = [it.answering for it in self.connections if it.answering is not None]
        for connection in list(self.connections):
            if connection.answering is None:
                connection.abort()
        if answers:
            await asyncio.wait(answers, timeout=deadline_s)
        for connection in list(self.connections):
            if connection.answering is None or not connection.answering.done():
                connection.abort()

    async def answer(self, request: h11.Request, transport: asyncio.BaseTransport) -> Answer:
        """Run the route of a request. Turn every refusal, timeout and exception into an answer."""
        method, target = request.method.decode("ascii"), request.target.decode("latin-1")
        found = find(method, target)
        if isinstance(found, Answer):
            return found
        route, words = found
        try:
            access = self._admin_token, self._users, self._has_open_client_port, self._has_public_client_port
            local = is_local(transport, self._trusts_loopback)
            if refusal := refusal_of(route, local, headers_of(request), *access):
                return refusal
            if route.is_audited:
                caller = transport.get_extra_info("peername") or ("this host",)
                log.log(NOTICE, "audit: %s %s from %s", method, urlsplit(target).path, caller[0])
            async with asyncio.timeout(REQUEST_DEADLINE_S):
                return await route.handler(self._service, words)
        except TimeoutError:
            sentence = f"{route.path} was not done within {REQUEST_DEADLINE_S:.0f} s\n"
            return Answer.text(sentence, HTTPStatus.GATEWAY_TIMEOUT)
        except Exception:
            log.exception("the admin route of %s %s failed", method, target)
            sentence = "this failed inside the admin process; its log has the reason\n"
            return Answer.text(sentence, HTTPStatus.INTERNAL_SERVER_ERROR)

    def counted(self, answer: Answer) -> None:
        self._answered(answer.status)


class HttpConnection(asyncio.Protocol):
    """One client, one request, one answer."""

    def __init__(self, server: HttpServer) -> None:
        self._server = server
        self._http = h11.Connection(h11.SERVER, max_incomplete_event_size=MAX_HEAD_BYTES)
        self._request: h11.Request | None = None
        self._body_bytes = 0
        self.answering: asyncio.Task[None] | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)  # uvloop's do not inherit from asyncio's
        self._server.opened(self)

    def connection_lost(self, error: Exception | None) -> None:
        self._server.connections.pop(self, None)

    def abort(self) -> None:
        """Ends it now; what was not sent is thrown away."""
        self._server.connections.pop(self, None)
        self._transport.abort()

    def data_received(self, data: bytes) -> None:
        self._read(data)

    def eof_received(self) -> bool:
        """A client that has sent all may still read: the connection is kept while its answer is on the way."""
        self._read(b"")
        return self.answering is not None and self._transport.get_extra_info("ssl_object") is None  # not with TLS

    def _read(self, data: bytes) -> None:
        if self.answering is not None or self._transport.is_closing():
            return  # ignore a second request
        try:
            self._http.receive_data(data)
            while self.answering is None and not self._transport.is_closing():
                event = self._http.next_event()
                if event is h11.NEED_DATA or event is h11.PAUSED:
                    return
                self._take(event)
        except h11.RemoteProtocolError as error:
            self._send(Answer.text(f"this is no HTTP request: {error}\n", error.error_status_hint))

    def _take(self, event: object) -> None:
        if isinstance(event, h11.Request):
            self._request = event
            if self._http.they_are_waiting_for_100_continue:
                go_on = h11.InformationalResponse(status_code=HTTPStatus.CONTINUE, headers=[])
                self._transport.write(self._http.send(go_on) or b"")
        elif isinstance(event, h11.Data):
            self._body_bytes += len(event.data)
            if self._body_bytes > MAX_BODY_BYTES:
                sentence = f"no request here needs a body, and none over {MAX_BODY_BYTES} bytes is read\n"
                self._send(Answer.text(sentence, HTTPStatus.REQUEST_ENTITY_TOO_LARGE))
        elif isinstance(event, h11.EndOfMessage):
            assert self._request is not None
            self.answering = asyncio.get_running_loop().create_task(self._answer(self._request))
        else:  # ConnectionClosed: nothing was asked
            self._transport.close()

    async def _answer(self, request: h11.Request) -> None:
        self._send(await self._server.answer(request, self._transport))

    def _send(self, answer: Answer) -> None:
        """Send the answer and close. Unsent bytes are kept until the client reads them or the connection expires."""
        self._server.counted(answer)
        if answer.take_over is not None:
            self._server.connections.pop(self, None)  # it is HTTP no longer, and may live as long as it is used
            if not self._transport.is_closing():
                self._transport.write(SWITCHING)
            answer.take_over(self._transport)
            return
        if self._transport.is_closing():
            return
        headers = {
            "Content-Type": answer.content_type,
            "Content-Length": str(len(answer.body)),
            "Date": time.strftime("%a, %d %b %Y %H:%M:%S GMT", time.gmtime()),
            "Cache-Control": "no-store",
            "Connection": "close",
            **answer.headers,
        }
        status = HTTPStatus(answer.status)
        head = h11.Response(status_code=status, reason=status.phrase, headers=list(headers.items()))
        sent = self._http.send(head) or b""
        if self._request is None or self._request.method != b"HEAD":
            sent += self._http.send(h11.Data(data=answer.body)) or b""
        self._transport.write(sent)
        self._transport.close()


def headers_of(request: h11.Request) -> dict[str, str]:
    """Return the headers by lower-case name. The values of a repeated header are joined with commas."""
    found: dict[str, str] = {}
    for name, value in request.headers:
        key, text = name.decode("ascii"), value.decode("latin-1")
        found[key] = f"{found[key]}, {text}" if key in found else text
    return found
