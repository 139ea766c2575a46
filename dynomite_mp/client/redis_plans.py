"""Redis commands as requests: to the owner of the first key, cut by owner, or to each share of all keys."""

from collections.abc import Sequence
from functools import partial
from itertools import chain
from typing import Any, Final

from dynomite_mp.client.batches import Request
from dynomite_mp.client.calls import Command
from dynomite_mp.client.errors import DynoUnsupportedError
from dynomite_mp.client.gateway import Merge, Pieces
from dynomite_mp.client.ring import Replicas, Ring
from dynomite_mp.client.shapes import Args, Shape, shape_of

PLACES: Final = 4096  # in a cursor, for the share and for the rack
OF_A_CONNECTION: Final = {
    "SELECT": "give db= to the client",
    "MULTI": "use pipeline(transaction=True)",
    "WATCH": "use pipeline()",
    **dict.fromkeys(("SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE"), "use pubsub()"),
}
OF_EACH_NODE: Final[dict[str, Merge]] = {"DBSIZE": sum, "KEYS": lambda lists: list(chain.from_iterable(lists))}
OF_EACH_DATASTORE: Final[dict[str, Merge]] = {
    **dict.fromkeys(("FLUSHDB", "FLUSHALL", "SCRIPT FLUSH"), all),
    "SCRIPT LOAD": lambda names: names[0],
    "SCRIPT EXISTS": lambda lists: [all(answers) for answers in zip(*lists, strict=True)],
}
"""Nodes bring these to all themselves."""


class RedisPlans:
    """A gateway.Planner."""

    shape_of = staticmethod(shape_of)

    def __init__(self, encoder: Any, database: int, is_direct: bool) -> None:
        self._encode = encoder.encode
        self._encoding = encoder.encoding, encoder.encoding_errors
        self._database = database
        self._merges = OF_EACH_NODE | (OF_EACH_DATASTORE if is_direct else {})

    def plan(self, ring: Ring, args: Args, options: dict[str, Any]) -> Request | Pieces:
        shape = shape_of(args)
        if shape.name in OF_A_CONNECTION:
            why = f"{shape.name} would change a connection that others use; {OF_A_CONNECTION[shape.name]}"
            raise DynoUnsupportedError(why)
        if self._database:
            return Request(args, options, shape, ring.of_database(self._database))
        keys = shape.keys_in(args)
        if not keys:
            return self._keyless(ring, shape, args, options)
        if len(keys) > 1 and shape.merge != "none" and (len(args) - 1) % shape.keys.step == 0:
            return self._by_owner(ring, shape, args, keys)
        return Request(args, options, shape, ring.of_key(self.bytes_of(keys[0])))

    def replicas_of(self, ring: Ring, commands: Sequence[Command]) -> Replicas:
        if self._database:
            return ring.of_database(self._database)
        keys = (key for args, _ in commands for key in shape_of(args).keys_in(args))
        return next((ring.of_key(self.bytes_of(key)) for key in keys), None) or ring.of_any()

    def bytes_of(self, key: Any) -> bytes:
        return key.encode(*self._encoding) if type(key) is str else bytes(self._encode(key))

    def _by_owner(self, ring: Ring, shape: Shape, args: Args, keys: Args) -> Request | Pieces:
        places: dict[Replicas, list[int]] = {}
        for place, key in enumerate(keys):
            places.setdefault(ring.of_key(self.bytes_of(key)), []).append(place)
        step = shape.keys.step
        pieces = [
            Request((args[0], *(args[1 + at * step + more] for at in own for more in range(step))), {}, shape, replicas)
            for replicas, own in places.items()
        ]
        if len(pieces) == 1:
            return pieces[0]
        merges: dict[str, Merge] = {"sum": sum, "ok": all, "array": partial(_stitched, list(places.values()))}
        return pieces, merges[shape.merge]

    def _keyless(self, ring: Ring, shape: Shape, args: Args, options: dict[str, Any]) -> Request | Pieces:
        if ring.scans_each_node and shape.name == "SCAN":
            return _page(ring.cover(), shape, args, options)
        if ring.scans_each_node and shape.name in self._merges:
            return [Request(args, options, shape, share, True) for share in ring.cover()], self._merges[shape.name]
        return Request(args, options, shape, ring.of_any(), True)


def _stitched(places: list[list[int]], replies: list[Any]) -> list[Any]:
    found: list[Any] = [None] * sum(map(len, places))
    for own, values in zip(places, replies, strict=True):
        for place, value in zip(own, values, strict=True):
            found[place] = value
    return found


def _page(shares: list[Replicas], shape: Shape, args: Args, options: dict[str, Any]) -> Pieces:
    """One share after the other. A cursor is of one datastore, so a share that has begun stays with its rack."""
    inner, rest = divmod(int(args[1]), PLACES * PLACES)
    share, rack = divmod(rest, PLACES)
    if share >= len(shares) or rack >= len(shares[share].near):
        raise DynoUnsupportedError("the cursor is of another client or topology; scan again from 0")
    owners = shares[share].near
    if not inner:
        rack = next((place for place, pool in enumerate(owners) if pool.is_active), 0)

    def with_cursor(replies: list[Any]) -> tuple[int, Any]:
        after, keys = replies[0]
        return (int(after) * PLACES + share) * PLACES + rack if int(after) else (share + 1) % len(shares) * PLACES, keys

    return [Request((args[0], inner, *args[2:]), options, shape, Replicas([owners[rack]]), True)], with_cursor
