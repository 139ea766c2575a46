"""A cache's flushes between datacenters. A flush deletes every value that was stored before its time, anywhere.

A shard stores the time of each overlapping shard's last flush among its origins. Its status and its entries show those
times. So a flush arrives after an overflow of the log too, and through a third datacenter.

Invariants:
- a shard stores a time in the transaction that carries the flush out;
- an entry is merged only behind the flushes that its sender had;
- a sender that is missing a flush contributes no earlier write, and no whole value.
"""

from collections.abc import Iterable, Mapping, Sequence
from functools import partial

from dynomite_mp.datastore.interface import Job
from dynomite_mp.protocol.log.entries import EXPECTED, KEYS, KIND, SENT_VALUE, WANTED, Write, unpack
from dynomite_mp.protocol.log.messages import RemoteStatus
from dynomite_mp.protocol.log.packing import pack
from dynomite_mp.replication.datacenters.origins import Slot, slot
from dynomite_mp.replication.datacenters.positions import Positions
from dynomite_mp.replication.datacenters.write_times import EntryClock, Run
from dynomite_mp.replication.log.environment import Environment
from dynomite_mp.replication.log.later_keys import LaterKeys
from dynomite_mp.replication.log.local_copy import LocalCopy
from dynomite_mp.replication.log.shards import Shard


class Flushes:
    def __init__(
        self, env: Environment, shard: Shard, copy: LocalCopy, positions: Positions, clock: EntryClock
    ) -> None:
        self._clock = clock
        self._env, self._copy, self._shard, self._positions = env, copy, shard, positions
        shards = {positions.place: shard} | {place: one.shard for place, one in positions.remote.items()}
        self._shards = {slot(Slot.FLUSH, place): one for place, one in shards.items()}
        self._owns = {name: env.host.keys_in(one) for name, one in self._shards.items()}
        self._due: dict[int, LaterKeys] = {}
        self.is_ready = False
        """The first due flush needs little more of the log."""

    def latest(self, origins: Mapping[int, int]) -> int:
        return max(self._positions.flushes_in(origins).values(), default=0)

    def hear(self, origins: Mapping[int, int], seen: Mapping[int, int]) -> bool:
        """Take note of another shard's flushes and positions. Return whether this one has carried all of them out."""
        told = self._positions.flushes_in(origins).items()
        new = {name: timestamp for name, timestamp in told if timestamp > self._copy.origins.get(name, 0)}
        for name in new.keys() - self._due.keys():
            step = self._clock.unseen_step(seen.get(self._positions.origin, 0))
            self._due[name] = LaterKeys(self._env, self._copy, new[name], step=step)
        return not new

    def next_job(self) -> Job[None] | None:
        return self._read() if self._due and not self.is_ready else None

    def _read(self) -> Job[None]:
        self.is_ready = next(iter(self._due.values())).read_some()
        yield from self._copy.datastore.pause()

    def take(self) -> Job[tuple[int, int, Write, list[Write]]]:
        """Return the slot, the time, the write and the misses of a flush, for the next transaction."""
        name, later = next(iter(self._due.items()))
        while not later.read_some():
            yield from self._copy.datastore.pause()
        ranges = self._shards[name].ranges
        misses = [one for one in later.misses() if self._owns[name](one[KEYS][0])]
        return name, later.timestamp, later.flush(() if _includes(ranges, self._shard.ranges) else ranges), misses

    def finish(self, name: int) -> None:
        """Remove a due flush after its transaction has run."""
        del self._due[name]
        self.is_ready = False

    def surviving(self, runs: Iterable[Run], theirs: Mapping[int, int], status: RemoteStatus | None) -> list[Run]:
        """Return the writes of an entry that count. `theirs` are its sender's flushes. A whole value becomes an offer,
        so that it is read again. The exception is a sender of release 0.3.0, which never reports a flush."""
        return [(time, self._surviving(writes, time, theirs, status)) for time, writes in runs]

    def _surviving(
        self, writes: Sequence[Write], time: int, theirs: Mapping[int, int], status: RemoteStatus | None
    ) -> Sequence[Write]:
        for name, timestamp in self._positions.flushes_in(self._copy.origins).items():
            if theirs.get(name, 0) < timestamp:
                owns = partial(self._is_flushed, name)
                if status is None or status.first is not None:
                    writes = [_offer(one) if one[KIND] == SENT_VALUE and owns(one[KEYS][0]) else one for one in writes]
                if time < timestamp:
                    writes = [one for one in writes if one[KIND] in (SENT_VALUE, WANTED) or not owns(one[KEYS][0])]
        return writes

    def _is_flushed(self, name: int, key: bytes) -> bool:
        rules = self._copy.datastore.flush_rules
        return rules is not None and self._owns[name](key) and not rules.outlives_flush(key)


def _includes(outer: Sequence[tuple[int, int]], inner: Sequence[tuple[int, int]]) -> bool:
    shared = (min(last, end) - max(first, start) + 1 for first, last in outer for start, end in inner)
    return sum(max(size, 0) for size in shared) == sum(end - start + 1 for start, end in inner)


def _offer(value: Write) -> Write:
    needed_at, _, *others = unpack(value[EXPECTED])
    return SENT_VALUE, 0, value[KEYS], b"", pack((needed_at, (), *others)), 0
