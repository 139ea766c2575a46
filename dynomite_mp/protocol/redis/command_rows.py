"""The rows of the command table, as text: one line a command, columns separated by blanks, `-` for a column's default.

`commands.py` reads it and says what each column means. A line `@name` opens a family: for served commands the name
goes to the column `tested_by` (the family of the end-to-end suite that runs the command against a datastore and this
proxy and compares), for refused commands it is the reason, a row of errors.WIRE_ERRORS.

Arities and key positions are those of Redis 7.0 (tests/testdata/redis7-commands.json); where a newer server accepts
more, the wider arity stands here and the datastore judges. Rows are sorted by family and name. Order gives the
commands their ids, which live only inside a process.
"""

LEADER_IF: dict[str, tuple[int, str]] = {
    "set": (3, "nx xx get keepttl ifeq ifne ifdeq ifdne"),
    "restore": (4, "!replace"),
    "hsetex": (2, "nx xx fnx fxx"),
}
"""The conditions of rows whose conflict ends in `?`: the first option's position, and the words that give class lead.

`!` means that the absence of the word gives it. KEEPTTL is listed because it makes SET depend on the earlier value.
"""


SERVED = """\
# name           arity key_spec  access routing   split merge conflict  replicate        session resend      resp3_shape
@string
append           3     1:1:1     write normal     -     -     ordered   as_is            -       before_send -
decr             2     1:1:1     write normal     -     -     commute   as_is            -       before_send -
decrby           3     1:1:1     write normal     -     -     commute   as_is            -       before_send -
delifeq          3     1:1:1     write normal     -     -     lead      effect:delete    -       before_send -
get              2     1:1:1     read  normal     -     -     -         -                -       always      -
getdel           2     1:1:1     write normal     -     -     lead      effect:delete    -       before_send -
getex            -2    1:1:1     write normal     -     -     lead      effect:expire_at -       before_send -
getrange         4     1:1:1     read  normal     -     -     -         -                -       always      -
getset           3     1:1:1     write normal     -     -     lead      effect:set       -       before_send -
incr             2     1:1:1     write normal     -     -     commute   as_is            -       before_send -
incrby           3     1:1:1     write normal     -     -     commute   as_is            -       before_send -
incrbyfloat      3     1:1:1     write normal     -     -     commute   as_is            -       before_send -
lcs              -3    1:2:1     read  normal     -     -     -         -                -       always      map_opt
mget             -2    1:-1:1    read  normal     keys  array -         -                -       always      -
mset             -3    1:-1:2    write normal     pairs ok    overwrite as_is            -       always      -
msetnx           -3    1:-1:2    write normal     -     -     lead      effect:set       -       before_send -
psetex           4     1:1:1     write normal     -     -     overwrite effect:expire_at -       always      -
set              -3    1:1:1     write normal     -     -     overwrite? effect:expire_at -      always      -
setex            4     1:1:1     write normal     -     -     overwrite effect:expire_at -       always      -
setnx            3     1:1:1     write normal     -     -     lead      effect:set       -       before_send -
setrange         4     1:1:1     write normal     -     -     ordered   as_is            -       before_send -
strlen           2     1:1:1     read  normal     -     -     -         -                -       always      -
substr           4     1:1:1     read  normal     -     -     -         -                -       always      -
@bitmap
bitcount         -2    1:1:1     read  normal     -     -     -         -                -       always      -
bitfield         -2    1:1:1     write normal     -     -     ordered   as_is            -       before_send -
bitfield_ro      -2    1:1:1     read  normal     -     -     -         -                -       always      -
bitop            -4    2:-1:1    write normal     -     -     lead      effect:keys      -       before_send -
bitpos           -3    1:1:1     read  normal     -     -     -         -                -       always      -
getbit           3     1:1:1     read  normal     -     -     -         -                -       always      -
setbit           4     1:1:1     write normal     -     -     ordered   as_is            -       before_send -
@hyperloglog
pfadd            -2    1:1:1     write normal     -     -     commute   as_is            -       before_send -
pfcount          -2    1:-1:1    read  normal     -     -     -         -                handler always      -
pfmerge          -2    1:-1:1    write normal     -     -     lead      effect:keys      -       before_send -
@generic
copy             -3    1:2:1     write normal     -     -     lead      effect:keys      handler before_send -
del              -2    1:-1:1    write normal     keys  sum   overwrite as_is            -       always      -
dump             2     1:1:1     read  rack_owner -     -     -         -                -       always      -
exists           -2    1:-1:1    read  normal     keys  sum   -         -                -       always      -
expire           -3    1:1:1     write normal     -     -     ordered   effect:expire_at -       before_send -
expireat         -3    1:1:1     write normal     -     -     ordered   as_is            -       before_send -
expiretime       2     1:1:1     read  rack_owner -     -     -         -                -       always      -
keys             2     -         read  answered   -     -     -         -                handler always      -
move             3     1:1:1     write answered   -     -     lead      -                handler -           -
object|encoding  3     2:2:1     read  rack_owner -     -     -         -                -       always      -
object|freq      3     2:2:1     read  rack_owner -     -     -         -                -       always      -
object|help      2     -         -     local_node -     -     -         -                handler always      -
object|idletime  3     2:2:1     read  rack_owner -     -     -         -                -       always      -
object|refcount  3     2:2:1     read  rack_owner -     -     -         -                -       always      -
persist          2     1:1:1     write normal     -     -     ordered   as_is            -       before_send -
pexpire          -3    1:1:1     write normal     -     -     ordered   effect:expire_at -       before_send -
pexpireat        -3    1:1:1     write normal     -     -     ordered   as_is            -       before_send -
pexpiretime      2     1:1:1     read  rack_owner -     -     -         -                -       always      -
pttl             2     1:1:1     read  rack_owner -     -     -         -                -       always      -
randomkey        1     -         read  answered   -     -     -         -                handler always      -
rename           3     1:2:1     write normal     -     -     lead      effect:keys      -       before_send -
renamenx         3     1:2:1     write normal     -     -     lead      effect:keys      -       before_send -
restore          -4    1:1:1     write normal     -     -     overwrite? effect:expire_at -      always      -
scan             -2    -         read  answered   -     -     -         -                handler always      -
sort             -2    special   write normal     -     -     lead      effect:keys      handler before_send -
sort_ro          -2    special   read  normal     -     -     -         -                handler always      -
touch            -2    1:-1:1    read  normal     keys  sum   -         -                -       always      -
ttl              2     1:1:1     read  rack_owner -     -     -         -                -       always      -
type             2     1:1:1     read  normal     -     -     -         -                -       always      -
unlink           -2    1:-1:1    write normal     keys  sum   overwrite as_is            -       always      -
@hash
hdel             -3    1:1:1     write normal     -     -     ordered   as_is            -       before_send -
hexists          3     1:1:1     read  normal     -     -     -         -                -       always      -
hexpire          -6    1:1:1     write normal     -     -     ordered   effect:expire_at -       before_send -
hexpireat        -6    1:1:1     write normal     -     -     ordered   as_is            -       before_send -
hexpiretime      -5    1:1:1     read  rack_owner -     -     -         -                -       always      -
hget             3     1:1:1     read  normal     -     -     -         -                -       always      -
hgetall          2     1:1:1     read  rack_owner -     -     -         -                -       always      map
hgetdel          -5    1:1:1     write normal     -     -     lead      effect:delete    -       before_send -
hgetex           -5    1:1:1     write normal     -     -     lead      effect:expire_at -       before_send -
hincrby          4     1:1:1     write normal     -     -     commute   as_is            -       before_send -
hincrbyfloat     4     1:1:1     write normal     -     -     commute   as_is            -       before_send -
hkeys            2     1:1:1     read  rack_owner -     -     -         -                -       always      -
hlen             2     1:1:1     read  normal     -     -     -         -                -       always      -
hmget            -3    1:1:1     read  normal     -     -     -         -                -       always      -
hmset            -4    1:1:1     write normal     -     -     ordered   as_is            -       before_send -
hpersist         -5    1:1:1     write normal     -     -     ordered   as_is            -       before_send -
hpexpire         -6    1:1:1     write normal     -     -     ordered   effect:expire_at -       before_send -
hpexpireat       -6    1:1:1     write normal     -     -     ordered   as_is            -       before_send -
hpexpiretime     -5    1:1:1     read  rack_owner -     -     -         -                -       always      -
hpttl            -5    1:1:1     read  rack_owner -     -     -         -                -       always      -
hrandfield       -2    1:1:1     read  rack_owner -     -     -         -                -       always      pairs_opt
hscan            -3    1:1:1     read  rack_owner -     -     -         -                handler always      -
hset             -4    1:1:1     write normal     -     -     ordered   as_is            -       before_send -
hsetex           -6    1:1:1     write normal     -     -     ordered?  effect:expire_at -       before_send -
hsetnx           4     1:1:1     write normal     -     -     lead      effect:set       -       before_send -
hstrlen          3     1:1:1     read  normal     -     -     -         -                -       always      -
httl             -5    1:1:1     read  rack_owner -     -     -         -                -       always      -
hvals            2     1:1:1     read  rack_owner -     -     -         -                -       always      -
@list
lindex           3     1:1:1     read  normal     -     -     -         -                -       always      -
linsert          5     1:1:1     write normal     -     -     ordered   as_is            -       before_send -
llen             2     1:1:1     read  normal     -     -     -         -                -       always      -
lmove            5     1:2:1     write normal     -     -     lead      effect:element   -       before_send -
lmpop            -4    numkeys:1 write normal     -     -     lead      effect:pop       -       before_send -
lpop             -2    1:1:1     write normal     -     -     lead      effect:pop       -       before_send -
lpos             -3    1:1:1     read  normal     -     -     -         -                -       always      -
lpush            -3    1:1:1     write normal     -     -     ordered   as_is            -       before_send -
lpushx           -3    1:1:1     write normal     -     -     ordered   as_is            -       before_send -
lrange           4     1:1:1     read  normal     -     -     -         -                -       always      -
lrem             4     1:1:1     write normal     -     -     ordered   as_is            -       before_send -
lset             4     1:1:1     write normal     -     -     ordered   as_is            -       before_send -
ltrim            4     1:1:1     write normal     -     -     ordered   as_is            -       before_send -
rpop             -2    1:1:1     write normal     -     -     lead      effect:pop       -       before_send -
rpoplpush        3     1:2:1     write normal     -     -     lead      effect:element   -       before_send -
rpush            -3    1:1:1     write normal     -     -     ordered   as_is            -       before_send -
rpushx           -3    1:1:1     write normal     -     -     ordered   as_is            -       before_send -
@set
sadd             -3    1:1:1     write normal     -     -     commute   as_is            -       before_send -
scard            2     1:1:1     read  normal     -     -     -         -                -       always      -
sdiff            -2    1:-1:1    read  normal     -     -     -         -                -       always      set
sdiffstore       -3    1:-1:1    write normal     -     -     lead      effect:keys      -       before_send -
sinter           -2    1:-1:1    read  normal     -     -     -         -                -       always      set
sintercard       -3    numkeys:1 read  normal     -     -     -         -                -       always      -
sinterstore      -3    1:-1:1    write normal     -     -     lead      effect:keys      -       before_send -
sismember        3     1:1:1     read  normal     -     -     -         -                -       always      -
smembers         2     1:1:1     read  normal     -     -     -         -                -       always      set
smismember       -3    1:1:1     read  normal     -     -     -         -                -       always      -
smove            4     1:2:1     write normal     -     -     lead      effect:element   -       before_send -
spop             -2    1:1:1     write normal     -     -     lead      effect:members   -       before_send set_opt
srandmember      -2    1:1:1     read  rack_owner -     -     -         -                -       always      -
srem             -3    1:1:1     write normal     -     -     commute   as_is            -       before_send -
sscan            -3    1:1:1     read  rack_owner -     -     -         -                handler always      -
sunion           -2    1:-1:1    read  normal     -     -     -         -                -       always      set
sunionstore      -3    1:-1:1    write normal     -     -     lead      effect:keys      -       before_send -
@zset
zadd             -4    1:1:1     write normal     -     -     ordered   as_is            -       before_send double_opt
zcard            2     1:1:1     read  normal     -     -     -         -                -       always      -
zcount           4     1:1:1     read  normal     -     -     -         -                -       always      -
zdiff            -3    numkeys:1 read  normal     -     -     -         -                -       always      scores_opt
zdiffstore       -4    numkeys:2:1 write normal   -     -     lead      effect:keys      -       before_send -
zincrby          4     1:1:1     write normal     -     -     commute   as_is            -       before_send double
zinter           -3    numkeys:1 read  normal     -     -     -         -                -       always      scores_opt
zintercard       -3    numkeys:1 read  normal     -     -     -         -                -       always      -
zinterstore      -4    numkeys:2:1 write normal   -     -     lead      effect:keys      -       before_send -
zlexcount        4     1:1:1     read  normal     -     -     -         -                -       always      -
zmpop            -4    numkeys:1 write normal     -     -     lead      effect:members   -       before_send scores_in
zmscore          -3    1:1:1     read  normal     -     -     -         -                -       always      doubles
zpopmax          -2    1:1:1     write normal     -     -     lead      effect:members   -       before_send scores
zpopmin          -2    1:1:1     write normal     -     -     lead      effect:members   -       before_send scores
zrandmember      -2    1:1:1     read  rack_owner -     -     -         -                -       always      scores_opt
zrange           -4    1:1:1     read  normal     -     -     -         -                -       always      scores_opt
zrangebylex      -4    1:1:1     read  normal     -     -     -         -                -       always      -
zrangebyscore    -4    1:1:1     read  normal     -     -     -         -                -       always      scores_opt
zrangestore      -5    1:2:1     write normal     -     -     lead      effect:keys      -       before_send -
zrank            -3    1:1:1     read  normal     -     -     -         -                -       always      -
zrem             -3    1:1:1     write normal     -     -     ordered   as_is            -       before_send -
zremrangebylex   4     1:1:1     write normal     -     -     ordered   as_is            -       before_send -
zremrangebyrank  4     1:1:1     write normal     -     -     ordered   as_is            -       before_send -
zremrangebyscore 4     1:1:1     write normal     -     -     ordered   as_is            -       before_send -
zrevrange        -4    1:1:1     read  normal     -     -     -         -                -       always      scores_opt
zrevrangebylex   -4    1:1:1     read  normal     -     -     -         -                -       always      -
zrevrangebyscore -4    1:1:1     read  normal     -     -     -         -                -       always      scores_opt
zrevrank         -3    1:1:1     read  normal     -     -     -         -                -       always      -
zscan            -3    1:1:1     read  rack_owner -     -     -         -                handler always      -
zscore           3     1:1:1     read  normal     -     -     -         -                -       always      double
zunion           -3    numkeys:1 read  normal     -     -     -         -                -       always      scores_opt
zunionstore      -4    numkeys:2:1 write normal   -     -     lead      effect:keys      -       before_send -
@geo
geoadd           -5    1:1:1     write normal     -     -     ordered   as_is            -       before_send -
geodist          -4    1:1:1     read  normal     -     -     -         -                -       always      -
geohash          -2    1:1:1     read  normal     -     -     -         -                -       always      -
geopos           -2    1:1:1     read  normal     -     -     -         -                -       always      coords
georadius        -6    special   write normal     -     -     lead      effect:keys      -       before_send coords_opt
georadius_ro     -6    1:1:1     read  normal     -     -     -         -                -       always      coords_opt
georadiusbymember -5   special   write normal     -     -     lead      effect:keys      -       before_send coords_opt
georadiusbymember_ro -5 1:1:1    read  normal     -     -     -         -                -       always      coords_opt
geosearch        -7    1:1:1     read  normal     -     -     -         -                -       always      coords_opt
geosearchstore   -8    1:2:1     write normal     -     -     lead      effect:keys      -       before_send -
@stream
xack             -4    1:1:1     write normal     -     -     ordered   as_is            -       before_send -
xadd             -5    1:1:1     write normal     -     -     lead      effect:id        -       before_send -
xautoclaim       -6    1:1:1     write normal     -     -     lead      effect:claim     -       before_send -
xclaim           -6    1:1:1     write normal     -     -     lead      effect:claim     -       before_send -
xdel             -3    1:1:1     write normal     -     -     ordered   as_is            -       before_send -
xgroup|create    -5    2:2:1     write normal     -     -     lead      as_is            -       before_send -
xgroup|createconsumer 5 2:2:1    write normal     -     -     ordered   as_is            -       before_send -
xgroup|delconsumer 5   2:2:1     write normal     -     -     ordered   as_is            -       before_send -
xgroup|destroy   4     2:2:1     write normal     -     -     ordered   as_is            -       before_send -
xgroup|help      2     -         -     local_node -     -     -         -                handler always      -
xgroup|setid     -5    2:2:1     write normal     -     -     lead      as_is            -       before_send -
xinfo|consumers  4     2:2:1     read  rack_owner -     -     -         -                -       always      maps
xinfo|groups     3     2:2:1     read  rack_owner -     -     -         -                -       always      maps
xinfo|help       2     -         -     local_node -     -     -         -                handler always      -
xinfo|stream     -3    2:2:1     read  rack_owner -     -     -         -                -       always      map
xlen             2     1:1:1     read  normal     -     -     -         -                -       always      -
xpending         -3    1:1:1     read  rack_owner -     -     -         -                -       always      -
xrange           -4    1:1:1     read  normal     -     -     -         -                -       always      -
xread            -4    streams   read  normal     -     -     -         -                handler always      map
xreadgroup       -7    streams   write normal     -     -     lead      effect:group     handler before_send map
xrevrange        -4    1:1:1     read  normal     -     -     -         -                -       always      -
xsetid           -3    1:1:1     write normal     -     -     ordered   as_is            -       before_send -
xtrim            -4    1:1:1     write normal     -     -     ordered   as_is            -       before_send -
@json
json.arrappend   -4    1:1:1     write normal     -     -     ordered   as_is            -       before_send -
json.arrindex    -4    1:1:1     read  normal     -     -     -         -                -       always      -
json.arrinsert   -5    1:1:1     write normal     -     -     ordered   as_is            -       before_send -
json.arrlen      -2    1:1:1     read  normal     -     -     -         -                -       always      -
json.arrpop      -2    1:1:1     write normal     -     -     lead      effect:keys      -       before_send -
json.arrtrim     5     1:1:1     write normal     -     -     ordered   as_is            -       before_send -
json.clear       -2    1:1:1     write normal     -     -     ordered   as_is            -       before_send -
json.del         -2    1:1:1     write normal     -     -     ordered   as_is            -       before_send -
json.forget      -2    1:1:1     write normal     -     -     ordered   as_is            -       before_send -
json.get         -2    1:1:1     read  normal     -     -     -         -                -       always      -
json.merge       4     1:1:1     write normal     -     -     ordered   as_is            -       before_send -
json.mget        -3    1:-2:1    read  normal     -     -     -         -                -       always      -
json.mset        -4    1:-1:3    write normal     -     -     ordered   as_is            -       before_send -
json.numincrby   4     1:1:1     write normal     -     -     ordered   as_is            -       before_send -
json.nummultby   4     1:1:1     write normal     -     -     lead      effect:keys      -       before_send -
json.objkeys     -2    1:1:1     read  normal     -     -     -         -                -       always      -
json.objlen      -2    1:1:1     read  normal     -     -     -         -                -       always      -
json.resp        -2    1:1:1     read  normal     -     -     -         -                -       always      -
json.set         -4    1:1:1     write normal     -     -     ordered   as_is            -       before_send -
json.strappend   -3    1:1:1     write normal     -     -     ordered   as_is            -       before_send -
json.strlen      -2    1:1:1     read  normal     -     -     -         -                -       always      -
json.toggle      3     1:1:1     write normal     -     -     lead      effect:keys      -       before_send -
json.type        -2    1:1:1     read  normal     -     -     -         -                -       always      -
@script
eval             -3    numkeys:2 write normal     -     -     lead      as_is            handler before_send script
eval_ro          -3    numkeys:2 read  normal     -     -     -         -                handler always      script
evalsha          -3    numkeys:2 write normal     -     -     lead      as_is            handler before_send script
evalsha_ro       -3    numkeys:2 read  normal     -     -     -         -                handler always      script
fcall            -3    numkeys:2 write normal     -     -     lead      as_is            handler before_send script
fcall_ro         -3    numkeys:2 read  normal     -     -     -         -                handler always      script
function|delete  3     -         write answered   -     -     lead      -                handler -           -
function|dump    2     -         -     local_node -     -     -         -                handler always      -
function|flush   -2    -         write answered   -     -     lead      -                handler -           -
function|help    2     -         -     local_node -     -     -         -                handler always      -
function|kill    2     -         -     answered   -     -     -         -                handler -           -
function|list    -2    -         -     local_node -     -     -         -                handler always      maps
function|load    -3    -         write answered   -     -     lead      -                handler -           -
function|restore -3    -         write answered   -     -     lead      -                handler -           -
function|stats   2     -         -     local_node -     -     -         -                handler always      map
script|exists    -3    -         -     all_nodes  -     -     -         -                handler never       -
script|flush     -2    -         -     all_nodes  -     -     -         -                handler never       -
script|help      2     -         -     local_node -     -     -         -                handler always      -
script|kill      2     -         -     answered   -     -     -         -                handler never       -
script|load      3     -         -     all_nodes  -     -     -         -                handler never       -
@blocking
blmove           6     1:2:1     write answered   -     -     lead      -                handler -           -
blmpop           -5    numkeys:2 write answered   -     -     lead      -                handler -           -
blpop            -3    1:-2:1    write answered   -     -     lead      -                handler -           -
brpop            -3    1:-2:1    write answered   -     -     lead      -                handler -           -
brpoplpush       4     1:2:1     write answered   -     -     lead      -                handler -           -
bzmpop           -5    numkeys:2 write answered   -     -     lead      -                handler -           -
bzpopmax         -3    1:-2:1    write answered   -     -     lead      -                handler -           -
bzpopmin         -3    1:-2:1    write answered   -     -     lead      -                handler -           -
@transaction
discard          1     -         -     answered   -     -     -         -                handler -           -
exec             1     -         -     answered   -     -     -         -                handler -           -
multi            1     -         -     answered   -     -     -         -                handler -           -
unwatch          1     -         -     answered   -     -     -         -                handler -           -
watch            -2    1:-1:1    -     answered   -     -     -         -                handler -           -
@pubsub
psubscribe       -2    -         -     answered   -     -     -         -                handler -           -
publish          3     -         -     answered   -     -     -         -                handler -           -
pubsub|channels  -2    -         -     answered   -     -     -         -                handler -           -
pubsub|help      2     -         -     local_node -     -     -         -                handler always      -
pubsub|numpat    2     -         -     answered   -     -     -         -                handler -           -
pubsub|numsub    -2    -         -     answered   -     -     -         -                handler -           -
pubsub|shardchannels -2 -        -     answered   -     -     -         -                handler -           -
pubsub|shardnumsub -2  -         -     answered   -     -     -         -                handler -           -
punsubscribe     -1    -         -     answered   -     -     -         -                handler -           -
spublish         3     1:1:1     -     answered   -     -     -         -                handler -           -
ssubscribe       -2    1:-1:1    -     answered   -     -     -         -                handler -           -
subscribe        -2    -         -     answered   -     -     -         -                handler -           -
sunsubscribe     -1    1:-1:1    -     answered   -     -     -         -                handler -           -
unsubscribe      -1    -         -     answered   -     -     -         -                handler -           -
@between_nodes
dyno:apply       -4    numkeys:1 write normal     -     -     ordered   as_is            handler before_send -
dyno:await       3     1:1:1     read  rack_owner -     -     -         -                handler always      -
dyno:in          -3    1:1:1     read  rack_owner -     -     -         -                handler always      -
dyno:unit        -5    numkeys:1 write normal     -     -     lead      as_is            handler before_send -
@connection
auth             -2    -         -     answered   -     -     -         -                pin     -           -
client|caching   3     -         -     answered   -     -     -         -                handler -           -
client|capa      -3    -         -     answered   -     -     -         -                -       -           -
client|getname   2     -         -     answered   -     -     -         -                -       -           -
client|help      2     -         -     answered   -     -     -         -                -       -           -
client|id        2     -         -     answered   -     -     -         -                -       -           -
client|info      2     -         -     answered   -     -     -         -                handler -           verbatim
client|kill      -3    -         -     answered   -     -     -         -                handler -           -
client|list      -2    -         -     answered   -     -     -         -                handler -           verbatim
client|no-evict  3     -         -     answered   -     -     -         -                -       -           -
client|no-touch  3     -         -     answered   -     -     -         -                -       -           -
client|reply     3     -         -     answered   -     -     -         -                handler -           -
client|setinfo   4     -         -     answered   -     -     -         -                -       -           -
client|setname   3     -         -     answered   -     -     -         -                pin     -           -
client|unblock   -3    -         -     answered   -     -     -         -                handler -           -
client|getredir  2     -         -     answered   -     -     -         -                handler -           -
client|pause     -3    -         -     answered   -     -     -         -                handler -           -
client|tracking  -3    -         -     answered   -     -     -         -                handler -           -
client|trackinginfo 2  -         -     answered   -     -     -         -                handler -           map
client|unpause   2     -         -     answered   -     -     -         -                handler -           -
echo             2     -         -     answered   -     -     -         -                -       -           -
hello            -1    -         -     answered   -     -     -         -                pin     -           map
ping             -1    -         -     answered   -     -     -         -                -       -           -
quit             -1    -         -     answered   -     -     -         -                pin     -           -
reset            1     -         -     answered   -     -     -         -                pin     -           -
select           2     -         -     answered   -     -     -         -                pin     -           -
@server
acl|cat          -2    -         -     answered   -     -     -         -                handler -           -
acl|deluser      -3    -         -     answered   -     -     -         -                handler -           -
acl|dryrun       -4    -         -     answered   -     -     -         -                handler -           -
acl|genpass      -2    -         -     answered   -     -     -         -                handler -           -
acl|getuser      3     -         -     answered   -     -     -         -                handler -           map
acl|help         2     -         -     answered   -     -     -         -                handler -           -
acl|list         2     -         -     answered   -     -     -         -                handler -           -
acl|load         2     -         -     answered   -     -     -         -                handler -           -
acl|log          -2    -         -     answered   -     -     -         -                handler -           -
acl|save         2     -         -     answered   -     -     -         -                handler -           -
acl|setuser      -3    -         -     answered   -     -     -         -                handler -           -
acl|users        2     -         -     answered   -     -     -         -                handler -           -
acl|whoami       2     -         -     answered   -     -     -         -                handler -           -
command          -1    -         -     answered   -     -     -         -                handler -           sets
command|count    2     -         -     answered   -     -     -         -                handler -           -
command|docs     -2    -         -     answered   -     -     -         -                handler -           map
command|getkeys  -3    -         -     answered   -     -     -         -                handler -           -
command|getkeysandflags -3 -     -     answered   -     -     -         -                handler -           sets
command|help     2     -         -     answered   -     -     -         -                -       -           -
command|info     -2    -         -     answered   -     -     -         -                handler -           sets
command|list     -2    -         -     answered   -     -     -         -                handler -           -
config|get       -3    -         -     local_node -     -     -         -                handler always      map
config|help      2     -         -     local_node -     -     -         -                handler always      -
dbsize           1     -         read  answered   -     -     -         -                handler always      -
flushall         -1    -         write answered   -     -     lead      -                handler before_send -
flushdb          -1    -         write answered   -     -     lead      -                handler before_send -
info             -1    -         -     local_node -     -     -         -                handler always      verbatim
lastsave         1     -         -     local_node -     -     -         -                handler always      -
latency|doctor   2     -         -     local_node -     -     -         -                handler always      verbatim
latency|graph    3     -         -     local_node -     -     -         -                handler always      verbatim
latency|help     2     -         -     local_node -     -     -         -                handler always      -
latency|histogram -2   -         -     local_node -     -     -         -                handler always      map
latency|history  3     -         -     local_node -     -     -         -                handler always      -
latency|latest   2     -         -     local_node -     -     -         -                handler always      -
latency|reset    -2    -         -     local_node -     -     -         -                handler always      -
lolwut           -1    -         read  local_node -     -     -         -                handler always      verbatim
memory|doctor    2     -         -     local_node -     -     -         -                handler always      verbatim
memory|help      2     -         -     local_node -     -     -         -                handler always      -
memory|malloc-stats 2  -         -     local_node -     -     -         -                handler always      verbatim
memory|stats     2     -         -     local_node -     -     -         -                handler always      map
memory|usage     -3    2:2:1     read  rack_owner -     -     -         -                -       always      -
module|help      2     -         -     local_node -     -     -         -                handler always      -
module|list      2     -         -     local_node -     -     -         -                handler always      maps
monitor          1     -         -     answered   -     -     -         -                handler -           -
role             1     -         -     local_node -     -     -         -                handler always      -
sentinel         -2    -         -     answered   -     -     -         -                handler -           -
slowlog|get      -2    -         -     local_node -     -     -         -                handler always      -
slowlog|help     2     -         -     local_node -     -     -         -                handler always      -
slowlog|len      2     -         -     local_node -     -     -         -                handler always      -
slowlog|reset    2     -         -     local_node -     -     -         -                handler always      -
swapdb           3     -         write answered   -     -     lead      -                handler -           -
time             1     -         -     local_node -     -     -         -                handler always      -
wait             3     -         -     answered   -     -     -         -                handler -           -
@dyno
dyno             -2    -         -     answered   -     -     -         -                -       -           -
dyno_config:conn_consistency 2 - -     answered   -     -     -         -                pin     -           -
"""


