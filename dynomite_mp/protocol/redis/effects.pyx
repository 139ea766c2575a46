"""Computes the effect that followers get for a command that only the key's leader executes.

These are pure functions from a request and its reply to other requests. For example, SPOP would remove a different
member on each replica. So only the leader pops, and the followers are told what to remove.

    request and reply at the leader        effect at the followers
    SETNX k v           :1                 SET k v                  (:0: nothing)
    SET k v GET PXAT t  $3 old             SET k v PXAT t           (NX, XX, IFEQ: only if it was set)
    GETDEL k            $3 old             DEL k
    GETEX k PXAT t      $3 old             PEXPIREAT k t
    LPOP k 3            *2 a b             LPOP k 2
    SPOP k              $1 a               SREM k a
    ZPOPMIN k           *2 a 1             ZREM k a
    LMOVE a b ..        $1 x               the same
    LPUSH, HSET, INCR   no error           the same: they run at the leader for their order, or for their reply
    XADD k * f v        $.. 17-0           XADD k 17-0 f v
    XCLAIM k g c ..     *1 17-0 ..         XCLAIM k g c 0 17-0 FORCE, and the removals from the pending list
    EVAL ..             anything           the same, if its writes were not recorded (transactions.py)
    SUNIONSTORE d a b   :2                 the same, because its reply does not tell the result

This module sends nothing. Relative expiries must already be absolute (expiry.pyx).

Invariants:
- Every replicated write has a rule, because a primary sends nothing without one. This is checked at import.
- An error has no effect. The exception is a script, which may have written before it failed.
- A replica that equals the leader stays equal if it applies the effects in the order of the leader's replies.
"""

from libc.stdint cimport int64_t, uint8_t
from libc.string cimport memset

from dynomite_mp.protocol.buffer cimport Buf, ByteBuffer, buf_len, buf_ptr
from dynomite_mp.protocol.command_lookup cimport CONFLICT_LEADER, CONFLICT_ORDERED, EFFECT_KEYS, ROWS, CommandRow
from dynomite_mp.protocol.redis.request_writer cimport put_arg, put_array, put_integer, put_word
from dynomite_mp.protocol.frames cimport FRAME_OK, ArgWalk, RequestScan, Span, arg_is, request_scan_reset
from dynomite_mp.protocol.key_names cimport NO_DATABASE, database_named
from dynomite_mp.protocol.redis.databases cimport put_key
from dynomite_mp.protocol.redis.expiry cimport skip_fields
from dynomite_mp.protocol.redis.reply_leaves cimport count_leaves, next_leaf
from dynomite_mp.protocol.redis.resp cimport arg_integer, has_word, next_request, nth_arg, walk_args, walk_next
from dynomite_mp.protocol.redis.stream_effects cimport claimed, with_id
from dynomite_mp.protocol.redis.wire_errors cimport row_of
from dynomite_mp.protocol.verdicts cimport EFFECT_FAILED, EFFECT_NOTHING, EFFECT_SAME, EFFECT_WRITTEN

from dynomite_mp.errors import InternalError
from dynomite_mp.protocol.redis.commands import COMMAND_IDS, COMMANDS

cdef enum:
    GONE_MS = -2                # the TTL that a datastore reports for a missing key

    # Rule.happened: which replies mean that something has changed
    ANY_REPLY = 0
    ONE = 1                     # :1
    PRESENT = 2                 # not null
    OK = 3                      # +OK
    SET_REPLY = 4               # as SET answers, by its options
    SCRIPT_REPLY = 5            # even an error
    SOME = 6                    # :n, above 0
    SETS_BITS = 7               # any, unless BITFIELD has only read
    SETS_RANGE = 8              # any, unless the value of SETRANGE is empty

    # Rule.form: what the effect looks like
    NO_EFFECT = 0
    FORM_SAME = 1
    FORM_NAMED = 2              # .name, the arguments without the options that decide; .extra behind them
    FORM_KEY = 3                # .name and the key
    FORM_FIELDS = 4             # .name, the key and what stands behind FIELDS n
    FORM_EXPIRY = 5             # GETEX, HGETEX: the expiry alone
    FORM_POP = 6                # LPOP or RPOP with the number of elements popped
    FORM_MEMBERS = 7            # .name, the key and the members in the reply
    FORM_ID = 8                 # XADD
    FORM_CLAIM = 9              # XCLAIM, XAUTOCLAIM
    FORM_DUMP = 10              # the keys it writes, from probes


