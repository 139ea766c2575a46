"""Mutates what memcached's clients send: the compiled reader agrees with the one in Python, in any pieces, and what a
datastore would get is one request that it answers.

    python -m tests.fuzz.fuzz_memcache --seconds 60 [--seed N]
"""

import argparse
import random
import sys
import time
from collections.abc import Iterator

from dynomite_mp.protocol.memcache import binary, command_lines
from dynomite_mp.protocol.memcache.client_text import requests_in
from dynomite_mp.protocol.memcache.commands import COMMANDS, Manner
from dynomite_mp.protocol.memcache.forms import text_of
from dynomite_mp.protocol.redis.transactions import words_of
from tests.fuzz.fuzz_proto import mutated
from tests.kit.load.memcache_mix import CAS, MemcacheMix
from tests.kit.load.memcache_packets import random_packet

FOR_STORE = {row.name.encode() for row in COMMANDS if row.routing != "answered"}
HUSHED = (Manner.SILENT, Manner.QUIET_MISS, Manner.QUIET_SUCCESS)
PACKET_MOST = (512 << 20) + 1024

Request = tuple[list[bytes], int]


def by_python(data: bytes) -> list[Request]:
    found, at = [], 0
    while (is_packet := data.startswith(b"\x80", at)) or (end := data.find(b"\n", at)) >= 0:
        if is_packet:
            size = int.from_bytes(data[at + 8 : at + 12])
            manner, size = (Manner.BINARY, size) if size <= PACKET_MOST else (Manner.BINARY_TOO_LARGE, 0)
            packet, at = data[at : at + binary.HEADER.size + size], at + binary.HEADER.size + size
            if at > len(data):
                break
            name, *rest = words_of(binary.request_of(packet))
            found.append(([name.lower(), *rest], manner))
            continue
        line = data[at:end].removesuffix(b"\r") if end - at > 1 else data[at:end]
        reading, at = command_lines.read(line), end + 1
        value, at = data[at : at + reading.data_bytes], at + reading.data_bytes
        if at > len(data):
            break
        words = [*reading.words, *[value] * bool(value and reading.words[0] != command_lines.SAY)]
        found.append(([words[0].lower(), *words[1:]], reading.manner))
    return found


def finding(data: bytes, step: int) -> str | None:
    arrays, code = requests_in(data)
    if requests_in(data, step)[0] != arrays:
        return f"in pieces of {step} it is another"
    wanted = by_python(data)
    if len(arrays) != len(wanted) and not (code and len(arrays) < len(wanted)):
        return f"{len(arrays)} requests, not {len(wanted)}"
    for (array, manner), (words, wanted_manner) in zip(arrays, wanted, strict=False):
        found = words_of(array)
        if found[0] in FOR_STORE:
            again = by_python(text_of(array))
            if len(again) != 1 or again[0][1] in HUSHED:
                return f"the datastore would get {text_of(array)!r}"
            found = again[0][0]
        if ([found[0].lower(), *found[1:]], manner) != (words, wanted_manner):
            return f"{found} in manner {manner}, not {words} in {wanted_manner}"
    return None


def inputs(seed: int) -> Iterator[tuple[bytes, int]]:
    rng, mix = random.Random(seed), MemcacheMix(seed, is_one_store=True)
    while True:
        texts = (mix.next()[1].replace(CAS, b"12") + b"\r\n" for _ in range(50))
        corpus = [text for text in texts if len(text) < 400]
        corpus += [packet for packet in (bytes(random_packet(rng)) for _ in range(15)) if len(packet) < 400]
        for _ in range(50):
            yield mutated(rng, corpus), rng.randrange(1, 20)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=10.0)
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    count, end_s = 0, time.monotonic() + options.seconds
    for count, (data, step) in enumerate(inputs(options.seed), 1):
        if problem := finding(data, step):
            print(f"{count} inputs, 1 finding: {problem}\nof {data!r}")
            return 1
        if time.monotonic() > end_s:
            break
    print(f"{count} inputs, 0 findings")
    return 0


if __name__ == "__main__":
    sys.exit(main())
