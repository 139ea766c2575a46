"""Sends requests to nodes at a fixed rate, whatever the replies take."""

import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import hiredis

from tests.kit.nodes import Resp

TICK_S = 0.01

Words = tuple[Any, ...]


def paced(
    clients: Sequence[Resp], draw: Callable[[], Words], rate: float, seconds: float
) -> Iterator[list[tuple[Words, Any]]]:
    """Send `rate` requests a second through each client. Yield the requests of each tick with their replies."""
    began_s, sent = time.monotonic(), 0
    while (passed_s := time.monotonic() - began_s) < seconds:
        count = min(int(passed_s * rate) + 1 - sent, 1000)
        batches = [[draw() for _ in range(count)] for _ in clients]
        for client, batch in zip(clients, batches, strict=True):
            client.send_raw(b"".join(map(hiredis.pack_command, batch)))
        yield [(words, client.reply()) for client, batch in zip(clients, batches, strict=True) for words in batch]
        sent += count
        time.sleep(max(began_s + passed_s + TICK_S - time.monotonic(), 0))
