"""The latency of each command and the hot keys, computed from what the io workers record in the counter slab.

The io workers keep only their newest key samples. So the hot keys cover the last WINDOW_NS on a quiet node, and a
shorter time on a busy one.
"""

import struct
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Final, NamedTuple

from dynomite_mp.enums import Role
from dynomite_mp.ipc import layout
from dynomite_mp.ipc.slab import Slab
from dynomite_mp.metrics.command_kinds import COMMAND_NAMES

BOUNDS_S: Final = tuple(2**octave / 1e9 for octave in layout.LATENCY_OCTAVES)
WINDOW_NS: Final = 10_000_000_000
SAMPLES_LEAST: Final = 3  # a key with fewer samples may be any key
SLOT: Final = struct.Struct(f"=QQIHH{layout.SAMPLE_KEY_BYTES}s")


@dataclass(frozen=True, slots=True)
class Latency:
    """`buckets` has the number of requests below each of BOUNDS_S and above the bound before it, and then the rest."""

    buckets: tuple[int, ...]
    sum_ns: int


@dataclass(frozen=True, slots=True)
class HotKey:
    key: str
    database: int
    command: str
    """The command that was sampled most often."""
    per_s: float


class Sample(NamedTuple):
    taken_ns: int
    tail_hash: int
    key_bytes: int
    command_id: int
    database: int
    head: bytes


def key_text(head: bytes, key_bytes: int = 0) -> str:
    """Return a key as printable text. `key_bytes` is its full length, if `head` is only its beginning."""
    kept = head[: layout.SAMPLE_KEY_BYTES]
    text = "".join(one if one.isprintable() else ascii(one)[1:-1] for one in kept.decode(errors="backslashreplace"))
    missing = max(key_bytes, len(head)) - len(kept)
    return f"{text}... ({missing} more bytes)" if missing else text


def command_name(command_id: int) -> str:
    """Return the name that users know. A memcached command has several rows, such as `mc:ms.more`."""
    name = COMMAND_NAMES[command_id - 1]
    return name.removeprefix("mc:").partition(".")[0] if name.startswith("mc:") else name


def latencies(slab: Slab) -> dict[str, Latency]:
    """Return the latency of each command that clients have used, over all io workers."""
    rows: dict[str, list[list[int]]] = defaultdict(list)
    for process in _io_workers(slab):
        words = slab.command_latencies(process)
        for command_id in range(1, len(COMMAND_NAMES) + 1):
            row = words[command_id * layout.LATENCY_WORDS : (command_id + 1) * layout.LATENCY_WORDS]
            if any(row):
                rows[command_name(command_id)].append(row)
    sums = {name: tuple(map(sum, zip(*own, strict=True))) for name, own in sorted(rows.items())}
    return {name: Latency(words[:-1], words[-1]) for name, words in sums.items()}


def hot_keys(slab: Slab, now_ns: int, most: int) -> list[HotKey]:
    """Return the keys that this node's clients use most."""
    return hottest([list(_samples(slab, process)) for process in _io_workers(slab)], now_ns, most)


def hottest(workers: Iterable[list[Sample]], now_ns: int, most: int) -> list[HotKey]:
    """Estimate the rate of each key from the samples of each io worker."""
    rates: dict[Sample, float] = defaultdict(float)
    commands: dict[Sample, Counter[int]] = defaultdict(Counter)
    for samples in workers:
        recent = [one for one in samples if now_ns - one.taken_ns < WINDOW_NS]
        has_wrapped = len(recent) == len(samples) > layout.SAMPLE_SLOTS // 2
        span_ns = now_ns - min(one.taken_ns for one in recent) if has_wrapped else WINDOW_NS
        for one in recent:
            key = one._replace(taken_ns=0, command_id=0)
            rates[key] += layout.SAMPLE_GAP * 1e9 / max(span_ns, 1_000_000)
            commands[key][one.command_id] += 1
    ranked = sorted((key for key in rates if commands[key].total() >= SAMPLES_LEAST), key=lambda key: -rates[key])
    return [
        HotKey(
            key_text(key.head, key.key_bytes),
            key.database,
            command_name(commands[key].most_common(1)[0][0]),
            round(rates[key], 1),
        )
        for key in ranked[:most]
    ]


def _samples(slab: Slab, process: int) -> Iterator[Sample]:
    """Read the slots twice, and leave out those that the io worker has changed meanwhile."""
    first, second = slab.key_samples(process), slab.key_samples(process)
    for fields, again in zip(SLOT.iter_unpack(first), SLOT.iter_unpack(second), strict=True):
        sample = Sample(*fields)
        if sample.taken_ns and fields == again:
            yield sample._replace(head=sample.head[: sample.key_bytes])


def _io_workers(slab: Slab) -> list[int]:
    return [place for place, process in enumerate(slab.processes()) if process.role == Role.IO]
