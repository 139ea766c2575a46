"""From a command and its reply at the leader to the writes that followers apply.

    LPOP jobs 2           *2 a b    MODIFY     LPOP jobs 2     followers must get a and b too
    SET lock me NX PX 9   +OK       CREATE     SET lock me PXAT <deadline>
    RPOPLPUSH a b         $1 x      MODIFY     LPUSH b x; RPOP a
    SORT a BY w* STORE b  :3        RELOAD     b                unknown_effects.py puts its value in

The rules are those of protocol.redis.effects. This module adds what the log needs to check and to merge a write.
"""

import re
from collections.abc import Callable, Sequence
from itertools import pairwise
from typing import Final

from dynomite_mp.datastore.client_commands import ReadParts
from dynomite_mp.datastore.redis.calls import Calls
from dynomite_mp.datastore.redis.merge import FLOAT_STEP_AT
from dynomite_mp.datastore.redis.per_write import add_blind, in_order, joining, simple_writes
from dynomite_mp.datastore.redis.split_reads import split_by_key
from dynomite_mp.datastore.redis.steps import split_name
from dynomite_mp.datastore.redis.stream_state import COMPLETED, StreamState
from dynomite_mp.protocol.log.entries import (
    COMMAND,
    CREATE,
    DEADLINE,
    EXPECT,
    KEYS,
    MODIFY,
    OVERWRITE,
    RELOAD,
    RESERVED,
    Write,
)
from dynomite_mp.protocol.log.slices import Strings, Writes
from dynomite_mp.protocol.protocol import max_value_bytes
from dynomite_mp.protocol.redis import blocking, fragment, group_claims, increx
from dynomite_mp.protocol.redis.categories import depends_on_data, may_hang
from dynomite_mp.protocol.redis.commands import COMMANDS, Command, command_of
from dynomite_mp.protocol.redis.databases import named, unaddressed
from dynomite_mp.protocol.redis.effects import effect
from dynomite_mp.protocol.redis.expiry import absolute
from dynomite_mp.protocol.redis.framer import frame_keys, frame_requests
from dynomite_mp.protocol.redis.mislogged import COMPARISONS, OPTIONS, may_be_mislogged
from dynomite_mp.protocol.redis.moves import moved
from dynomite_mp.protocol.redis.replies import OK_LINE, array_of, elements_of, encode_reply, error_line
from dynomite_mp.protocol.redis.request_writer import request_of
from dynomite_mp.protocol.redis.requests import integer_of, request
from dynomite_mp.protocol.redis.script_probes import KEYS_UNKNOWN, NO_KEYS
from dynomite_mp.protocol.redis.transaction_commands import words_in
from dynomite_mp.protocol.redis.transactions import MESSAGES

Words = list[bytes]

ONE_KEY: Final = "1:1:1"
BLIND_BYTES_MOST: Final = 1 << 20
KEY_BYTES_MOST: Final = 65536
DEADLINE_MOST: Final = 1 << 62
OVERWRITES: Final = frozenset({b"set", b"mset", b"del", b"unlink", b"restore"})
CREATES: Final = frozenset({"setnx", "msetnx", "hsetnx"})
AS_THEY_ARE: Final = frozenset({"setex", "psetex", "mset", "pfadd", "flushdb", "flushall", "swapdb"})
"""protocol.redis.effects has no rule for these, and they give the same result at an equal datastore."""
REPEATABLE: Final = frozenset(
    {b"xackdel", b"xdelex", b"xcfgset", b"xidmprecord", b"xnack", b"delex", b"vrem", b"vsetattr"}
    | {b"arset", b"armset", b"arinsert", b"arring", b"ardel", b"ardelrange", b"arseek"}
)
"""The same for commands of Redis 8 with one key. They are not in the table, because a leader of an earlier release
would take them for reads if they came as plain commands."""
NEWER_READS: Final = frozenset(
    {b"vcard", b"vdim", b"vemb", b"vgetattr", b"vinfo", b"vismember", b"vlinks", b"vrandmember", b"vrange"}
    | {b"vsim", b"arcount", b"arget", b"argetrange", b"argrep", b"arinfo", b"arlastitems", b"arlen", b"armget"}
    | {b"arnext", b"arop", b"arscan", b"digest"}
)
"""A transaction does not tell its leader which of the commands outside the table only read."""
COUNTS_DIFFER: Final = frozenset({"del", "unlink", "pfadd"})
"""Equal datastores may reply differently to these, or the difference does not matter."""
WHOLE_SUM: Final = re.compile(rb"[\n,]-?\d{1,15}\r\n")
ROWS: Final = {spelling: row for row in COMMANDS for spelling in (row.name.encode(), row.name.upper().encode())}
DEADLINE_COMMAND: Final = re.compile(rb"\*\d\r\n\$\d\r\n(P?EXPIRE(AT)?|PERSIST|GETEX)\r\n", re.IGNORECASE)
REMOVING_COMMAND: Final = re.compile(rb"\*\d+\r\n\$\d+\r\n[HLRSZ](M?POP|REM|TRIM|MOVE|(GET)?DEL)", re.IGNORECASE)
STREAM_COMMAND: Final = re.compile(rb"\*\d+\r\n\$\d+\r\n[xX]")


