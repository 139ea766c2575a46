"""Every write command that is served, with arguments for clients that race on the same few keys.

A line is `NAME[/VARIANT] TEMPLATE`. The variant names options with which the replicas treat the command differently: a
SET with NX is not decided where a plain one is. Templates are those of `command_rows`, their words those of
`write_pairs`. A line `@kind` opens the commands of one type of value; `@any` are those that overwrite, move or
expire a key of whatever type.

Members, fields and scores are few, so that commands of different clients meet in them.
"""

ROWS = """\
@any
set                 key value [EX ttl|PX ttlms|EXAT future]
set/if              key value <NX|XX|GET|XX GET> [EX ttl]
set/keepttl         key value KEEPTTL
setex               key ttl value
psetex              key ttlms value
mset                key value other value
del                 key [other]
unlink              key [other]
restore             key <0|ttlms> dump REPLACE
restore/new         key 0 dump
rename              key other
renamenx            key other
copy                key other [REPLACE]
expire              key ttl [NX|XX|GT|LT]
expire/past         key -1
pexpire             key ttlms [NX|XX|GT|LT]
expireat            key future [NX|XX|GT|LT]
pexpireat           key futurems [NX|XX|GT|LT]
persist             key
eval                script 1 key member
@string
append              key digit
decr                key
decrby              key int
delifeq             key digit
getdel              key
getex               key <EX ttl|PX ttlms|EXAT future|PERSIST>
getset              key value
incr                key
incrby              key int
incrbyfloat         key float
msetnx              key value other value
setnx               key value
setrange            key offset digit
bitfield            key <SET u8 offset int|INCRBY u4 offset int|OVERFLOW SAT INCRBY i5 offset int>
bitop               <AND|OR|XOR> key key other
setbit              key offset <0|1>
evalsha             sha 1 key member
fcall               pairs_step 1 key member
@hyperloglog
pfadd               key {member}
pfmerge             key other
@hash
hdel                key {field}
hexpire             key ttl FIELDS 1 field
hexpireat           key future FIELDS 1 field
hgetdel             key FIELDS 1 field
hgetex              key <EX ttl|PX ttlms|PERSIST> FIELDS 1 field
hincrby             key field int
hincrbyfloat        key field float
hmset               key {field int}
hpersist            key FIELDS 1 field
hpexpire            key ttlms FIELDS 1 field
hpexpireat          key futurems FIELDS 1 field
hset                key {field int}
hsetex              key [EX ttl|PX ttlms|KEEPTTL] FIELDS 1 field int
hsetex/if           key <FNX|FXX> [EX ttl] FIELDS 1 field int
hsetnx              key field int
@list
linsert             key <BEFORE|AFTER> member member
lmove               key other <LEFT|RIGHT> <LEFT|RIGHT>
lmpop               1 key <LEFT|RIGHT> [COUNT count]
lpop                key [count]
lpush               key {member}
lpushx              key member
lrem                key <0|1|-1> member
lset                key index member
ltrim               key <0|1> <-1|-2|9>
rpop                key [count]
rpoplpush           key other
rpush               key {member}
rpushx              key member
sort                key ALPHA STORE other
@set
sadd                key {member}
sdiffstore          key key other
sinterstore         key key other
smove               key other member
spop                key [count]
srem                key {member}
sunionstore         key key other
sort                key ALPHA STORE other
@zset
zadd                key {score member}
zadd/options        key <NX|XX|GT|LT> score member
zadd/incr           key INCR score member
zdiffstore          key 2 key other
zincrby             key score member
zinterstore         key 2 key other
zmpop               1 key <MIN|MAX> [COUNT count]
zpopmax             key [count]
zpopmin             key [count]
zrangestore         key other 0 5
zrem                key {member}
zremrangebylex      key [m1 (m7
zremrangebyrank     key <0|-1|2> <0|-1|2>
zremrangebyscore    key score score
zunionstore         key 2 key other
@geo
geoadd              key [NX|XX] {longitude latitude member}
georadius           key longitude latitude 500 km STORE other
georadiusbymember   key member 500 km STORE other
geosearchstore      key other FROMLONLAT longitude latitude BYRADIUS 500 km
@stream
xack                key group {id}
xadd                key [NOMKSTREAM] [MAXLEN 15] * field int
xadd/id             key newid field int
xautoclaim          key group consumer 0 <0|id> [COUNT count] [JUSTID]
xclaim              key group consumer 0 {id} [FORCE] [JUSTID]
xdel                key {id}
xgroup|create       key group <$|0|id> [MKSTREAM]
xgroup|createconsumer key group consumer
xgroup|delconsumer  key group consumer
xgroup|destroy      key group
xgroup|setid        key group <$|0|id>
xreadgroup          GROUP group consumer [COUNT count] [NOACK] STREAMS key >
xsetid              key newid
xtrim               key <MAXLEN 10|MAXLEN 5|MINID id>
@json
json.arrappend      key $.list int
json.arrinsert      key $.list 0 int
json.arrpop         key $.list
json.arrtrim        key $.list 0 9
json.clear          key $.list
json.del            key $.a
json.forget         key $.b
json.merge          key $ jsontext
json.mset           key $ jsontext other $ jsontext
json.numincrby      key $.n int
json.nummultby      key $.n 2
json.set            key <$|$.a|$.b> jsontext
json.strappend      key $.text jsonstring
json.toggle         key $.flag
"""

