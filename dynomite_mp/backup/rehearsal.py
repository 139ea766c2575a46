"""Finds out whether a cluster will take a transfer, before any of its keys is deleted or overwritten.

The cluster itself answers, so the rehearsal needs no copy of the rules for users and for formats. It sends only
requests that change no key:

    UNLINK of names that do not exist      the user may delete, and every shard has its quorum
    the same under each rule of `homes`    the home datacenter of the keys can be reached
    RESTORE of an invalid payload          the user may write that key; the rights are checked before the payload
    the same in every shard                no datastore is full
    a value that has expired already       the datastore takes that kind of value; it is sent under a scratch name
    DUMP of the first key                  the user may read, if the result is to be verified
    a library that registers no function   its code runs, and no other library has one of its functions
"""

import itertools
import secrets
import time
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from dynomite_mp.backup import libraries, values
from dynomite_mp.backup.cluster import Member
from dynomite_mp.backup.connection import Words, is_error
from dynomite_mp.backup.create import doubts
from dynomite_mp.backup.progress import Problems, Progress
from dynomite_mp.backup.proof import Proof
from dynomite_mp.backup.rdb_file import Batch, version_of
from dynomite_mp.backup.target import MemcachedTarget, RedisTarget, Tally, Target
from dynomite_mp.errors import BackupError, StoreError
from dynomite_mp.membership.continuum import Continuum
from dynomite_mp.protocol.redis.snapshot import RdbEntry

PAST_MS: Final = 1_000_000_000_000
TRIED_NAMES: Final = 100_000  # a prefix with a whole hash tag never reaches a second shard
KEY_OVERHEAD_BYTES: Final = 16  # less than any server needs, so that no transfer that fits is refused
LARGE_BYTES: Final = 1 << 16
MIB: Final = 1 << 20
POLL_S: Final = 0.2
OTHER_USER: Final = "name another user with --user and --password-file"


def _owners(members: Sequence[Member], tokens: Sequence[int]) -> list[tuple[Member, ...]]:
    """Return for each token its owner in every rack."""
    racks: dict[tuple[str, str], list[Member]] = {}
    for member in members:
        racks.setdefault((member.datacenter, member.rack), []).append(member)
    rings = [(rack, Continuum([member.tokens for member in rack])) for rack in racks.values()]
    return [tuple(rack[ring.owner(token)] for rack, ring in rings) for token in tokens]


def _await_datacenters(target: Target, progress: Progress) -> None:
    """Wait for the writes that other datacenters report as queued. Under fan-out, no position shows them."""
    begun_s = time.monotonic()
    while name := target.cluster.awaited_datacenter((time.monotonic() - begun_s) * 1000):
        progress.note(f"waiting for the writes of the datacenter {name}")
        time.sleep(POLL_S)


def _stale_listing(target: Target, progress: Progress) -> str:
    cluster = target.cluster
    proof = Proof(cluster, cluster.contact.datacenter, progress, skips_leaderless=False)
    if target.consistency != "DC_ONE" and not cluster.is_memcached:
        return proof.obstacle(reads_by_quorum=True)
    if isinstance(target, MemcachedTarget):
        stale = doubts(cluster, rack := target.listed_rack())
    else:
        rack = [one for one in cluster.neighbours() if one.rack == cluster.contact.rack]
        stale = doubts(cluster, [cluster.contact])  # the other admin ports may listen on loopback
    return "; ".join(f"{one.address}: {why}" for one, why in (stale or proof.stale(rack)).items())