cdef struct Rule:
    uint8_t form
    uint8_t happened
    uint8_t step                # of FORM_MEMBERS: leaves of the reply per member
    bint names_key              # of FORM_MEMBERS and FORM_POP: the reply's first leaf is the key
    int64_t first               # of FORM_DUMP: first key written, 0 = the one behind STORE
    int64_t last
    const char* name
    const char* extra

cdef Rule RULE[ROWS]


def _rule(form, happened=PRESENT, name=None, extra=None, step=1, names_key=False, first=0, last=0):
    return form, happened, name, extra, step, names_key, first, last


_ALWAYS = (
    "append setbit incr incrby incrbyfloat decr decrby hmset hset hincrby hincrbyfloat hexpire"
    " hexpireat hpexpire hpexpireat hpersist lpush rpush lset ltrim zadd zincrby geoadd xgroup|create xgroup|setid"
    " xgroup|createconsumer xgroup|delconsumer xsetid json.arrappend json.arrinsert json.arrtrim json.clear json.del"
    " json.forget json.merge json.mset json.numincrby json.set json.strappend del unlink mset setex psetex pfadd")
_IF_SOME = (
    "expire expireat pexpire pexpireat persist hdel linsert lpushx rpushx lrem sadd srem zrem zremrangebylex"
    " zremrangebyrank zremrangebyscore xack xdel xtrim xgroup|destroy")
_APART = {"exists"}         # a read, which resyncs a key

_RULES = {
    **{name: _rule(FORM_SAME, ANY_REPLY) for name in _ALWAYS.split()},
    **{name: _rule(FORM_SAME, SOME) for name in _IF_SOME.split()},
    "bitfield": _rule(FORM_SAME, SETS_BITS),
    "setrange": _rule(FORM_SAME, SETS_RANGE),
    "set": _rule(FORM_NAMED, SET_REPLY, b"SET"),
    "getset": _rule(FORM_NAMED, ANY_REPLY, b"SET"),
    "setnx": _rule(FORM_NAMED, ONE, b"SET"),
    "msetnx": _rule(FORM_NAMED, ONE, b"MSET"),
    "hsetnx": _rule(FORM_NAMED, ONE, b"HSET"),
    "hsetex": _rule(FORM_NAMED, ONE, b"HSETEX"),
    "restore": _rule(FORM_NAMED, OK, b"RESTORE", b"REPLACE"),
    "getdel": _rule(FORM_KEY, PRESENT, b"DEL"),
    "delifeq": _rule(FORM_KEY, ONE, b"DEL"),
    "hgetdel": _rule(FORM_FIELDS, PRESENT, b"HDEL"),
    "getex": _rule(FORM_EXPIRY),
    "hgetex": _rule(FORM_EXPIRY),
    "lpop": _rule(FORM_POP, name=b"LPOP"),
    "rpop": _rule(FORM_POP, name=b"RPOP"),
    "lmpop": _rule(FORM_POP, names_key=True),
    "spop": _rule(FORM_MEMBERS, name=b"SREM"),
    "zpopmin": _rule(FORM_MEMBERS, name=b"ZREM", step=2),
    "zpopmax": _rule(FORM_MEMBERS, name=b"ZREM", step=2),
    "zmpop": _rule(FORM_MEMBERS, name=b"ZREM", step=2, names_key=True),
    **{name: _rule(FORM_SAME) for name in ("lmove", "rpoplpush", "xreadgroup")},
    "smove": _rule(FORM_SAME, ONE),
    "xadd": _rule(FORM_ID),
    "xclaim": _rule(FORM_CLAIM, ANY_REPLY),
    "xautoclaim": _rule(FORM_CLAIM, ANY_REPLY),
    **{name: _rule(FORM_SAME, SCRIPT_REPLY) for name in ("eval", "evalsha", "fcall", "dyno:unit", "dyno:apply")},
    "bitop": _rule(FORM_DUMP, ANY_REPLY, first=2, last=2),
    "pfmerge": _rule(FORM_DUMP, ANY_REPLY, first=1, last=1),
    "copy": _rule(FORM_DUMP, ONE, first=2, last=2),
    "rename": _rule(FORM_DUMP, OK, first=1, last=2),
    "renamenx": _rule(FORM_DUMP, ONE, first=1, last=2),
    "sort": _rule(FORM_DUMP, ANY_REPLY),
    "georadius": _rule(FORM_DUMP, ANY_REPLY),
    "georadiusbymember": _rule(FORM_DUMP, ANY_REPLY),
    **{name: _rule(FORM_DUMP, ANY_REPLY, first=1, last=1) for name in (
        "sdiffstore", "sinterstore", "sunionstore", "zdiffstore", "zinterstore", "zunionstore", "zrangestore",
        "geosearchstore", "json.arrpop", "json.nummultby", "json.toggle", "exists")},
}


