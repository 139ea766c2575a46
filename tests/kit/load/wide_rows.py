"""Rows of the dual run (command_rows) beyond one key: several keys, all keys, blocking, channels, what tools ask."""

from tests.kit.load.command_rows import PRESENCE, SHAPE, Row, U

LIBRARY = b"""#!lua name=dual
redis.register_function('Push', function(keys, args) return redis.call('rpush', keys[1], args[1]) end)
redis.register_function{function_name='kind', flags={'no-writes'}, callback=function(keys)
  return redis.pcall('type', keys[1])
end}"""
WRITING_SCRIPTS = (
    b"local was = redis.pcall('lpop', KEYS[1]) redis.call('rpush', KEYS[1], ARGV[1]) return was",
    b"redis.call('lpush', KEYS[1], 1.5, #ARGV[1])\nreturn {redis.call('incr', KEYS[1])}",
)
NOT_COMPARED = """acl|load acl|save client|reply hello monitor quit reset psubscribe ssubscribe subscribe dyno
    dyno_config:conn_consistency"""
"""What changes a connection for good, or has no like at a bare server; tests/e2e has these."""

_KEYED = """
string: LCS key key LEN junk ; MSETNX key value key value ; MSET key value key value ; MGET {key} ; RENAME key key
string: RENAMENX key key ; DELIFEQ key value
number: LCS key nothing [LEN|IDX]
bitmap: BITOP <AND|OR|XOR> key {key} ; BITOP NOT key key
hash: COPY key key [REPLACE] ; COPY key key DB <2|99|x> [REPLACE] ; MOVE key <2|99> ; EXISTS {key} ; TOUCH {key}
hash: HEXPIREAT key future FIELDS 1 field ; HPEXPIREAT key futurems FIELDS 1 field ; HPERSIST key FIELDS 1 field
hash: HEXPIRE key 0 FIELDS 1 field ; HPEXPIRE key 0 FIELDS 1 field ; HEXPIRETIME key FIELDS 1 field
hash: HPEXPIRETIME key FIELDS 1 field ; HTTL key FIELDS 1 no ; HPTTL key FIELDS 1 no ; HGETDEL key FIELDS 1 field
hash: HGETEX key [PERSIST] FIELDS 1 field ; HSETEX key [FNX] FIELDS 1 field value
list: LMOVE key key <LEFT|RIGHT> <LEFT|RIGHT> ; RPOPLPUSH key key ; LMPOP <2|2|0|-1|9|x> key key LEFT [COUNT count]
list: BLPOP {key} wait ; BRPOP {key} wait ; BRPOPLPUSH key key wait ; BLMOVE key key LEFT <RIGHT|UP> wait
list: BLMPOP wait <2|2|0|9> key key RIGHT [COUNT count] ; UNLINK key key ; SORT key ALPHA [GET #] STORE key
list: EVAL writing 1 key value ; EVALSHA sha 1 key value ; EVALSHA_RO nothing 1 key ; FCALL push <1|1|x|9> key value
list: FCALL_RO <kind|push> 1 key
set: SMOVE key key member ; SDIFFSTORE key {key} ; SINTERSTORE key {key} ; SUNIONSTORE key {key}
set: SINTERCARD <2|2|0|-1|9|x> key key
zset: ZDIFF 2 key key [WITHSCORES] ; ZINTER 2 key key [WITHSCORES] ; ZDIFFSTORE key 2 key key
zset: ZINTERSTORE key 2 key key [AGGREGATE MAX] ; ZUNIONSTORE key <2|2|0|-1|9> key key [WEIGHTS 1 2]
zset: ZRANGESTORE key key int int ; BZPOPMIN {key} wait ; BZPOPMAX {key} wait ; BZMPOP wait 2 key key MIN [COUNT count]
geo: GEOSEARCHSTORE key key FROMLONLAT longitude latitude BYRADIUS radius km
stream: XREAD BLOCK <1|-1> STREAMS key <0|id> ; XREADGROUP GROUP group consumer BLOCK 1 STREAMS key newest
hll: PFMERGE key key ; PFCOUNT key key
"""
_EXACT = """DBSIZE ; EXEC ; DISCARD ; UNWATCH ; SWAPDB 2 3 ; PUBLISH field value
SPUBLISH field value ; UNSUBSCRIBE [field] ; PUNSUBSCRIBE [field] ; SUNSUBSCRIBE [field] ; PUBSUB CHANNELS [field]
PUBSUB NUMPAT ; PUBSUB NUMSUB {field} ; PUBSUB SHARDCHANNELS ; PUBSUB SHARDNUMSUB {field} ; SCRIPT LOAD writing
SCRIPT EXISTS sha nothing ; SCRIPT FLUSH junk ; SCRIPT KILL ; FUNCTION KILL ; FUNCTION LOAD [REPLACE] library
FUNCTION DELETE <dual|no|no> ; FUNCTION FLUSH junk ; FUNCTION RESTORE junk ; FUNCTION STATS ; AUTH [field] value
CLIENT GETNAME junk ; CLIENT SETNAME field ; CLIENT KILL ID 999999999 ; CLIENT UNBLOCK 999999999 ; CLIENT GETREDIR
CLIENT NO-EVICT <off|x> ; CLIENT PAUSE <0|x> ; CLIENT UNPAUSE ; CLIENT TRACKING OFF ; CLIENT TRACKINGINFO ; ACL WHOAMI
ACL SETUSER one on ; ACL DELUSER <no|default> ; ACL DRYRUN default GET key ; ACL GETUSER no ; COMMAND INFO <get|no>
COMMAND DOCS lpush ; COMMAND GETKEYS MSET key value ; COMMAND GETKEYSANDFLAGS GET key ; CONFIG GET databases
COMMAND LIST FILTERBY PATTERN lpop ; LATENCY GRAPH no ; LATENCY HISTORY no ; LATENCY LATEST ; LATENCY RESET
LATENCY HISTOGRAM no ; MODULE LIST ; SLOWLOG GET 0 ; SLOWLOG RESET ; CONFIG HELP ; FUNCTION HELP ; LATENCY HELP
MEMORY HELP ; MODULE HELP ; OBJECT HELP ; PUBSUB HELP ; SCRIPT HELP ; SLOWLOG HELP ; XGROUP HELP ; XINFO HELP"""
_OF_ONE_KIND = """RANDOMKEY ; SCAN <0|x> [COUNT count] ; FUNCTION DUMP ; FUNCTION LIST ; CLIENT HELP ; CLIENT ID
CLIENT INFO ; CLIENT LIST ; ACL CAT ; ACL GENPASS ; ACL HELP ; ACL LIST ; ACL USERS ; COMMAND HELP ; INFO server
LASTSAVE ; LATENCY DOCTOR ; LOLWUT ; MEMORY DOCTOR ; MEMORY MALLOC-STATS ; MEMORY STATS ; ROLE ; SLOWLOG LEN
WAIT 0 <0|-1|x> ; CLIENT CACHING yes ; CLIENT TRACKING ON <junk|PREFIX a|BCAST OPTIN|REDIRECT 999999999>"""


def _lines(text: str) -> list[tuple[str, ...]]:
    return [line.partition(" ")[::2] for line in text.replace("\n", " ; ").split(" ; ")]


WIDE_ROWS = (
    *(
        Row(group, *line, weight=3, fixed=True)
        for group, text in (row.split(": ") for row in _KEYED.strip().splitlines())
        for line in _lines(text)
    ),
    *(Row("tools", *line, weight=1, fixed=True) for line in _lines(_EXACT)),
    *(Row("tools", *line, PRESENCE, 1, True) for line in _lines(_OF_ONE_KIND)),
    *(Row("tools", *line, PRESENCE, 0.1, True) for line in _lines("FLUSHDB ; FLUSHALL ; COMMAND ; COMMAND COUNT")),
    Row("tools", "KEYS", "<*|*list*>", U, 1, True),
    Row("tools", "TIME", "", SHAPE, 1, True),
)
