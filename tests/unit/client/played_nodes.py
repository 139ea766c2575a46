"""Nodes that a test plays: many ports of 127.0.0.1, one dict as their replicated data, and a note of all they hear."""

import contextlib
import http.server
import json
import socket
import threading

import hiredis

from dynomite_mp.protocol.redis.replies import Status, encode_reply
from tests.models.token_model import murmur

OK = Status("OK")
CLOSE, SILENCE = object(), object()
OWN_WORDS = {b"HELLO", b"CLIENT", b"DYNO", b"PING", b"SELECT", b"AUTH"}
TOKENS = (2**30, 3 * 2**30)


class PlayedNode:
    """`instead(words)` may give the reply's bytes, CLOSE or SILENCE; those two after the command is executed."""

    def __init__(self, cluster, datacenter, rack, token):
        self.cluster, self.datacenter, self.rack, self.token = cluster, datacenter, rack, token
        self.state, self.port, self.tls = "NORMAL", 0, None
        self.instead = lambda _words: None
        self.everything, self.sockets, self.accepted = [], set(), 0
        self.start()

    @property
    def address(self):
        return f"127.0.0.1:{self.port}"

    @property
    def heard(self):
        """Of the application."""
        return [words for words in self.everything if words[0].upper() not in OWN_WORDS]

    def start(self):
        self._listener = socket.create_server(("127.0.0.1", self.port))
        self.port = self._listener.getsockname()[1]
        self._accepting = threading.Thread(target=self._accept, args=(self._listener,), daemon=True)
        self._accepting.start()

    def stop(self):
        with contextlib.suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        self._accepting.join()
        self._listener.close()
        self.cut()

    def cut(self):
        for one in list(self.sockets):
            with contextlib.suppress(OSError):
                one.shutdown(socket.SHUT_RDWR)

    def _accept(self, listener):
        with contextlib.suppress(OSError):
            while True:
                one, _ = listener.accept()
                self.accepted += 1
                self.sockets.add(one)
                threading.Thread(target=self._serve, args=(one,), daemon=True).start()

    def _serve(self, plain):
        reader, session = hiredis.Reader(), {"protocol": 2, "queued": None, "is_in": not self.cluster.password}
        with contextlib.suppress(OSError), self.tls.wrap_socket(plain, server_side=True) if self.tls else plain as one:
            one.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := one.recv(65536):
                reader.feed(data)
                while (words := reader.gets()) is not False:
                    self.everything.append(words)
                    reply = self.instead(words)
                    usual = None if isinstance(reply, bytes) else self._reply(session, words)
                    if reply is CLOSE:
                        one.shutdown(socket.SHUT_RDWR)
                    elif reply is not SILENCE:
                        one.sendall(reply or usual)
        self.sockets.discard(plain)

    def _reply(self, session, words):
        name = words[0].upper()
        if b"AUTH" in words:
            session["is_in"] = words[-1] == self.cluster.password
        if not session["is_in"]:
            return b"-WRONGPASS invalid\r\n" if b"AUTH" in words else b"-NOAUTH Authentication required.\r\n"
        if name == b"HELLO":
            session["protocol"] = int(words[1])
            return encode_reply({"proto": session["protocol"]}, session["protocol"])
        if name == b"MULTI":
            session["queued"] = []
        elif name == b"EXEC":
            queued, session["queued"] = session["queued"], None
            return encode_reply([self._execute(one) for one in queued], session["protocol"])
        elif session["queued"] is not None:
            session["queued"].append(words)
            return b"+QUEUED\r\n"
        if name == b"LLEN":
            return b"-WRONGTYPE Operation against a key holding the wrong kind of value\r\n"
        return encode_reply(self._execute(words), session["protocol"])

    def _execute(self, words):
        data, name, args = self.cluster.data, words[0].upper(), words[1:]
        own = [] if name not in (b"KEYS", b"DBSIZE", b"SCAN") else [k for k in data if self in self.cluster.owners(k)]
        if name in (b"SET", b"MSET"):
            data.update([args[:2]] if name == b"SET" else zip(args[::2], args[1::2], strict=True))
        if name == b"INCRBY":
            data[args[0]] = b"%d" % (int(data.get(args[0], 0)) + int(args[1]))
        return {
            b"DYNO": lambda: json.dumps(self.cluster.document()),
            b"GET": lambda: data.get(args[0]),
            b"MGET": lambda: [data.get(key) for key in args],
            b"DEL": lambda: sum(data.pop(key, None) is not None for key in args),
            b"INCRBY": lambda: int(data[args[0]]),
            b"KEYS": lambda: own,
            b"DBSIZE": lambda: len(own),
            b"SCAN": lambda: [b"%d" % (int(args[0]) + 3 if own[int(args[0]) + 3 :] else 0), own[int(args[0]) :][:3]],
            b"PING": lambda: Status("PONG"),
            b"PUBLISH": lambda: len(data),
        }.get(name, lambda: OK)()


class PlayedCluster:
    def __init__(self):
        self.nodes, self.data, self.fields, self.more, self.password = [], {}, {}, {}, b""

    def add_rack(self, datacenter, rack, tokens=TOKENS):
        self.nodes += [PlayedNode(self, datacenter, rack, token) for token in tokens]
        return self.nodes[-len(tokens) :]

    def rack(self, name):
        return [node for node in self.nodes if node.rack == name]

    def owners(self, key):
        """By the model; of each rack, in their order."""
        token = murmur(key.encode() if isinstance(key, str) else key)
        racks = [self.rack(name) for name in dict.fromkeys(node.rack for node in self.nodes)]
        return [min(nodes, key=lambda node: (node.token < token, node.token)) for nodes in racks]

    def keys_of(self, node, count=1):
        return [key for key in (f"k{number}" for number in range(20 * count)) if node in self.owners(key)][:count]

    def asked(self):
        """Who has heard of the application since the last call."""
        found = [node for node in self.nodes if node.heard]
        for node in self.nodes:
            node.everything.clear()
        return found

    def document(self):
        found = {}
        for node in self.nodes:
            server = {
                "host": "127.0.0.1",
                "port": 1,
                "client_port": node.port,
                "token": node.token,
                "state": node.state,
            }
            found.setdefault(node.datacenter, {}).setdefault(node.rack, []).append(server | self.fields)
        racks = {dc: [{"name": rack, "servers": servers} for rack, servers in own.items()] for dc, own in found.items()}
        return {"dcs": [{"name": name, "racks": own} for name, own in racks.items()], **self.more}


@contextlib.contextmanager
def pages(by_path):
    """The port of an HTTP server with these documents."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200 if self.path in by_path else 404)
            self.end_headers()
            self.wfile.write(json.dumps(by_path.get(self.path)).encode())

        def log_message(self, *_):
            pass

    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield server.server_port
        finally:
            server.shutdown()