def row_of(words: Words) -> Command | None:
    row = ROWS.get(words[0])
    return row if row is not None and row.key_spec != "none" else command_of(words)


def keys_of(row: Command, words: Words, command: bytes, database: int) -> tuple[bytes, ...]:
    """The keys of a command, as nodes name them."""
    if row.key_spec == ONE_KEY and len(words) > 1:
        return (named(database, words[1]),) if database else (words[1],)
    keys = frame_keys(command).keys
    return tuple([named(database, key) for key in keys] if database else keys)


def deadline_in(words: Words) -> int:
    """The deadline that a command with an absolute expiry gives its key, in ms; 0: none."""
    name = words[0].lower()
    if name == b"set":
        for at in range(len(words) - 2, 2, -1):  # of a repeated option, the datastore reads only the last value
            if (unit := words[at].lower()) in (b"pxat", b"exat") and words[at + 1].isdigit():
                return int(words[at + 1]) * (1 if unit == b"pxat" else 1000)
    elif name in (b"pexpireat", b"expireat"):
        return max(1, int(words[2]) * (1 if name == b"pexpireat" else 1000))
    elif name == b"restore":
        return int(words[2])
    return 0


def writes_of(database: int, row: Command, words: Words, command: bytes, reply: bytes) -> list[Write]:
    """Of a write that has succeeded; its expiry is absolute."""
    if (simple := simple_writes(database, command, reply, 0)) is not None:
        return simple
    name = row.name
    if name in FLOAT_STEP_AT and not WHOLE_SUM.search(reply):
        command = _as_fraction(words, FLOAT_STEP_AT[name])
    if name in blocking.POPS:
        if reply in blocking.NOTHING:
            return []
        attempt, reply = blocking.POPS[name](words).as_attempt(reply)
        words = list(attempt)
        return writes_of(database, row_of(words) or row, words, request(*words), reply)
    if name == "xreadgroup" and group_claims.has_claim(words):
        steps = [(list(step), said) for step, said in group_claims.steps_of(words, reply)]
        each = (writes_of(database, row_of(step) or row, step, request(*step), said) for step, said in steps)
        return [one for writes in each for one in writes]
    if name == "move" or (name == "copy" and b"db" in map(bytes.lower, words[3:])):
        return _to_other_database(database, words, command) if reply == b":1\r\n" else []
    if name == "pfadd" and reply == b":0\r\n":  # the reply tells watches that nothing has changed
        return [(MODIFY, database, keys_of(row, words, command, database), command, reply, 0)]
    if row.replicate == "effect:keys" or name in AS_THEY_ARE:
        is_void = name in ("copy", "renamenx") and reply == b":0\r\n"  # it must not win a conflict
        is_void = is_void or (name == "rename" and words[1] == words[2])
        return [] if is_void else _as_it_is(database, row, words, command)
    if name == "smove" and words[1] == words[2]:
        return []
    if name in ("lmove", "rpoplpush", "smove") and (parts := moved(command, reply)) is not None:
        return [_write(database, part.args, part.raw, row, reply) for part in frame_requests(parts)[0]]
    made = effect(command, reply)
    if made is command:
        expected = reply if reply[0] == 58 and name not in COUNTS_DIFFER else b""
        if row.name.startswith("h") and "expire" in name:  # one number for each field; -2: it has expired here
            expected = reply
        if name in ("del", "unlink"):
            return [(OVERWRITE, database, keys_of(row, words, command, database), command, b"", 0)]
        return [(MODIFY, database, keys_of(row, words, command, database), command, expected, deadline_in(words))]
    writes = [_write(database, part.args, part.raw, row, reply) for part in frame_requests(made)[0]]
    if writes and (name in CREATES or (name == "set" and b"nx" in map(bytes.lower, words[3:]))):
        return [(CREATE, *write[1:]) for write in writes]
    return writes


