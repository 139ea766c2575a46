"""Maps command ids to names, and to the `redis_req_*` fields of `/info`.

Netflix Dynomite has sixteen kinds. Where its own sorting contradicts the name (set commands and SETBIT count as
`redis_req_set`, `redis_req_sets` never moves, half of the hash and list commands are `other`) the name is followed.
Kept from it: LREM and SUNION, the expensive ones, count twice, under their own name and under their type.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from dynomite_mp.protocol.memcache import commands as memcache
from dynomite_mp.protocol.redis.commands import COMMANDS, command_class

_ROWS: Final = (*COMMANDS, *memcache.COMMANDS)
COMMAND_NAMES: Final = tuple(row.name for row in _ROWS)
CLASS_OF_COMMAND: Final = {command_id: command_class(row) for command_id, row in enumerate(_ROWS, start=1)}
_MEMCACHE_WORDS: Final = dict(enumerate(map(memcache.word_of, memcache.COMMANDS), start=len(COMMANDS) + 1))

KINDS: Final = (
    "get",
    "set",
    "del",
    "incr_decr",
    "keys",
    "mget",
    "scan",
    "sort",
    "lreqm",
    "sunion",
    "ping",
    "lists",
    "sets",
    "hashes",
    "sortedsets",
    "other",
)

_NAMES: Final[Mapping[str, str]] = {
    "get": "get mc:get mc:mg",
    "set": "set setex psetex setnx mc:set mc:ms",
    "del": "del unlink mc:delete mc:md",
    "incr_decr": "incr decr incrby decrby incrbyfloat mc:incr mc:decr mc:ma",
    "keys": "keys",
    "mget": "mget",
    "scan": "scan",
    "sort": "sort sort_ro",
    "lreqm": "lrem",
    "sunion": "sunion",
    "ping": "ping",
    "lists": "lindex linsert llen lmove lmpop lpop lpos lpush lpushx lrange lrem lset ltrim rpop rpoplpush rpush "
    "rpushx blmove blmpop blpop brpop brpoplpush",
    "sets": "sadd scard sdiff sdiffstore sinter sintercard sinterstore sismember smembers smismember smove spop "
    "srandmember srem sscan sunion sunionstore",
    "hashes": "hdel hexists hget hgetall hincrby hincrbyfloat hkeys hlen hmget hmset hrandfield hscan hset hsetnx "
    "hstrlen hvals",
    "sortedsets": "zadd zcard zcount zdiff zdiffstore zincrby zinter zintercard zinterstore zlexcount zmpop zmscore "
    "zpopmax zpopmin zrandmember zrange zrangebylex zrangebyscore zrangestore zrank zrem zremrangebylex "
    "zremrangebyrank zremrangebyscore zrevrange zrevrangebylex zrevrangebyscore zrevrank zscan zscore zunion "
    "zunionstore bzmpop bzpopmax bzpopmin",
}

KINDS_OF_NAME: Final[Mapping[str, tuple[str, ...]]] = {
    name: tuple(kind for kind in KINDS if name in _NAMES.get(kind, "").split())
    for names in _NAMES.values()
    for name in names.split()
}


def memcache_requests(counts: Sequence[int]) -> dict[str, int]:
    """Return the request count of each memcached command that was used. `counts` is indexed by command id."""
    found: dict[str, int] = {}
    for command_id, count in enumerate(counts):
        if count and (word := _MEMCACHE_WORDS.get(command_id)):
            found[word] = found.get(word, 0) + count
    return dict(sorted(found.items()))


def counts_by_kind(command_names: Iterable[str], counts: Sequence[int]) -> dict[str, int]:
    """`counts[i]` is how often the i-th of the names, counted from 1, was asked for; id 0 is no known command."""
    by_kind = dict.fromkeys(KINDS, 0)
    for command_id, name in enumerate(command_names, start=1):
        if command_id >= len(counts):
            break
        for kind in KINDS_OF_NAME.get(name, ("other",)):
            by_kind[kind] += counts[command_id]
    return by_kind
