"""Runs the options that Redis 8 and Valkey 9 have added to commands, through a cluster and on a bare server.

A node parses some commands itself, and rewrites others for the followers, so a new option can break in either place.
`untried` reads COMMAND DOCS to show that the examples leave no option out.
"""

import contextlib
import itertools

import hiredis

from dynomite_mp.protocol.redis.commands import COMMAND_BY_NAME
from tests.kit.nodes import Resp, wait_for
from tests.kit.replica_values import compared, named, whole

FAR_S = 4102444800
EXAMPLES = f"""
SET a 1 ; SET b 3 ; BITOP DIFF c a b ; BITOP DIFF1 c a b ; BITOP ANDOR c a b ; BITOP ONE c a b
BITOP AND c a b ; BITOP OR c a b ; BITOP XOR c a b ; BITOP NOT c a
SET d 1 ; SET d 2 IFEQ 1 ; SET d 3 IFEQ 1 GET ; SET d 4 IFNE 9 GET ; SET d 5 IFNE 4 ; GET d
SET e 1 ; SET e 2 IFDEQ 0000000000000000 ; SET e 3 IFDNE 0000000000000000 GET ; SET e 4 IFDEQ 0000000000000000 GET
SET missing 1 IFDEQ 0000000000000000 GET
HSET h a 1 b 2 c 3 d 4 ; HSCAN h 0 NOVALUES ; HEXPIRE h 900 NX FIELDS 1 a ; HEXPIRE h 990 XX FIELDS 1 a
HEXPIRE h 999 GT FIELDS 1 a ; HEXPIRE h 900 LT FIELDS 1 a ; HPEXPIRE h 900000 NX FIELDS 1 b
HPEXPIRE h 990000 XX FIELDS 1 b ; HPEXPIRE h 999000 GT FIELDS 1 b ; HPEXPIRE h 900000 LT FIELDS 1 b
HEXPIREAT h {FAR_S} NX FIELDS 1 c ; HEXPIREAT h {FAR_S} XX FIELDS 1 c ; HEXPIREAT h {FAR_S} GT FIELDS 1 c
HEXPIREAT h {FAR_S} LT FIELDS 1 c ; HPEXPIREAT h {FAR_S}000 NX FIELDS 1 d ; HPEXPIREAT h {FAR_S}000 XX FIELDS 1 d
HPEXPIREAT h {FAR_S}000 GT FIELDS 1 d ; HPEXPIREAT h {FAR_S}000 LT FIELDS 1 d ; HEXPIRETIME h FIELDS 1 c
HPEXPIRETIME h FIELDS 1 d ; HPERSIST h FIELDS 1 d ; HTTL h FIELDS 1 d ; HPTTL h FIELDS 1 d ; HGETDEL h FIELDS 1 d
HSET g a 1 b 2 c 3 d 4 ex 5 ; HGETEX g EX 900 FIELDS 1 a ; HGETEX g PX 900000 FIELDS 1 b ; HGETEX g FIELDS 2 a ex
HGETEX g EXAT {FAR_S} FIELDS 1 c ; HGETEX g PXAT {FAR_S}000 FIELDS 1 d ; HGETEX g PERSIST FIELDS 1 d
HGETEX g FIELDS 2 d ex EX 900 ; HGETEX g FIELDS 1 c PERSIST
HSETEX i FNX EX 900 FIELDS 1 a 1 ; HSETEX i FXX KEEPTTL FIELDS 1 a 2 ; HSETEX i NX PX 900000 FIELDS 1 b 1
HSETEX i XX EXAT {FAR_S} FIELDS 1 c 1 ; HSETEX i PXAT {FAR_S}000 FIELDS 1 d 1 ; HSETEX i FIELDS 1 px 5 EX 900
HSETEX i FIELDS 1 a 9 FNX
ZADD z 1 a 2 b ; ZRANK z b WITHSCORE ; ZREVRANK z b WITHSCORE ; ZSCAN z 0 NOSCORES
ZINTER 2 z z AGGREGATE COUNT ; ZUNION 2 z z AGGREGATE COUNT ; ZINTERSTORE y 2 z z AGGREGATE COUNT
ZUNIONSTORE x 2 z z AGGREGATE COUNT ; GEOADD p 1 1 a 9 9 b ; GEOSEARCH p BYPOLYGON 3 0 0 4 0 0 4
GEOSEARCHSTORE q p BYPOLYGON 3 0 0 4 0 0 4
XADD s KEEPREF MAXLEN 9 1-1 f v ; XADD s DELREF MAXLEN 9 2-1 f v ; XADD s ACKED MAXLEN 9 3-1 f v
XTRIM s MAXLEN 2 KEEPREF ; XTRIM s MAXLEN 2 ACKED ; XTRIM s MAXLEN 1 DELREF ; XINFO STREAM none FULL
XADD once IDMP producer 1 * f v ; XADD once IDMP producer 1 * f v ; XADD once IDMPAUTO producer * f v ; XLEN once
XADD t 1-1 f v ; XADD t 2-1 f v ; XADD t 3-1 f v ; XADD t 4-1 f v ; XADD t 5-1 f v ; XGROUP CREATE t g 0
XADD u 1-1 f v ; XGROUP CREATE u g 0 ; XREADGROUP GROUP g first COUNT 2 STREAMS t >
XCLAIM t g first 0 1-1 IDLE 900000 JUSTID ; XREADGROUP GROUP g second COUNT 2 CLAIM 600000 STREAMS t u > >
XCLAIM t g first 0 2-1 IDLE 900000 JUSTID ; XREADGROUP GROUP g third CLAIM 600000 COUNT 1 BLOCK 5000 STREAMS t >
XREADGROUP GROUP g second CLAIM 0 STREAMS t 0 ; XREADGROUP GROUP g fourth COUNT 4 CLAIM 0 NOACK STREAMS t >
XREADGROUP GROUP g second CLAIM 600000 BLOCK 1 STREAMS u > ; XREAD CLAIM 1 STREAMS t 0
MULTI ; XREADGROUP GROUP g fifth CLAIM 0 STREAMS u > ; EXEC ; XREADGROUP GROUP g late CLAIM 500 BLOCK 9000 STREAMS u >
EVAL return(redis.call('XREADGROUP','GROUP','g','sixth','COUNT',1,'CLAIM',0,'STREAMS',KEYS[1],'>')[1][2][1][1]) 1 t
"""
FILTERS = (
    "ID 1, TYPE PRIMARY, USER default, ADDR a:1, LADDR a:1, SKIPME YES, SKIPME NO, MAXAGE 9, NAME a, IDLE 9, FLAGS b, "
    "LIB-NAME a, LIB-VER a, DB 1, CAPA r, IP a, NOT-ID 1, NOT-TYPE normal, NOT-USER default, NOT-ADDR a:1, "
    "NOT-LADDR a:1, NOT-NAME a, NOT-FLAGS b, NOT-LIB-NAME a, NOT-LIB-VER a, NOT-DB 1, NOT-CAPA r, NOT-IP a"
)
# A node answers these itself, whatever its datastore has. The first filter matches no client.
OF_THE_NODE = [f"CLIENT {verb} ADDR nowhere:1 {one}" for verb in ("LIST", "KILL") for one in FILTERS.split(", ")]
OF_THE_NODE += [f"CLIENT {one}" for one in ("NO-TOUCH ON", "NO-TOUCH OFF", "SETINFO LIB-NAME a", "SETINFO LIB-VER 1")]