def writes_of_command(database: int, command: bytes, reply: bytes) -> list[Write]:
    """The same for a write of another replica."""
    if (simple := simple_writes(database, command, reply, 0)) is not None:
        return simple
    if row := row_of(words := words_in(command)):
        return writes_of(database, row, words, command, reply)
    return _repeated(database, words, reply, 0) or []  # the values of its keys follow any other command


class Effects:
    """This module for the compiled executor, which cannot import it without a cycle. `owns(key)`: it is the shard's."""

    of_command = staticmethod(writes_of_command)

    def __init__(self, owns: Callable[[bytes], bool], creates_consumers: bool) -> None:
        self._owns = owns
        self.streams = StreamState(creates_consumers)
        self.now_ms = 0
        """When the current transaction began."""
        self.mislogged: set[bytes] = set()
        """The keys of its writes that a restart of the datastore could lose."""

    def note_increments(self, hash_writes: Sequence[Write]) -> None:
        """Take the writes of hashes whose fields may expire. HINCRBY does not pass `writes_of`."""
        for _, _, keys, command, _, _ in hash_writes:
            is_option = any(split_name(key)[1].lower() in OPTIONS for key in keys)
            if is_option and may_be_mislogged(words_in(command), fields_expire=True):
                self.mislogged.update(keys)

    def writes_of(self, database: int, row: Command, words: Words, command: bytes, reply: bytes) -> list[Write]:
        """Return the writes of a client's command that has succeeded."""
        if row.name == "xreadgroup" and group_claims.is_ambiguous(words, reply):
            return [(RELOAD, database, tuple(dict.fromkeys(keys_of(row, words, command, database))), b"", b"", 0)]
        writes = writes_of(database, row, words, command, reply)
        if writes and _has_risky_form(row, words) and may_be_mislogged(words):
            keys = keys_of(row, words, command, database)
            self.mislogged.update(keys[1:] if row.name == "sort" else keys)
            return [(RELOAD, database, keys, b"", b"", 0)] if row.name == "hsetex" else writes
        if row.name in COMPLETED:
            return self.streams.complete(database, row.name, words, reply, writes, self.now_ms)
        return writes

    def of_error(self, database: int, command: bytes, reply: bytes) -> list[Write]:
        """An error changes nothing, except that a HyperLogLog can turn out to be corrupt halfway through a write."""
        words = words_in(command) if reply.startswith(b"-INVALIDOBJ") else [b""]
        return self.of_partial(database, words[1]) if words[0].lower() in (b"pfadd", b"pfmerge") else []

    def of_partial(self, database: int, key: bytes) -> list[Write]:
        """The datastore neither logs that change nor aborts a WATCH for it. The check puts the key into the entry."""
        self.mislogged.add(name := named(database, key))
        return [(EXPECT, database, (name,), request(b"EXISTS", key), b"", 0)]

    def note_call(self, calls: Calls, words: Words, reply: bytes, written: Sequence[bytes], state: int) -> None:
        """Take a command of a transaction or script, unless it is one of those that simple_writes knows.

        `written` has the keys that it may have written if it is not in the table, and `state` is from script_probes.
        """
        row = row_of(words)
        if reply.startswith(b"-"):
            return
        if row is None:
            if state == KEYS_UNKNOWN:
                written = [name for word in words[1:] if self._owns(name := named(calls.database, word))]
            written = _own_keys(calls.database, words, written)
            self.mislogged.update(written if may_be_mislogged(words) else ())
            calls.writes.extend(_of_newer(calls, words, reply, tuple(written), has_keys=state != NO_KEYS))
        elif row.name in MESSAGES:
            calls.messages.append(words)
        elif row.name == "select":
            calls.database = int(words[1])
        elif row.name == "pfcount" and len(words) == 2 and self._owns(key := named(calls.database, words[1])):
            # Followers must cache the count too. As a check, it aborts no WATCH and conflicts with no write.
            calls.writes.append((EXPECT, calls.database, (key,), request_of(words), b"", 0))
        elif row.access == "write":
            asked = request_of(words)
            if len(asked) > max_value_bytes() and max(map(len, words)) > max_value_bytes():  # a script has made it
                keys = keys_of(row, words, request(*(word[:KEY_BYTES_MOST] for word in words)), calls.database)
                calls.writes.append((RELOAD, calls.database, keys, b"", b"", 0))
                return
            if (command := absolute(asked, calls.now_ms)) is not asked:
                is_suspect = _has_risky_form(row, words) and may_be_mislogged(words)
                self.mislogged.update(keys_of(row, words, asked, calls.database) if is_suspect else ())
                words = words_in(command)
            calls.writes.extend(self.writes_of(calls.database, row_of(words) or row, words, command, reply))
            if row.name == "swapdb":  # unknown_effects finds the keys that it concerns
                calls.writes.append((RELOAD, calls.database, (), b"", b"", 0))


