"""The ACL categories of commands, as COMMAND of Redis 8.8 and Valkey 9.1 reports them.

`read` and `write` follow from the command table, and `slow` is what is not `fast`. Commands that a node refuses are
listed too, because `admin_commands` and `cluster_mode` serve some of them.
"""

from collections.abc import Mapping
from functools import cache
from typing import Final

from dynomite_mp.protocol.redis.commands import COMMANDS, command_of
from dynomite_mp.protocol.redis.databases import unaddressed
from dynomite_mp.protocol.redis.transaction_commands import words_in
from dynomite_mp.protocol.redis.transactions import READ

LISTED: Final = """
@admin acl|deluser acl|dryrun acl|getuser acl|list acl|load acl|log acl|save acl|setuser acl|users bgrewriteaof bgsave
    client|kill client|list client|no-evict client|pause client|unblock client|unpause cluster|addslots
    cluster|addslotsrange cluster|bumpepoch cluster|count-failure-reports cluster|delslots cluster|delslotsrange
    cluster|failover cluster|flushslots cluster|forget cluster|meet cluster|replicas cluster|replicate cluster|reset
    cluster|saveconfig cluster|set-config-epoch cluster|setslot cluster|slaves commandlog|get commandlog|len
    commandlog|reset config|get config|resetstat config|rewrite config|set debug failover lastsave latency|doctor
    latency|graph latency|histogram latency|history latency|latest latency|reset module|list module|load module|loadex
    module|unload monitor pfdebug pfselftest psync replconf replicaof role save shutdown slaveof slowlog|get slowlog|len
    slowlog|reset sync
@bitmap bitcount bitfield bitfield_ro bitop bitpos getbit setbit
@blocking blmove blmpop blpop brpop brpoplpush bzmpop bzpopmax bzpopmin wait waitaof xread xreadgroup
@connection asking auth client|caching client|capa client|getname client|getredir client|help client|id
    client|import-source client|info client|kill client|list client|no-evict client|no-touch client|pause client|reply
    client|setinfo client|setname client|tracking client|trackinginfo client|unblock client|unpause command
    command|count command|docs command|getkeys command|getkeysandflags command|help command|info command|list dyno
    dyno_config:conn_consistency echo hello ping quit readonly readwrite reset select sentinel wait waitaof
@dangerous acl|deluser acl|dryrun acl|getuser acl|list acl|load acl|log acl|save acl|setuser acl|users bgrewriteaof
    bgsave client|kill client|list client|no-evict client|pause client|unblock client|unpause cluster|addslots
    cluster|addslotsrange cluster|bumpepoch cluster|count-failure-reports cluster|delslots cluster|delslotsrange
    cluster|failover cluster|flushslots cluster|forget cluster|meet cluster|replicas cluster|replicate cluster|reset
    cluster|saveconfig cluster|set-config-epoch cluster|setslot cluster|slaves commandlog|get commandlog|len
    commandlog|reset config|get config|resetstat config|rewrite config|set debug failover flushall flushdb info keys
    lastsave latency|doctor latency|graph latency|histogram latency|history latency|latest latency|reset migrate
    module|list module|load module|loadex module|unload monitor pfdebug pfselftest psync replconf replicaof restore
    restore-asking role save shutdown slaveof slowlog|get slowlog|len slowlog|reset sort sort_ro swapdb sync
@fast append asking auth bitfield_ro bzpopmax bzpopmin dbsize decr decrby delifeq discard echo exists expire expireat
    expiretime get getbit getdel getex getset hdel hello hexists hexpire hexpireat hexpiretime hget hgetdel hgetex
    hincrby hincrbyfloat hlen hmget hmset hpersist hpexpire hpexpireat hpexpiretime hpttl hset hsetex hsetnx hstrlen
    httl incr incrby incrbyfloat lastsave llen lolwut lpop lpush lpushx mget move multi persist pexpire pexpireat
    pexpiretime pfadd ping pttl publish quit readonly readwrite renamenx reset role rpop rpush rpushx sadd scard select
    setnx sismember smismember smove spop spublish srem strlen swapdb time touch ttl type unlink unwatch watch xack xadd
    xautoclaim xclaim xdel xlen xsetid zadd zcard zcount zincrby zlexcount zmscore zpopmax zpopmin zrank zrem zrevrank
    zscore
@geo geoadd geodist geohash geopos georadius georadius_ro georadiusbymember georadiusbymember_ro geosearch
    geosearchstore
@hash hdel hexists hexpire hexpireat hexpiretime hget hgetall hgetdel hgetex hincrby hincrbyfloat hkeys hlen hmget hmset
    hpersist hpexpire hpexpireat hpexpiretime hpttl hrandfield hscan hset hsetex hsetnx hstrlen httl hvals
@hyperloglog pfadd pfcount pfdebug pfmerge pfselftest
@keyspace copy dbsize del dump exists expire expireat expiretime flushall flushdb keys migrate move object|encoding
    object|freq object|help object|idletime object|refcount persist pexpire pexpireat pexpiretime pttl randomkey rename
    renamenx restore restore-asking scan swapdb touch ttl type unlink
@list blmove blmpop blpop brpop brpoplpush lindex linsert llen lmove lmpop lpop lpos lpush lpushx lrange lrem lset ltrim
    rpop rpoplpush rpush rpushx sort sort_ro
@pubsub psubscribe publish pubsub|channels pubsub|numpat pubsub|numsub pubsub|shardchannels pubsub|shardnumsub
    punsubscribe spublish ssubscribe subscribe sunsubscribe unsubscribe
@scripting eval eval_ro evalsha evalsha_ro fcall fcall_ro function|delete function|dump function|flush function|help
    function|kill function|list function|load function|restore function|stats script|debug script|exists script|flush
    script|help script|kill script|load script|show
@set sadd scard sdiff sdiffstore sinter sintercard sinterstore sismember smembers smismember smove sort sort_ro spop
    srandmember srem sscan sunion sunionstore
@sortedset bzmpop bzpopmax bzpopmin sort sort_ro zadd zcard zcount zdiff zdiffstore zincrby zinter zintercard
    zinterstore zlexcount zmpop zmscore zpopmax zpopmin zrandmember zrange zrangebylex zrangebyscore zrangestore zrank
    zrem zremrangebylex zremrangebyrank zremrangebyscore zrevrange zrevrangebylex zrevrangebyscore zrevrank zscan zscore
    zunion zunionstore
@stream xack xadd xautoclaim xclaim xdel xgroup|create xgroup|createconsumer xgroup|delconsumer xgroup|destroy
    xgroup|help xgroup|setid xinfo|consumers xinfo|groups xinfo|help xinfo|stream xlen xpending xrange xread xreadgroup
    xrevrange xsetid xtrim
@string append decr decrby delifeq get getdel getex getrange getset incr incrby incrbyfloat lcs mget mset msetnx psetex
    set setex setnx setrange strlen substr
@transaction discard exec multi unwatch watch
"""
QUICK: Final = frozenset(
    {"del", "dyno:await", "getrange", "hgetall", "lmove", "lrange", "mset", "psetex", "rpoplpush", "set", "setex"}
    | {"blmove", "blpop", "brpop", "brpoplpush"}  # they never block in a datastore
)
"""Not in the category `fast`, but their time is bounded by the size of their arguments or of one value."""


