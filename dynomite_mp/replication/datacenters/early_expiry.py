"""Keeps the keys and hash fields that another datacenter may have lost to a clock that was ahead.

An early expiry is no write, so no vector shows it. A whole value that is missing such a part claims the same writes as
the complete one, and any datacenter that has taken it can pass it on. But a timestamp is later than those of all merged
entries, so the clock of an entry or a page shows which deadlines may have passed on the way.

Invariant: a value that is missing a key or fields with such deadlines replaces the shard's own value only if it has a
new write, or if the shard has asked its sender for it. Otherwise the shard sends its own value in return. The value
with more fields wins on both sides, so that exchange ends.

Invariant: a hash that may have new writes always brings them. If an operator keeps the shard's fields, they are added.
"""

from collections.abc import Mapping, Sequence

from dynomite_mp.datastore.interface import Datastore, Job
from dynomite_mp.protocol.log.entries import Write
from dynomite_mp.replication.datacenters import reloads
from dynomite_mp.replication.datacenters.repeats import is_removal
from dynomite_mp.replication.datacenters.shipper import Shipper, by_first_key
from dynomite_mp.replication.log.environment import Environment
from dynomite_mp.replication.log.local_copy import LocalCopy


def doubted_until_ms(env: Environment, copy: LocalCopy, source: Shipper, place: int, clock: int) -> int:
    """Return the latest deadline that may have passed early for a value that was sent at that clock, or 0."""
    is_ahead = clock // 1000 > env.wall_ms() + env.limits.skew_ms and reloads.keeps_all_keys(copy)
    return max(reloads.expired_until_ms(env, copy, source, place), clock // 1000 if is_ahead else 0)


def expiring(
    datastore: Datastore, keys: Sequence[bytes], until_ms: int, now_ms: int, least_ms: int = 0
) -> Job[set[bytes]]:
    """Return the keys that have a deadline up to that time, of their own or of a field. It counts only if the key or
    field has at least `least_ms` left."""
    if keys and least_ms:
        ending = set((yield from datastore.expiring(keys, now_ms + least_ms, now_ms)))
        keys = [key for key in keys if key not in ending]
    found = set((yield from datastore.expiring(keys, until_ms, now_ms))) if keys else set()
    if datastore.partial_values is not None and (others := [key for key in keys if key not in found]):
        hashes = yield from datastore.expiring(others, 0)
        found.update((yield from datastore.partial_values.expiring_within(hashes, least_ms, until_ms - now_ms)))
    return found


def incomplete(
    datastore: Datastore, values: Mapping[bytes, Sequence[Write]], until_ms: int, now_ms: int
) -> Job[set[bytes]]:
    """Return the `expiring` keys whose sent values are removals, or have fewer fields."""
    keys = list(removals(datastore, values))
    if datastore.partial_values is not None:
        keys += yield from datastore.partial_values.with_more_fields(values)
    return (yield from expiring(datastore, keys, until_ms, now_ms))


def removals(datastore: Datastore, values: Mapping[bytes, Sequence[Write]]) -> dict[bytes, Sequence[Write]]:
    return {key: value for key, value in values.items() if is_removal(datastore, value)}


def missing_fields(
    datastore: Datastore, values: Mapping[bytes, Sequence[Write]], until_ms: int, now_ms: int, least_ms: int = 0
) -> Job[dict[bytes, list[bytes]]]:
    """Return the fields with a deadline up to that time that the sent hashes are missing. If those may have new writes,
    the number of their fields shows nothing."""
    if datastore.partial_values is None:
        return {}
    return (yield from datastore.partial_values.missing_from(values, least_ms, until_ms - now_ms))


def writes_of(
    datastore: Datastore, fields: Mapping[bytes, Sequence[bytes]], now_ms: int
) -> Job[dict[bytes, list[Write]]]:
    """Return the writes that add these fields of the shard to another value, and leave its key's deadline alone."""
    if datastore.partial_values is None or not fields:
        return {}
    writes = yield from datastore.partial_values.read(fields, now_ms)
    return {key: own[:-1] for key, own in by_first_key(writes).items()}