def _has_risky_form(row: Command, words: Words) -> bool:
    """Keep the frequent writes away from `may_be_mislogged`, which is interpreted."""
    if row.name == "set":
        return not COMPARISONS.isdisjoint(map(bytes.lower, words[3:]))
    return row.name in ("hsetex", "sort")


def _own_keys(database: int, words: Words, candidates: Sequence[bytes]) -> Sequence[bytes]:
    """Leave out the other keys of a command's transaction, because their values would count as overwrites."""
    if (name := words[0].lower()) in NEWER_READS:
        return ()
    arguments = words[2 : 2 + 2 * int(words[1]) : 2] if name == b"msetex" else words[1:]
    own = {named(database, word) for word in (arguments[:1] if name == b"vadd" else arguments)}
    return [key for key in candidates if key in own] or candidates


def _repeated(database: int, words: Words, reply: bytes, now_ms: int) -> list[Write] | None:
    """Return the effect of a command that is not in the table, if that is known."""
    name = words[0].lower()
    if name in (b"msetex", b"delex") and reply == b":0\r\n":  # it must not abort a WATCH or win a conflict
        return []
    if name == b"msetex" and b"keepttl" in map(bytes.lower, words[(end := 2 + 2 * int(words[1])) :]):  # no overwrite
        sets = {words[at]: request(b"SET", *words[at : at + 2], b"KEEPTTL") for at in range(2, end, 2)}
        return [(MODIFY, database, (named(database, key),), one, b"", 0) for key, one in sets.items()]
    if name == b"increx":
        keys, steps = (named(database, words[1]),), increx.effect(words, reply, now_ms)
        replies = [reply if reply.startswith(b"*2\r\n:") else b"", b""]  # a fraction depends on the protocol
        return [(MODIFY, database, keys, request(*one), replies[at], deadline_in(one)) for at, one in enumerate(steps)]
    if name in REPEATABLE:
        expected = reply if reply[0] == 58 else b""
        return [(MODIFY, database, (named(database, words[1]),), request(*words), expected, 0)]
    return None


def _of_newer(calls: Calls, words: Words, reply: bytes, written: tuple[bytes, ...], *, has_keys: bool) -> list[Write]:
    """Return the writes of a command that is not in the table."""
    name, database = words[0].lower(), calls.database
    if (known := _repeated(database, words, reply, calls.now_ms)) is not None:
        return known
    if not has_keys:
        return [(MODIFY, database, (), request(*words), b"", 0)]
    # A module's command may also write keys that it does not name, as the compaction rules of a time series do.
    repeated: list[Write] = [(MODIFY, database, written, request(*words), b"", 0)] if b"." in name else []
    return [*repeated, (RELOAD, database, written, b"", b"", 0)] if written else []


def _as_fraction(words: Words, at: int) -> bytes:
    """Spell a whole step as a fraction. That tells the merge rules that the sum was rounded, so its order matters."""
    step = words[at] + b".0" if words[at].lstrip(b"-").isdigit() else words[at]
    return request(*words[:at], step, *words[at + 1 :])


def _to_other_database(database: int, words: Words, command: bytes) -> list[Write]:
    """Return the write of a MOVE, or a COPY with DB. Like a RENAME, it names its source and its target."""
    if words[0].lower() == b"move":
        target = named(int(words[2]), words[1])
    else:
        target = named(int([after for word, after in pairwise(words[3:]) if word.lower() == b"db"][-1]), words[2])
    return [(MODIFY, database, (named(database, words[1]), target), command, b":1\r\n", 0)]


