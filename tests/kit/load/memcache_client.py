"""The smallest client of memcached's text protocol, and a bare memcached for it."""

from __future__ import annotations

import base64
import os
import socket
import subprocess
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Self
from urllib.parse import unquote_to_bytes

from tests.kit.load.bare_store import die_with_parent, free_port, own_address
from tests.kit.nodes import CLIENT_PORT, wait_for

ENDS = (b"VALUE ", b"STAT ", b"ITEM ")  # a reply goes on behind such a line


class Text:
    """Text("127.1.1.1") or Text(Path("/of/a/socket"))."""

    def __init__(self, host: str | Path, port: int = CLIENT_PORT, timeout_s: float = 30.0) -> None:
        self.sock = socket.socket(socket.AF_UNIX if isinstance(host, Path) else socket.AF_INET)
        self.sock.settimeout(timeout_s)
        try:
            self.sock.connect(str(host) if isinstance(host, Path) else (host, port))
        except OSError:
            self.sock.close()
            raise
        if not isinstance(host, Path):
            self.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.file = self.sock.makefile("rb")

    def call(self, request: bytes) -> bytes:
        self.sock.sendall(request + b"\r\n")
        return self.reply()

    def reply(self) -> bytes:
        """One, whole."""
        parts = []
        while line := self.file.readline():
            parts.append(line)
            if line.startswith((b"VALUE ", b"VA ")):
                parts.append(self.file.read(int(line.split(b" ")[3 if line[2:3] == b"L" else 1]) + 2))
            if not line.startswith(ENDS):
                return b"".join(parts)
        raise ConnectionResetError("the server closed the connection")

    def set(self, key: bytes, value: bytes, flags: int = 0, seconds: int = 0) -> bytes:
        return self.call(b"set %b %d %d %d\r\n%b" % (key, flags, seconds, len(value), value))

    def get(self, keys: Iterable[bytes]) -> dict[bytes, bytes]:
        """Those that it has."""
        reply, found, at = self.call(b"get " + b" ".join(keys)), {}, 0
        while reply.startswith(b"VALUE ", at):
            begin = reply.index(b"\n", at) + 1
            _, key, _, size = reply[at:begin].split(b" ")
            found[key], at = reply[begin : begin + int(size)], begin + int(size) + 2
        assert reply[at:] == b"END\r\n", reply[at:]
        return found

    def listed(self) -> list[bytes]:
        """Return all keys of a memcached."""
        keys = []
        self.sock.sendall(b"lru_crawler metadump hash\r\n")
        while (line := self.file.readline()) != b"END\r\n":
            if not line.startswith(b"key="):
                raise ConnectionError(f"memcached lists no keys: {line!r}")
            keys.append(unquote_to_bytes(line.split()[0].removeprefix(b"key=")))
        return keys

    def item(self, key: bytes) -> tuple[tuple[bytes, bytes], int] | None:
        """Return an item's flags and value, and its deadline in ms or -1. That does not count as a use of it."""
        named = base64.b64encode(key) + b" b" if set(key) & set(b" \n\0") else key
        line, _, value = self.call(b"mg %b f t u v" % named).partition(b"\r\n")
        if line == b"EN":
            return None
        flags, left = line.split()[2:4]
        return (flags, value[:-2]), -1 if left == b"t-1" else int(time.time() + int(left[1:])) * 1000

    def close(self) -> None:
        self.file.close()
        self.sock.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class BareMemcached:
    """It dies with its parent, and may be killed and started again at its address."""

    def __init__(self, host: str = "", *options: str) -> None:
        self.host = host or own_address()
        self.port = free_port(self.host, 11211)
        self._options = (*options, *(("-u", "root") if os.getuid() == 0 else ()))
        self.process: subprocess.Popen[bytes] | None = None

    @property
    def server(self) -> str:
        return f"{self.host}:{self.port}:1"

    @property
    def pid(self) -> int:
        assert self.process is not None
        return self.process.pid

    def start(self) -> Self:
        command = ["memcached", "-l", self.host, "-p", str(self.port), "-t", "1", *self._options]
        self.process = subprocess.Popen(command, preexec_fn=die_with_parent)
        wait_for(self.connect, 20, "memcached").close()
        return self

    def connect(self) -> Text:
        return Text(self.host, self.port)

    def kill(self) -> None:
        if self.process is not None:
            self.process.kill()
            self.process.wait()

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, *_: object) -> None:
        self.kill()