def _build_rules():
    cdef Rule* rule
    lead = {row.name for row in COMMANDS if row.routing == "normal" and (
        row.conflict in ("lead", "ordered", "commute", "overwrite") or row.leader_if)} - _APART
    if lead != _RULES.keys() - _APART:
        raise InternalError(f"effects: no rule of {sorted(lead ^ _RULES.keys())}", "compare redis/command_rows.py")
    for name, (form, happened, word, extra, step, names_key, first, last) in _RULES.items():
        if name not in _APART and (form == FORM_DUMP) != (COMMANDS[COMMAND_IDS[name] - 1].replicate == "effect:keys"):
            raise InternalError(f"effects: the rule of {name} is not what protocol/redis/command_rows.py says")
        rule = &RULE[COMMAND_IDS[name]]
        rule.form = form
        rule.happened = happened
        rule.step = step
        rule.names_key = names_key
        rule.first = first
        rule.last = last
        if word is not None:
            rule.name = word
        if extra is not None:
            rule.extra = extra


memset(RULE, 0, sizeof(RULE))
_build_rules()


# ---------------------------------------------------------------------------------------------------- classes


cdef bint is_one_of(const char* p, const Span* arg, const char* words) noexcept nogil:
    # Whether the argument is one of words, as they lie in CommandRow.leader_words.
    while words[0]:
        if arg_is(p, arg, words):
            return True
        while words[0]:
            words += 1
        words += 1
    return False


cdef bint decides(const CommandRow* row, const char* p, const RequestScan* s) noexcept nogil:
    # Whether one of the words that make it class lead is among its options.
    cdef ArgWalk w
    cdef Span arg
    walk_args(&w, p, s)
    while walk_next(&w, &arg):
        if w.index <= row.leader_at:
            continue
        if arg_is(p, &arg, b"fields"):
            return False
        if is_one_of(p, &arg, row.leader_words):
            return True
    return False


cdef int conflict_of(const CommandRow* row, const char* p, const RequestScan* s) noexcept nogil:
    if row.leader_words == NULL or (s.argc <= row.leader_at and not row.leader_unless):
        return row.conflict
    return CONFLICT_LEADER if decides(row, p, s) != row.leader_unless else row.conflict


cdef int effect_conflict(const char* p, size_t n) noexcept nogil:
    cdef RequestScan s
    cdef const CommandRow* row
    cdef int conflict
    request_scan_reset(&s)
    if next_request(p, n, &s) != FRAME_OK or s.argc == 0:
        return CONFLICT_ORDERED
    row = row_of(p, &s, NULL)
    if row == NULL:
        return CONFLICT_ORDERED
    conflict = conflict_of(row, p, &s)
    return CONFLICT_ORDERED if conflict == CONFLICT_LEADER else conflict


# ---------------------------------------------------------------------------------------------------- replies


cdef bint is_line(const char* p, size_t n, const char* line, size_t len) noexcept nogil:
    cdef size_t i
    if n < len:
        return False
    for i in range(len):
        if p[i] != line[i]:
            return False
    return True