def _as_it_is(database: int, row: Command, words: Words, command: bytes) -> list[Write]:
    keys = keys_of(row, words, command, database)
    if row.name == "sort" and frame_keys(command).refusal:  # BY and GET read keys that it does not name
        return [(RELOAD, database, keys[1:], b"", b"", 0)] if keys[1:] else []
    if row.name in ("sort", "georadius", "georadiusbymember") and len(keys) < 2:  # without STORE
        return []
    kind = OVERWRITE if row.conflict == "overwrite" else MODIFY
    expected = b":1\r\n" if row.name == "copy" else b""  # all fields of its source may have expired at a follower
    return [(kind, database, keys, command, expected, 0)]


def _write(database: int, words: Words, command: bytes, asked: Command, reply: bytes) -> Write:
    """One part of an effect that is not the client's own command."""
    row, name = row_of(words) or asked, words[0].lower()
    is_overwrite = name in OVERWRITES and (name != b"set" or b"keepttl" not in map(bytes.lower, words[3:]))
    expected = b""
    if name in (b"lpop", b"rpop"):
        popped = elements_of(reply)[1] if asked.name == "lmpop" else reply
        elements = elements_of(popped) if popped.startswith(b"*") else [popped]
        expected = elements[0] if len(words) == 2 else array_of(elements)
    keys = keys_of(row, words, command, database)
    return OVERWRITE if is_overwrite else MODIFY, database, keys, command, expected, deadline_in(words)


class RedisCommands:
    """See datastore.client_commands.Commands."""

    ok = OK_LINE
    joining = staticmethod(joining)
    in_order = staticmethod(in_order)

    def error(self, name: str) -> bytes:
        return error_line(name)

    def forget(self, shards: Sequence[str]) -> bytes:
        return request(b"UNLINK", *(RESERVED + shard.encode() for shard in shards))

    def keys_of(self, command: bytes) -> Sequence[bytes]:
        return frame_keys(command).keys

    def split_key(self, name: bytes) -> tuple[int, bytes]:
        return split_name(name)

    def sets_deadline(self, command: bytes) -> bool:
        return DEADLINE_COMMAND.match(unaddressed(command)[1]) is not None

    def may_empty(self, command: bytes) -> bool:
        return REMOVING_COMMAND.match(command) is not None

    def split_read(self, command: bytes, groups: Sequence[int]) -> ReadParts | None:
        try:
            whole = fragment.split(command, groups)
        except ValueError:
            return split_by_key(words_in(command), groups)

        def merged(replies: Sequence[bytes]) -> bytes:
            for part, reply in enumerate(replies):
                whole.answer(part, reply)
            return whole.reply()

        return list(zip(whole.groups, whole.frames, strict=True)), merged

    def for_client(self, write: Write) -> bytes:
        _, database, _, command, _, _ = write
        return request(b"SELECT", database) + command + request(b"SELECT", 0) if database else command

    def count_words(self, command: bytes) -> int:
        return int(command[1 : command.index(b"\r")])

    def may_hang(self, command: bytes) -> bool:
        return may_hang(command)

    def depends_on_data(self, command: bytes) -> bool:
        return depends_on_data(command)

    def writes_stream(self, command: bytes) -> bool:
        return STREAM_COMMAND.match(command) is not None

    def blind(self, commands: Strings, now_ms: int, writes: Writes) -> int:
        return add_blind(commands, now_ms, writes, self._blind)

    def _blind(self, command: bytes, now_ms: int) -> list[Write] | None:
        if len(command) > BLIND_BYTES_MOST or b"set" not in command[:20].lower() or RESERVED in command:
            return None
        database, bare = unaddressed(absolute(command, now_ms))
        words = words_in(bare)
        name, deadline = words[0].lower(), 0
        if name == b"mset" and len(words) % 2:
            pairs = zip(words[1::2], words[2::2], strict=True)
            return [(OVERWRITE, database, (named(database, k),), request(b"SET", k, v), b"", 0) for k, v in pairs]
        if name != b"set" or len(words) not in (3, 5):
            return None
        if len(words) == 5:
            deadline = (integer_of(words[4]) or 0) if words[3].lower() == b"pxat" else 0
            if not 0 < deadline < DEADLINE_MOST:
                return None
        return [(OVERWRITE, database, (named(database, words[1]),), bare, b"", deadline)]

    def answer(self, command: bytes, write: Write, protocol: int, now_ms: int) -> bytes | None:
        words = words_in(command)
        if len(words) != 2 or words[0].lower() != b"get" or words[1] != write[KEYS][0]:
            return None
        return encode_reply(None if 0 < write[DEADLINE] <= now_ms else words_in(write[COMMAND])[2], protocol)
