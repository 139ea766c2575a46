"""Runs the jobs of a replica on a real memcached, without a node."""

import time

from dynomite_mp.datastore.interface import StoreOptions
from dynomite_mp.datastore.memcached.store import MemcacheStore
from dynomite_mp.protocol.log.entries import Entry
from dynomite_mp.protocol.memcache.client_text import requests_in


def now_ms():
    return time.time_ns() // 1_000_000


def as_request(text):
    [(request, _)], _ = requests_in(text + b"\r\n")
    return request


class Replica:
    """One connection of a replica."""

    def __init__(self, client, secret):
        self.client = client
        self.own_flushes = 0
        options = StoreOptions(secret=secret, is_only_shard=True, clock_ms=now_ms, own_flushes=lambda: self.own_flushes)
        self.store = MemcacheStore("shard", lambda _: True, options)
        self.record = self.run(self.store.open())

    def run(self, job):
        replies = None
        try:
            while True:
                exchange = job.send(replies)
                self.client.sock.sendall(exchange.payload)
                replies = [self.client.reply() for _ in range(exchange.replies)]
        except StopIteration as end:
            return end.value

    def execute(self, *texts):
        """Return the replies and the entry of one transaction."""
        executor = self.store.executor()
        works = [executor.prepare(as_request(text), 2, now_ms()) for text in texts]
        executed = self.run(executor.run(works, b"record", now_ms))
        operations = [(0, 0, 0, None, work.writes, 0) for work in works]
        return [work.reply for work in works], Entry(1, 1, 0, operations, list(executed.keys), {}, executed.absent)

    def apply(self, entry):
        return self.run(self.store.apply([entry], (), b"record", False))
