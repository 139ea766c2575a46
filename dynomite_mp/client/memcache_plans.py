"""Calls of a memcached library as requests: a command is the name of its method, and the method's arguments."""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from itertools import chain
from typing import Any, Final

from dynomite_mp.client.batches import Request
from dynomite_mp.client.calls import Command
from dynomite_mp.client.gateway import Merge, Pieces
from dynomite_mp.client.ring import Replicas, Ring
from dynomite_mp.client.shapes import Args, Shape
from dynomite_mp.protocol.redis.commands import KeySpec

FIRST: Final = KeySpec("range", 1, 1, 1)


@dataclass(frozen=True, slots=True)
class OfMany(Shape):
    """Its first argument holds the keys."""

    def keys_in(self, args: Args) -> Args:
        return list(args[1])


def _shapes(names: str, kind: type[Shape], keys: KeySpec, is_read: bool, may_resend: bool) -> dict[str, Shape]:
    return {name: kind(name.upper(), keys, is_read, not is_read, may_resend) for name in names.split()}


SHAPES: Final = {
    **_shapes("get gets", Shape, FIRST, True, True),
    **_shapes("set delete touch gat gats", Shape, FIRST, False, True),
    **_shapes("add replace append prepend cas incr decr", Shape, FIRST, False, False),
    **_shapes("get_many gets_many multi_get", OfMany, FIRST, True, True),
    **_shapes("set_many delete_many", OfMany, FIRST, False, True),
    **_shapes("version stats", Shape, KeySpec("none"), True, True),
    **_shapes("flush_all", Shape, KeySpec("none"), False, True),
}


class MemcachePlans:
    """A gateway.Planner. `prefix` is what the library puts before each key."""

    def __init__(self, prefix: bytes, is_direct: bool) -> None:
        self._prefix = prefix
        self._is_direct = is_direct

    def shape_of(self, args: Args) -> Shape:
        return SHAPES[args[0]]

    def plan(self, ring: Ring, args: Args, options: dict[str, Any]) -> Request | Pieces:
        shape = SHAPES[args[0]]
        if shape.name == "FLUSH_ALL" and self._is_direct:
            return [Request(args, options, shape, share, True) for share in ring.cover()], all
        if not isinstance(shape, OfMany):
            return Request(args, options, shape, self.replicas_of(ring, [(args, options)]), len(args) == 1)
        keys: dict[Replicas, list[Any]] = {}
        for key in args[1]:
            keys.setdefault(self._of_key(ring, key), []).append(key)
        shares = [{key: args[1][key] for key in own} if shape.name == "SET_MANY" else own for own in keys.values()]
        pieces = [
            Request((args[0], share, *args[2:]), options, shape, replicas)
            for replicas, share in zip(keys, shares, strict=True)
        ]
        merges: dict[str, Merge] = {
            "SET_MANY": lambda failed: [key for own in failed for key in own],
            "DELETE_MANY": all,
            "MULTI_GET": partial(_in_order, args[1], shares),
        }
        return pieces, merges.get(shape.name, lambda found: {key: one[key] for one in found for key in one})

    def replicas_of(self, ring: Ring, commands: Sequence[Command]) -> Replicas:
        keys = (key for args, _ in commands for key in SHAPES[args[0]].keys_in(args))
        return next((self._of_key(ring, key) for key in keys), None) or ring.of_any()

    def _of_key(self, ring: Ring, key: object) -> Replicas:
        if not isinstance(key, str | bytes):
            return ring.of_any()  # the library will refuse it with its own error
        return ring.of_key(self._prefix + (key.encode(errors="replace") if isinstance(key, str) else key))


def _in_order(keys: Args, shares: list[Any], replies: list[Any]) -> tuple[Any, ...]:
    found = dict(zip(chain.from_iterable(shares), chain.from_iterable(replies), strict=True))
    return tuple(found[key] for key in keys)
