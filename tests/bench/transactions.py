"""A load generator for what redis-benchmark cannot send: several commands as one request. It prints the same line.

python -m tests.bench.transactions HOST PORT CLIENTS REQUESTS KEYSPACE "MULTI ; INCR n:__rand_int__ ; EXEC"
"""

import random
import selectors
import socket
import statistics
import sys
import time

import hiredis

RANDOM = b"__rand_int__"


def main(host: str, port: str, clients: str, requests: str, keyspace: str, line: str) -> None:
    commands = [hiredis.pack_command(tuple(one.split())) for one in line.split(" ; ")]
    selector, took_ms, asked_s, owed = selectors.DefaultSelector(), [], {}, {}

    def ask(sock: socket.socket) -> None:
        asked_s[sock], owed[sock] = time.monotonic(), len(commands)
        sock.sendall(b"".join(commands).replace(RANDOM, b"%0*d" % (len(RANDOM), random.randrange(int(keyspace)))))

    began_s = time.monotonic()
    for _ in range(int(clients)):
        sock = socket.create_connection((host, int(port)))
        selector.register(sock, selectors.EVENT_READ, (sock, hiredis.Reader()))
        ask(sock)
    while len(took_ms) < int(requests):
        for key, _ in selector.select():
            sock, reader = key.data
            reader.feed(sock.recv(65536) or b"-the connection is closed\r\n")
            while (reply := reader.gets()) is not False:
                if isinstance(reply, Exception):
                    raise reply
                owed[sock] -= 1
            if not owed[sock]:
                took_ms.append((time.monotonic() - asked_s[sock]) * 1000)
                ask(sock)
    rate, cuts = len(took_ms) / (time.monotonic() - began_s), statistics.quantiles(took_ms, n=100)
    print(line, rate, statistics.fmean(took_ms), min(took_ms), cuts[49], cuts[94], cuts[98], max(took_ms), sep=",")


if __name__ == "__main__":
    main(*sys.argv[1:])