def check_listing(target: Target, progress: Progress, *, replaces: bool) -> BackupError | None:
    """Wait until a listing has all acknowledged keys. If that fails, return the error for an empty listing.

    With `replaces`, raise an error instead, because only listed keys are deleted.
    """
    cluster = target.cluster
    if len(cluster.members) == 1:
        return None
    _await_datacenters(target, progress)
    if (why := cluster.remote_doubt()) and replaces:
        raise BackupError(
            f"{cluster.contact.address}: {why}, so --replace would leave the keys that only that datacenter has",
            "start or reconnect its nodes, or remove them with `topology apply --lost`, or use FLUSHALL instead",
        )
    if not (why := why or _stale_listing(target, progress)):
        return None
    risk = f"the cluster may have keys that {cluster.contact.address} cannot list ({why})"
    if replaces:
        raise BackupError(
            f"{risk}, and --replace would leave them",
            "name a node that is in sync, or reconnect the other nodes, or remove them with `topology apply --lost`",
        )
    return BackupError(risk, "name a node that is in sync, or give --merge to overwrite any keys with the same names")


class Rehearsal:
    """Raises BackupError if the whole transfer would fail. `tally` counts the keys that would be written, or not."""

    def __init__(self, target: Target, *, verifies: bool) -> None:
        self.tally = Tally()
        self._target = target
        self._scratch = f":dynomite-mp:{secrets.token_hex(8)}".encode()
        self._refusals: dict[tuple[int, int, int], str] = {}  # by the type, version and size class of a payload
        self._largest_tried = 0
        self._verifies = verifies
        self._tokens = sorted({token for member in target.cluster.members for token in member.tokens})
        self._owners = _owners(target.cluster.members, self._tokens)  # of the range that ends at each token
        self._range_bytes = [0] * len(self._tokens)
        self._undeletable = self._tried_deleting(0, b"")
        self._homed_prefixes = target.cluster.homed_prefixes()
        self._tried_homes = {(0, b"")}
        self._has_key_patterns = bool(self._undeletable or self._unwritable(0, [self._scratch]))

    def write(self, batch: Batch) -> None:
        batch = [entry for entry in batch if entry.dump]
        if self._verifies and batch and not self.tally.written:
            self._target.fetch(batch[0].database, [batch[0].key])
        for database, group in itertools.groupby(batch if self._has_key_patterns else (), lambda one: one.database):
            self._check_rights(database, [entry.key for entry in group])
        for entry in batch:
            self._check_home(entry.database, entry.key)
            if why := self._objection(entry):
                self.tally.failed.add_key(entry.database, entry.key, why)
            else:
                self.tally.written += 1
                if (index := self._range_of(entry.database, entry.key)) is not None:
                    self._range_bytes[index] += len(entry.key) + len(entry.dump) + KEY_OVERHEAD_BYTES

    def delete(self, database: int, keys: Sequence[bytes]) -> None:
        if "' command" in self._undeletable:
            raise BackupError(f"the cluster refuses to delete keys: {self._undeletable}", OTHER_USER)
        if self._has_key_patterns:
            self._check_rights(database, keys)
        for key in keys:
            self._check_home(database, key)

    def load_libraries(self, codes: Iterable[bytes]) -> None:
        if not (codes := list(dict.fromkeys(codes))) or not isinstance(self._target, RedisTarget):
            return
        if why := next(self._denied([("FUNCTION", "LOAD", "no library")]), ""):
            raise BackupError(f"the cluster refuses function libraries: {why}", OTHER_USER)
        libraries.check(self._target.call, codes)
        if self._verifies:
            self._target.libraries()

    def check_memory(self) -> None:
        """Refuse keys that cannot fit into one of their owners. A database or a hash tag has one owner in a rack."""
        for member, datastore in self._target.cluster.datastores().items():
            size_bytes = sum(itertools.compress(self._range_bytes, (member in owners for owners in self._owners)))
            if 0 < datastore.limit_bytes < size_bytes:
                raise BackupError(
                    f"the keys of {member.address} need at least {size_bytes / MIB:.0f} MiB, but its datastore has"
                    f" {datastore.limit_bytes / MIB:.0f} MiB",
                    "raise datastore_maxmemory_bytes or memcached_memory_bytes, or add nodes",
                )

    def check_room(self) -> None:
        """Refuse a cluster with a shard that is full now. That matters if the transfer deletes nothing first."""
        probes: list[Words] = [("RESTORE", name, 0, "no payload") for name in self._names_in_all_shards(0, b"")]
        if any(why.startswith("OOM") for why in self._denied([("SELECT", 0), *probes], or_full=True)):
            raise BackupError(
                "a datastore of the cluster is full, and refuses writes",
                "delete keys, raise its memory limit, or add nodes",
            )

    def _range_of(self, database: int, key: bytes) -> int | None:
        token = self._target.token_of(database, key)
        return None if token is None else bisect_left(self._tokens, token) % len(self._tokens)

    def _names_in_all_shards(self, database: int, prefix: bytes) -> list[bytes]:
        """The names are random, because FNV and CRC16 map numbered names to a small part of the token ring."""
        names: dict[int | None, bytes] = {}
        for _ in range(1 if database else TRIED_NAMES):
            name = b"%b.dynomite-mp.%b" % (prefix, secrets.token_hex(8).encode())
            names[self._range_of(database, name)] = name
            if len(names) == len(self._tokens):
                break
        return list(names.values())

    def _objection(self, entry: RdbEntry) -> str:
        try:
            values.decoded(entry.dump)
        except StoreError as error:
            return str(error)
        if why := self._target.objection(entry):
            return why
        size_bytes = self._target.size_of(entry)
        kind = entry.dump[0], version_of(entry.dump), size_bytes.bit_length()
        # A limit on the size, such as memcached's, may lie within a size class.
        is_largest = size_bytes > max(self._largest_tried, LARGE_BYTES)
        if kind not in self._refusals or (is_largest and not self._refusals[kind]):
            self._largest_tried = max(self._largest_tried, size_bytes)
            name = entry.key + self._scratch if self._has_key_patterns else self._scratch
            # A scratch name that is not allowed, or memory that is full now, says nothing about the value.
            cannot_try = self._unwritable(entry.database, [name], or_full=True)
            sample = self._target.renamed(entry, name, PAST_MS)
            self._refusals[kind] = "" if cannot_try else self._tried([sample])
        return self._refusals[kind]

    def _check_home(self, database: int, key: bytes) -> None:
        """A key's home depends on its database and on the first rule whose prefix it has."""
        prefix = next(filter(key.startswith, self._homed_prefixes), b"")
        if (database, prefix) not in self._tried_homes:
            self._tried_homes.add((database, prefix))
            self._tried_deleting(database, prefix)

    def _tried_deleting(self, database: int, prefix: bytes) -> str:
        """Delete a scratch name in every shard. Raise BackupError if one stays unavailable."""
        return self._tried([RdbEntry(database, name, b"") for name in self._names_in_all_shards(database, prefix)])

    def _tried(self, batch: Batch) -> str:
        """Write entries in the usual way, without counting them. Return the first refusal, or ""."""
        counted, self._target.tally = self._target.tally, Tally(failed=(failed := Problems()))
        try:
            self._target.write([batch])
        finally:
            self._target.tally = counted
        return failed.last_reason

    def _check_rights(self, database: int, keys: Sequence[bytes]) -> None:
        if why := self._unwritable(database, keys):
            raise BackupError(f"the cluster refuses to write some of the keys: {why}", OTHER_USER)

    def _unwritable(self, database: int, keys: Sequence[bytes], *, or_full: bool = False) -> str:
        commands: list[Words] = [("SELECT", database), *(("RESTORE", key, 0, "no payload") for key in keys)]
        return next(self._denied(commands, or_full=or_full), "")

    def _denied(self, commands: Sequence[Words], *, or_full: bool = False) -> Iterator[str]:
        if isinstance(self._target, RedisTarget):  # memcached has no users
            errors = map(str, filter(is_error, self._target.ask(commands)))
            yield from (text for text in errors if text.startswith(("NOPERM", "OOM") if or_full else "NOPERM"))