FILLS: dict[str, str] = {
    "string": "SET key 100",
    "hyperloglog": "PFADD key m1 m2 m3 m4 m5",
    "hash": "HSET key f0 1 f1 2 f2 3 f3 4 f4 5 f5 6",
    "list": "RPUSH key m0 m1 m2 m3 m4 m5 m6 m7 m0 m1 m2 m3 m4 m5 m6 m7 m0 m1 m2 m3 m4 m5 m6 m7",
    "set": "SADD key m0 m1 m2 m3 m4 m5 m6 m7 m8 m9",
    "zset": "ZADD key 0 m0 1 m1 2 m2 3 m3 4 m4 5 m5 6 m6 7 m7 8 m8 9 m9",
    "geo": "GEOADD key 1 1 m0 1.5 1 m1 2 1 m2 2.5 1 m3 3 1 m4 3.5 1 m5",
    "stream": "XADD key 1-0 f0 1; XADD key 2-0 f0 2; XADD key 3-0 f0 3; XADD key 4-0 f0 4; XADD key 5-0 f0 5; "
    "XADD key 6-0 f0 6; XADD key 7-0 f0 7; XADD key 8-0 f0 8; XGROUP CREATE key g1 0; "
    "XREADGROUP GROUP g1 alice COUNT 3 STREAMS key >; XREADGROUP GROUP g1 bob COUNT 2 STREAMS key >",
    "json": 'JSON.SET key $ {"a":1,"b":2,"n":3,"text":"x","flag":true,"list":[1,2,3]}',
}
"""What a key of each kind holds before the race."""

ALSO = {"hyperloglog": "string", "geo": "zset"}
"""Kinds whose values are, to the datastore, values of another kind, too: the commands of both are paired."""

SCRIPT = """\
local key, word = KEYS[1], ARGV[1]
local kind = redis.call('TYPE', key).ok
if kind == 'string' then return redis.call('APPEND', key, #word)
elseif kind == 'list' then return redis.call('RPOPLPUSH', key, key)
elseif kind == 'hash' then return redis.call('HSET', key, word, redis.call('HLEN', key))
elseif kind == 'set' then return redis.call('SADD', key, redis.call('SCARD', key))
elseif kind == 'zset' then return redis.call('ZADD', key, redis.call('ZCARD', key), word)
elseif kind == 'stream' then return redis.call('XTRIM', key, 'MAXLEN', redis.call('XLEN', key) - 1) end
return 0
"""
"""For any kind: what it writes depends on what is there."""

LIBRARY = """\
#!lua name=pairs
redis.register_function('pairs_step', function(KEYS, ARGV)
%s
end)
"""