cdef bint was_set(const char* p, const RequestScan* s, const char* reply, size_t n, bint is_null) noexcept nogil:
    # Whether a SET with NX, XX, GET or a comparison has written, judged from its options and its reply.
    cdef ArgWalk w
    cdef Span arg, compared, old
    cdef size_t pos = 0
    cdef size_t i
    cdef bint gets = False, absent = False, same = False, differs = False
    cdef bint equal = True
    compared.off = compared.len = 0
    walk_args(&w, p, s)
    while walk_next(&w, &arg):
        if w.index <= 3:
            continue
        gets = gets or arg_is(p, &arg, b"get")
        absent = absent or arg_is(p, &arg, b"nx")
        if arg_is(p, &arg, b"ifeq") or arg_is(p, &arg, b"ifne"):
            same = arg_is(p, &arg, b"ifeq")
            differs = not same
            walk_next(&w, &compared)
    if not gets:
        return is_line(reply, n, b"+OK", 3)
    if absent:
        return is_null
    if not same and not differs:
        return not is_null or not has_word(p, s, 3, b"xx")
    if is_null:
        return differs
    next_leaf(reply, n, &pos, &old, &is_null)
    equal = old.len == compared.len
    for i in range(old.len if equal else 0):
        equal = equal and reply[old.off + i] == p[compared.off + i]
    return equal == same


cdef bint has_happened(const Rule* rule, const char* p, const RequestScan* s,
                       const char* reply, size_t n) noexcept nogil:
    cdef size_t pos = 0
    cdef Span leaf
    cdef bint is_null = False
    if n == 0:
        return False
    if reply[0] == c"-" or reply[0] == c"!":
        return rule.happened == SCRIPT_REPLY and not is_line(reply, n, b"-NOSCRIPT", 9)
    if rule.happened == SOME:
        return not (is_line(reply, n, b":0\r", 3) or is_line(reply, n, b":-", 2))
    if rule.happened == ONE:
        return is_line(reply, n, b":1\r", 3)
    if rule.happened == OK:
        return is_line(reply, n, b"+OK", 3)
    if rule.happened == PRESENT:
        return count_leaves(reply, n) > 0
    if rule.happened == SETS_BITS:
        return has_word(p, s, 2, b"set") or has_word(p, s, 2, b"incrby")
    if rule.happened == SETS_RANGE:
        return nth_arg(p, s, 3, &leaf) and leaf.len > 0
    if rule.happened == SET_REPLY:
        next_leaf(reply, n, &pos, &leaf, &is_null)
        return was_set(p, s, reply, n, is_null)
    return True


# ---------------------------------------------------------------------------------------------------- the forms


cdef int of_keys(const CommandRow* row, const Rule* rule, const char* p, const RequestScan* s,
                 Buf* out) noexcept nogil:
    # .name and the arguments; first counted, then written, without the options that decided.
    cdef ArgWalk w
    cdef Span arg
    cdef int round
    cdef int64_t kept = 1 + (rule.extra != NULL)
    cdef bint in_options
    for round in range(2):
        if round and (put_array(out, kept) < 0 or put_word(out, rule.name) < 0):
            return EFFECT_FAILED
        walk_args(&w, p, s)
        walk_next(&w, &arg)
        in_options = row.leader_words != NULL and not row.leader_unless
        while walk_next(&w, &arg):
            if w.index > row.leader_at and in_options:
                in_options = not arg_is(p, &arg, b"fields")
                if is_one_of(p, &arg, row.leader_words) and not arg_is(p, &arg, b"keepttl"):
                    if arg.len == 4 or arg.len == 5:        # ifeq, ifdeq and their like come with a value
                        walk_next(&w, &arg)
                    continue
            if round == 0:
                kept += 1
            elif put_arg(out, p, &arg) < 0:
                return EFFECT_FAILED
    if rule.extra != NULL and put_word(out, rule.extra) < 0:
        return EFFECT_FAILED
    return EFFECT_WRITTEN


