"""How one Redis takes all keys of others at once: by following one, or out of their snapshots."""

from collections.abc import Callable, Mapping, Sequence
from typing import Final

import hiredis

from dynomite_mp.errors import StoreError
from dynomite_mp.proto.redis.replication import Follower, SnapshotOffer
from dynomite_mp.proto.redis.requests import request
from dynomite_mp.store.question import (
    Progress,
    Question,
)
from dynomite_mp.store.redis_asking import (
    MARK,
    ask_all,
    ask_at,
    ask_info,
    ask_one,
    other_sizes,
)

DELAY: Final = "repl-diskless-sync-delay"  # for more copies to come, 5 s mostly
PASSWORD: Final = "masterauth"
AT_ONCE: Final = {"replica-lazy-flush": "yes", "rdb-del-sync-files": "yes"}
"""What the datastore had goes while it answers; so does the file in which the copy came, if it keeps none itself."""
ASIDE: Final = range(1, 16)
"""Databases that keys may gather in while clients use none of them."""


class RedisReplication:
    """A store.dialect.Replication."""

    follower = Follower

    def __init__(self, databases: int = 1) -> None:
        self._databases = databases

    def snapshot(self, is_wanted: Callable[[bytes], bool]) -> SnapshotOffer:
        return SnapshotOffer(is_wanted, self._databases)

    # ---- the one that is copied

    def offset(self) -> Question[int]:
        return int((yield from ask_info("replication")).get(b"master_repl_offset", -1))

    def hurry(self) -> Question[bytes]:
        (found,) = yield from ask_all([("CONFIG", "GET", DELAY)])
        if not isinstance(found, list) or len(found) != 2 or found[1] == b"0":  # there is none, or it does not say
            return b""
        yield from ask_all([("CONFIG", "SET", DELAY, 0)])
        return bytes(found[1])

    def unhurry(self, before: bytes) -> Question[None]:
        yield from ask_all([("CONFIG", "SET", DELAY, before)] if before else [])

    # ---- the one that becomes a copy

    def settings(self) -> Question[Mapping[str, bytes]]:
        before: dict[str, bytes] = {}
        for name in (PASSWORD, *AT_ONCE):
            if found := (yield from ask_one("CONFIG", "GET", name)):
                before[name] = found[1]
        return before

    def follow(self, host: str, port: int, password: str, before: Mapping[str, bytes]) -> Question[None]:
        wanted = {PASSWORD: password, **AT_ONCE}
        for name in before:
            yield from ask_one("CONFIG", "SET", name, wanted[name])
        yield from ask_one("REPLICAOF", host, port)

    def progress(self) -> Question[Progress]:
        info = yield from ask_info("replication")
        return Progress(info.get(b"master_link_status") == b"up", int(info.get(b"slave_repl_offset", -1)))

    def unfollow(self) -> Question[None]:
        yield from ask_one("REPLICAOF", "NO", "ONE")

    def restore(self, before: Mapping[str, bytes]) -> Question[None]:
        for name, value in before.items():
            yield from ask_one("CONFIG", "SET", name, value)

    # ---- databases that nobody uses

    def open_aside(self) -> Question[int]:
        if (yield from other_sizes(self._databases)):
            raise StoreError("the own datastore has keys in other databases than 0")
        for place in ASIDE:
            select, size, _ = yield from ask_at(place, request("DBSIZE"), 1)
            if isinstance(select, hiredis.ReplyError):
                break
            if size == 0:
                yield from ask_at(place, request("SET", MARK, ""), 1)
                return place
        raise StoreError("the own datastore has no free database to gather keys in")

    def put_aside(self, place: int, keys: Sequence[bytes], commands: bytes) -> Question[None]:
        replies = yield from ask_at(place, commands, len(keys))
        for key, reply in zip(keys, replies[1:-1], strict=True):
            if isinstance(reply, hiredis.ReplyError):
                raise StoreError(f"the datastore refuses {key[:100]!r}: {reply}")

    def swap_aside(self, place: int) -> Question[None]:
        """The mark too: what is to go has it then."""
        marked = ("DEL", MARK), ("SELECT", 0), ("SET", MARK, ""), ("SWAPDB", 0, place)
        replies = yield from ask_all([("MULTI",), ("SELECT", place), *marked, ("EXEC",)])
        if isinstance(replies[-1], hiredis.ReplyError) or isinstance(replies[-1][-1], hiredis.ReplyError):
            raise StoreError(f"the own datastore cannot swap databases: {replies[-1]}")

    def clear_aside(self) -> Question[None]:
        for place in ASIDE:
            select, has_mark, _ = yield from ask_at(place, request("EXISTS", MARK), 1)
            if isinstance(select, hiredis.ReplyError):
                return
            if has_mark == 1:
                yield from ask_at(place, request("FLUSHDB", "ASYNC"), 1)