@cache
def categories() -> Mapping[str, frozenset[str]]:
    """Names of commands, by category."""
    found = {name: frozenset(members) for name, *members in map(str.split, LISTED.split("@")[1:])}
    rows = [row for row in COMMANDS if row.tested_by != "between_nodes"]
    found["all"] = frozenset(row.name for row in rows)
    found["slow"] = found["all"] - found["fast"]
    found["json"] = frozenset(row.name for row in rows if row.name.startswith("json."))
    for access in ("read", "write"):
        found[access] = frozenset(row.name for row in rows if row.access == access and row.resp3_shape != "script")
    return found


def may_hang(command: bytes) -> bool:
    """Whether a request between nodes, or a command of its transaction, is not known to be quick."""
    name, *words = words_in(unaddressed(command)[1])
    if name.upper() == b"DYNO:UNIT":
        return any(not one.startswith(b"*") or may_hang(one) for one in words[int(words[0]) + 3 :])
    text = name.decode(errors="replace").lower()
    return text not in QUICK and text not in categories()["fast"]


def depends_on_data(command: bytes) -> bool:
    """Whether a request between nodes has the class `lead`, so that the data decides what it writes."""
    words = words_in(unaddressed(command)[1])
    if words[0].upper() == b"DYNO:UNIT":
        return words[int(words[1]) + 2] != READ
    if (row := command_of(words)) is None or (rule := row.leader_if) is None:
        return row is None or row.conflict == "lead"
    return any(word.lower().decode("latin-1") in rule.words for word in words[rule.first :]) != rule.is_unless