cdef int with_fields(const char* name, const char* p, const RequestScan* s, const Span* at, bint with_count,
                     Buf* out) noexcept nogil:
    # name key [at] [FIELDS n] field ...; `at` NULL for none
    cdef ArgWalk w
    cdef Span key, arg
    cdef int64_t fields = 0, _field
    nth_arg(p, s, 1, &key)
    walk_args(&w, p, s)
    while walk_next(&w, &arg) and not (w.index > 2 and arg_is(p, &arg, b"fields")):
        pass
    if not walk_next(&w, &arg) or not arg_integer(p, &arg, &fields) or not 0 < fields <= s.argc - w.index:
        return EFFECT_NOTHING
    if put_array(out, 2 + (at != NULL) + 2 * with_count + fields) < 0 or put_word(out, name) < 0 or put_arg(
            out, p, &key) < 0 or (at != NULL and put_arg(out, p, at) < 0):
        return EFFECT_FAILED
    if with_count and (put_word(out, b"FIELDS") < 0 or put_arg(out, p, &arg) < 0):
        return EFFECT_FAILED
    for _field in range(fields):
        walk_next(&w, &arg)
        if put_arg(out, p, &arg) < 0:
            return EFFECT_FAILED
    return EFFECT_WRITTEN


cdef int expiry_alone(const CommandRow* row, const char* p, const RequestScan* s, Buf* out) noexcept nogil:
    # GETEX key PXAT t -> PEXPIREAT key t; without an expiry among its options it was a read.
    cdef ArgWalk w
    cdef Span key, arg
    cdef const char* name = NULL
    cdef bint of_fields = row.name[0] == c"h"
    nth_arg(p, s, 1, &key)
    walk_args(&w, p, s)
    while name == NULL and walk_next(&w, &arg):
        if w.index <= 2:
            continue
        if of_fields and arg_is(p, &arg, b"fields"):
            skip_fields(p, &w, 1)
        elif arg_is(p, &arg, b"pxat"):
            name = b"HPEXPIREAT" if of_fields else b"PEXPIREAT"
        elif arg_is(p, &arg, b"exat"):
            name = b"HEXPIREAT" if of_fields else b"EXPIREAT"
        elif arg_is(p, &arg, b"persist"):
            if of_fields:
                return with_fields(b"HPERSIST", p, s, NULL, True, out)
            return EFFECT_FAILED if put_array(out, 2) < 0 or put_word(out, b"PERSIST") < 0 or put_arg(
                out, p, &key) < 0 else EFFECT_WRITTEN
    if name == NULL or not walk_next(&w, &arg):
        return EFFECT_NOTHING
    if of_fields:
        return with_fields(name, p, s, &arg, True, out)
    nth_arg(p, s, s.argc - 1, &arg)     # of a repeated option, the datastore reads only the last value
    if put_array(out, 3) < 0 or put_word(out, name) < 0 or put_arg(out, p, &key) < 0 or put_arg(out, p, &arg) < 0:
        return EFFECT_FAILED
    return EFFECT_WRITTEN


cdef int put_found(Buf* out, const Rule* rule, const char* p, const RequestScan* s, const char* key,
                   size_t n) noexcept nogil:
    # Appends the key. A key that came from the reply gets the database prefix of the request's first key.
    return put_key(out, database_named(p + s.args[2].off, s.args[2].len) if rule.names_key else NO_DATABASE, key, n)


cdef int popped(const Rule* rule, const char* p, const RequestScan* s, const char* reply, size_t n,
                Buf* out) noexcept nogil:
    """Write an LPOP or RPOP with the number of elements that were popped. For LMPOP, the reply names the key."""
    cdef int64_t count = count_leaves(reply, n)
    cdef size_t pos = 0
    cdef Span key, keys, side
    cdef bint is_null
    cdef int64_t numkeys
    cdef const char* name = rule.name
    cdef const char* from_ = p
    nth_arg(p, s, 1, &key)
    if rule.names_key:
        nth_arg(p, s, 1, &keys)
        if not arg_integer(p, &keys, &numkeys) or not nth_arg(p, s, 2 + numkeys, &side):
            return EFFECT_NOTHING
        name = b"LPOP" if arg_is(p, &side, b"left") else b"RPOP"
        next_leaf(reply, n, &pos, &key, &is_null)
        from_ = reply
        count -= 1
    if count == 0:
        return EFFECT_NOTHING
    # One element is popped without a count, because Netflix Dynomite in another datacenter knows no other form.
    if put_array(out, 2 + (count > 1)) < 0 or put_word(out, name) < 0 or put_found(
            out, rule, p, s, from_ + key.off, key.len) < 0 or (count > 1 and put_integer(out, count) < 0):
        return EFFECT_FAILED
    return EFFECT_WRITTEN