REFUSED = """\
# name          arity key_spec access session
@scripts_not_built
script|debug    3     -        -      -
script|show     3     -        -      -
@never_on_shared_connection
client|import-source 3 -       -      -
psync           -3    -        -      lease
replconf        -1    -        -      lease
sync            1     -        -      lease
@replicas_by_level
waitaof         4     -        -      lease
@cluster_disabled
asking          1     -        -      -
cluster|addslots -3   -        -      -
cluster|addslotsrange -4 -     -      -
cluster|bumpepoch 2   -        -      -
cluster|count-failure-reports 3 - -   -
cluster|countkeysinslot 3 -    -      -
cluster|delslots -3   -        -      -
cluster|delslotsrange -4 -     -      -
cluster|failover -2   -        -      -
cluster|flushslots 2  -        -      -
cluster|forget  3     -        -      -
cluster|getkeysinslot 4 -      -      -
cluster|help    2     -        -      -
cluster|info    2     -        -      -
cluster|keyslot 3     -        -      -
cluster|links   2     -        -      -
cluster|meet    -4    -        -      -
cluster|myid    2     -        -      -
cluster|nodes   2     -        -      -
cluster|replicas 3    -        -      -
cluster|replicate 3   -        -      -
cluster|reset   -2    -        -      -
cluster|saveconfig 2  -        -      -
cluster|set-config-epoch 3 -   -      -
cluster|setslot -4    -        -      -
cluster|shards  2     -        -      -
cluster|slaves  3     -        -      -
cluster|slots   2     -        -      -
readonly        1     -        -      -
readwrite       1     -        -      -
restore-asking  -4    1:1:1    write  -
@datastore_administration
bgrewriteaof    1     -        -      -
bgsave          -1    -        -      -
commandlog|get  4     -        -      -
commandlog|help 2     -        -      -
commandlog|len  3     -        -      -
commandlog|reset 3    -        -      -
config|resetstat 2    -        -      -
config|rewrite  2     -        -      -
config|set      -4    -        -      -
debug           -2    -        -      -
failover        -1    -        -      -
memory|purge    2     -        -      -
migrate         -6    3:3:1    write  -
module|load     -3    -        -      -
module|loadex   -3    -        -      -
module|unload   3     -        -      -
pfdebug         3     2:2:1    write  -
pfselftest      1     -        -      -
replicaof       3     -        -      -
save            1     -        -      -
shutdown        -1    -        -      -
slaveof         3     -        -      -
@cross_protocol
host:           -1    -        -      -
post            -1    -        -      -
@unknown_subcommand
acl             -2    -        -      -
client          -2    -        -      -
cluster         -2    -        -      -
commandlog      -2    -        -      -
config          -2    -        -      -
function        -2    -        -      -
latency         -2    -        -      -
memory          -2    -        -      -
module          -2    -        -      -
object          -2    -        -      -
pubsub          -2    -        -      -
script          -2    -        -      -
slowlog         -2    -        -      -
xgroup          -2    -        -      -
xinfo           -2    -        -      -
"""