def examples():
    return [line.split() for line in EXAMPLES.replace("\n", " ; ").split(" ; ") if line.strip()]


def options_of(server):
    """Return the pairs of command and option in COMMAND DOCS, for commands that a node serves."""

    def tokens(arguments):
        for argument in map(named, arguments):
            yield from [argument[b"token"].decode().upper()] if b"token" in argument else ()
            yield from tokens(argument.get(b"arguments", ()))

    def commands(documents):
        for name, document in named(documents).items():
            yield name.decode(), named(document).get(b"arguments", ())
            yield from commands(named(document).get(b"subcommands", ()))

    return {
        (name, token)
        for name, arguments in commands(server.call("COMMAND", "DOCS"))
        if name in COMMAND_BY_NAME and not COMMAND_BY_NAME[name].refusal
        for token in tokens(arguments)
    }


def untried(server, redis_7):
    """Return the options that the server has beyond those of Redis 7.0 and that no example uses."""
    tried = {
        (name, word)
        for words in (*examples(), *map(str.split, OF_THE_NODE))
        for name in (words[0].lower(), "|".join(words[:2]).lower())
        for word in words
    }
    return sorted(options_of(server) - options_of(redis_7) - tried)


def comparable(words, reply):
    """Remove what depends on the clock: generated ids, and the idle time of claimed entries."""
    if isinstance(reply, hiredis.ReplyError):
        return "error"
    if words[0] == "XADD" and "*" in words:
        return "an id"
    if isinstance(reply, list):
        is_claimed = len(reply) == 4 and isinstance(reply[1], list) and isinstance(reply[2], int)
        return [comparable(words, one) for one in (reply[:2] + reply[3:] if is_claimed else reply)]
    return reply


def differences(node, bare, stores, database):
    """Run the examples through a node. Return the replies that differ, and then the keys whose replicas differ."""
    with node.connect(30) as ours, Resp(bare.host, bare.port) as theirs:
        found = []
        for words in (["SELECT", str(database)], ["FLUSHDB"], *examples()):
            replies = [client.call(*words) for client in (ours, theirs)]
            if comparable(words, replies[0]) != comparable(words, replies[1]):
                found.append(f"{' '.join(words)}: {replies[0]!r}, but the bare server says {replies[1]!r}")
        own_replies = {line: ours.call(*line.split()) for line in OF_THE_NODE}
        found += [f"{line}: {reply!r}" for line, reply in own_replies.items() if reply not in (0, b"", b"OK")]

    def unequal():
        keys = set(itertools.chain.from_iterable(store.call("KEYS", "*") for store in stores))
        held = ((key, compared({str(place): whole(one, key) for place, one in enumerate(stores)})) for key in keys)
        return [f"{key!r}: {difference}" for key, difference in held if difference]

    for store in stores:
        store.call("SELECT", database)
    with contextlib.suppress(AssertionError):  # the list of differences says more
        wait_for(lambda: not unequal(), 10, poll_s=0.1)
    return found + unequal()