cdef int members(const Rule* rule, const char* p, const RequestScan* s, const char* reply, size_t n,
                 Buf* out) noexcept nogil:
    """SREM and ZREM of what was popped."""
    cdef int64_t leaves = count_leaves(reply, n) - rule.names_key
    cdef int64_t i = 0
    cdef size_t pos = 0
    cdef Span key, leaf
    cdef bint is_null
    cdef const char* from_ = p
    if leaves < rule.step:
        return EFFECT_NOTHING
    nth_arg(p, s, 1, &key)
    if rule.names_key:
        next_leaf(reply, n, &pos, &key, &is_null)
        from_ = reply
    if put_array(out, 2 + leaves // rule.step) < 0 or put_word(out, rule.name) < 0 or put_found(
            out, rule, p, s, from_ + key.off, key.len) < 0:
        return EFFECT_FAILED
    while next_leaf(reply, n, &pos, &leaf, &is_null):
        if i % rule.step == 0 and put_arg(out, reply, &leaf) < 0:
            return EFFECT_FAILED
        i += 1
    return EFFECT_WRITTEN


cdef int effect_of(const CommandRow* row, const char* p, RequestScan* s, const char* reply, size_t reply_len,
                   Buf* out) noexcept nogil:
    cdef const Rule* rule = &RULE[row.id]
    cdef Span key
    if rule.form == NO_EFFECT or rule.form == FORM_DUMP or not has_happened(rule, p, s, reply, reply_len):
        return EFFECT_NOTHING
    if rule.form == FORM_SAME:
        return EFFECT_SAME
    if rule.happened == SET_REPLY and has_word(p, s, 2, b"get") and (
            has_word(p, s, 2, b"ifdeq") or has_word(p, s, 2, b"ifdne")):
        return EFFECT_SAME                          # the reply does not say whether the digest matched
    if rule.form == FORM_NAMED:
        return of_keys(row, rule, p, s, out)
    if rule.form == FORM_KEY:
        if not nth_arg(p, s, 1, &key) or put_array(out, 2) < 0 or put_word(out, rule.name) < 0 or put_arg(
                out, p, &key) < 0:
            return EFFECT_FAILED
        return EFFECT_WRITTEN
    if rule.form == FORM_FIELDS:
        return with_fields(rule.name, p, s, NULL, False, out)
    if rule.form == FORM_EXPIRY:
        return expiry_alone(row, p, s, out)
    if rule.form == FORM_POP:
        return popped(rule, p, s, reply, reply_len, out)
    if rule.form == FORM_MEMBERS:
        return members(rule, p, s, reply, reply_len, out)
    if rule.form == FORM_ID:
        return with_id(p, s, reply, reply_len, out)
    return claimed(row, p, s, reply, reply_len, out)


# ---------------------------------------------------------------------------------------------------- for Python


cdef const CommandRow* framed(bytes request, RequestScan* s) except NULL:
    cdef const CommandRow* row
    memset(s, 0, sizeof(RequestScan))
    if next_request(request, len(request), s) != FRAME_OK or s.argc == 0:
        raise ValueError("not a request")
    row = row_of(request, s, NULL)
    if row == NULL:
        raise ValueError("not a command")
    return row


def conflict(bytes request):
    """Class of a write, its options considered: a word of commands.CONFLICTS."""
    cdef RequestScan s
    cdef const CommandRow* row = framed(request, &s)
    return conflict_of(row, request, &s)


def conflict_of_effect(bytes request):
    return effect_conflict(request, len(request))


def effect(bytes request, bytes reply):
    """The requests that the other replicas are sent, joined; empty when nothing has changed."""
    cdef RequestScan s
    cdef const CommandRow* row = framed(request, &s)
    cdef ByteBuffer out = ByteBuffer()
    if row.effect == EFFECT_KEYS:
        return b"" if reply.startswith(b"-") else request
    cdef int made = effect_of(row, request, &s, reply, len(reply), &out.buf)
    if made == EFFECT_FAILED:
        raise MemoryError
    if made == EFFECT_SAME:
        return request
    return buf_ptr(&out.buf)[:buf_len(&out.buf)]
