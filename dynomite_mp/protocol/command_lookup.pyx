"""Looks up the table row of a command or subcommand by name, without creating a Python object.

The rows come from each protocol's commands.py, and are converted to C structs at import. Nearly all names have at most
16 bytes, and so fit into two machine words. The hash multiplies these words, and the comparison compares them.

    "GeT"  ->  two words  ->  | 0x20 in every byte  ->  hash  ->  slot  ->  words | the row's letter mask == the row's?

Setting bit 5 converts a letter to lower case, but it also makes other bytes equal ('[' and '{'). That is good enough
for the hash. The comparison sets the bit only where the row's name has a letter.

This module neither parses requests nor knows what a command means.

Invariants: rows and slots are written only during import. At most half of the slots are used, so every probe ends.
"""

from libc.stdint cimport uint8_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memcpy

from dynomite_mp.errors import WIRE_ERRORS, InternalError
from dynomite_mp.protocol.memcache import commands as memcache
from dynomite_mp.protocol.redis import commands as table

cdef enum:
    SLOTS = 2048
    SLOT_MASK = 2047
    LONGEST_NAME = 32

cdef uint64_t EVERY_LETTER = 0x2020202020202020
cdef uint64_t MIX_1 = 0x9E3779B97F4A7C15
cdef uint64_t MIX_2 = 0xC2B2AE3D27D4EB4F

cdef struct Slot:
    uint64_t low                # words of the name, lower case
    uint64_t high
    uint64_t low_mask           # 0x20 where the name has a letter
    uint64_t high_mask
    uint16_t id                 # 0 = empty
    uint16_t container
    uint16_t length
    const char* name

cdef Slot SLOT[SLOTS]
cdef CommandRow ROW[ROWS]
cdef uint32_t COUNT = 0
_NAMES = []                     # keeps the bytes alive that the rows point to


cdef inline void _words(const char* p, size_t n, uint64_t* low, uint64_t* high) noexcept nogil:
    # Loads the two words of a name. Up to 16 bytes, the words and n identify the name completely.
    cdef uint32_t a, b
    if n >= 8:
        memcpy(low, p, 8)
        memcpy(high, p + n - 8, 8)
    elif n >= 4:
        memcpy(&a, p, 4)
        memcpy(&b, p + n - 4, 4)
        low[0] = a | (<uint64_t>b << 32)
        high[0] = 0
    else:
        low[0] = 0
        high[0] = 0
        if n:
            low[0] = (<uint8_t>p[0] | (<uint64_t><uint8_t>p[n >> 1] << 8) | (<uint64_t><uint8_t>p[n - 1] << 16))


cdef inline uint32_t _hash(uint64_t low, uint64_t high, size_t n, uint32_t container) noexcept nogil:
    cdef uint64_t mixed = (low | EVERY_LETTER) * MIX_1
    mixed ^= ((high | EVERY_LETTER) + n + (<uint64_t>container << 8)) * MIX_2
    return <uint32_t>(mixed >> 45) & SLOT_MASK


cdef bint _same_middle(const char* p, const char* name, size_t n) noexcept nogil:
    # Bytes 8 to n - 8 of a name above 16 bytes; the words hold the rest.
    cdef size_t i
    cdef uint8_t c
    for i in range(8, n - 8):
        c = <uint8_t>p[i]
        if c >= 65 and c <= 90:
            c += 32
        if c != <uint8_t>name[i]:
            return False
    return True


cdef inline uint32_t _find(uint32_t container, const char* p, size_t n) noexcept nogil:
    cdef uint64_t low, high
    cdef uint32_t at
    cdef Slot* slot
    if n > LONGEST_NAME:
        return 0
    _words(p, n, &low, &high)
    at = _hash(low, high, n, container)
    while True:
        slot = &SLOT[at]
        if slot.id == 0:
            return 0
        if (
            slot.length == n
            and slot.container == container
            and (low | slot.low_mask) == slot.low
            and (high | slot.high_mask) == slot.high
            and (n <= 16 or _same_middle(p, slot.name, n))
        ):
            return slot.id
        at = (at + 1) & SLOT_MASK


cdef uint32_t command_lookup(const char* name, size_t n) noexcept nogil:
    return _find(0, name, n)


cdef uint32_t subcommand_lookup(uint32_t container, const char* name, size_t n) noexcept nogil:
    if container == 0:
        return 0
    return _find(container, name, n)


cdef CommandRow* command_row(uint32_t id) noexcept nogil:
    if id == 0 or id > COUNT:
        return NULL
    return &ROW[id - 1]


cdef uint32_t command_count() noexcept nogil:
    return COUNT


# The answers that the io worker gives itself, by the row's name.
_LOCAL = {
    "ping": LOCAL_PING,
    "echo": LOCAL_ECHO,
    "quit": LOCAL_QUIT,
    "reset": LOCAL_RESET,
    "hello": LOCAL_HELLO,
    "auth": LOCAL_AUTH,
    "select": LOCAL_SELECT,
    "dyno_config:conn_consistency": LOCAL_CONSISTENCY,
    "dyno": LOCAL_DYNO,
    **dict.fromkeys(("script|kill", "dbsize", "keys", "randomkey", "scan", "flushall", "flushdb"), LOCAL_ALL_NODES),
    "command": LOCAL_COMMAND,
    "command|count": LOCAL_COMMAND_COUNT,
    "command|docs": LOCAL_COMMAND_DOCS,
    "command|getkeys": LOCAL_COMMAND_GETKEYS,
    "command|getkeysandflags": LOCAL_COMMAND_GETKEYSANDFLAGS,
    "command|help": LOCAL_COMMAND_HELP,
    "command|info": LOCAL_COMMAND_INFO,
    "command|list": LOCAL_COMMAND_LIST,
    "client|getname": LOCAL_CLIENT_GETNAME,
    "client|help": LOCAL_CLIENT_HELP,
    "client|id": LOCAL_CLIENT_ID,
    "client|info": LOCAL_CLIENT_INFO,
    "client|no-evict": LOCAL_CLIENT_NO_EVICT,
    "client|no-touch": LOCAL_CLIENT_NO_TOUCH,
    "client|setinfo": LOCAL_CLIENT_SETINFO,
    "client|setname": LOCAL_CLIENT_SETNAME,
    "client|capa": LOCAL_CLIENT_CAPA,
}
_ROUTING = {
    "refused": ROUTING_REFUSED,
    "normal": ROUTING_NORMAL,
    "local_node": ROUTING_LOCAL_NODE,
    "rack_owner": ROUTING_RACK_OWNER,
    "all_nodes": ROUTING_ALL_NODES,
    "answered": ROUTING_ANSWERED,
}
_KEYS = {
    "none": KEYS_NONE,
    "range": KEYS_RANGE,
    "numkeys": KEYS_NUMKEYS,
    "streams": KEYS_STREAMS,
    "sort": KEYS_SORT,
    "georadius": KEYS_GEORADIUS,
}


cdef uint8_t _options(row, spec):
    if spec.kind == "streams":
        return OPTIONS_BLOCK
    if spec.kind == "sort":
        return OPTIONS_PATTERNS
    return OPTIONS_DATABASE if row.name == "copy" else OPTIONS_FREE


cdef _fill(CommandRow* out, uint32_t id, row):
    spec = table.key_spec(row)
    name = row.name.encode()
    _NAMES.append(name)
    out.name = name
    out.name_len = len(name)
    out.id = id
    out.arity = row.arity
    out.first_key = spec.first
    out.last_key = spec.last
    out.key_step = spec.step
    out.key_kind = _KEYS[spec.kind]
    out.refuse_code = WIRE_ERRORS[row.refusal].code if row.refusal else 0
    out.routing = _ROUTING[row.routing.partition(":")[0]]
    if out.routing == ROUTING_ANSWERED:
        out.local_code = _LOCAL.get(row.name, LOCAL_DISPATCHER) if row.session == "handler" else _LOCAL[row.name]
    out.container = table.COMMAND_IDS[row.container] if row.container else 0
    # The words of these columns stand in commands.py in the order of the enums.
    out.access = table.ACCESSES.index(row.access)
    out.conflict = table.CONFLICTS.index(row.conflict)
    out.klass = table.CLASSES.index(table.command_class(row))
    out.session = table.SESSIONS.index(row.session)
    out.split = table.SPLITS.index(row.split)
    out.merge = table.MERGES.index(row.merge)
    out.options = _options(row, spec)
    out.is_unordered = row.resp3_shape in ("set", "set_opt")
    out.is_planned = row.name in table.PLANNED
    out.has_ids = row.name in memcache.WITH_IDS
    out.is_plain = out.routing not in (ROUTING_REFUSED, ROUTING_ANSWERED) and out.session != SESSION_DISPATCHER
    out.is_container = row.name in table.CONTAINERS
    out.effect = table.EFFECTS.index(row.replicate)
    if row.leader_if is not None:
        words = b"".join(word.encode() + b"\0" for word in row.leader_if.words) + b"\0"
        _NAMES.append(words)
        out.leader_words = words
        out.leader_at = row.leader_if.first
        out.leader_unless = row.leader_if.is_unless


cdef _enter(uint32_t id, uint32_t container, bytes word):
    # Puts a name into the hash.
    cdef Slot entry
    cdef uint32_t at
    mask = bytes(0x20 if 97 <= c <= 122 else 0 for c in word)
    if len(word) > LONGEST_NAME:
        raise InternalError(f"command table: the name {word!r} is longer than {LONGEST_NAME} bytes")
    _NAMES.append(word)
    entry.id = id
    entry.container = container
    entry.length = len(word)
    entry.name = word
    _words(word, len(word), &entry.low, &entry.high)
    _words(mask, len(word), &entry.low_mask, &entry.high_mask)
    at = _hash(entry.low, entry.high, entry.length, container)
    while SLOT[at].id:
        at = (at + 1) & SLOT_MASK
    SLOT[at] = entry


def _build():
    global COUNT
    rows = (*table.COMMANDS, *memcache.COMMANDS)
    if len(rows) > table.MOST_COMMANDS:
        raise InternalError(f"command table: {len(rows)} rows, room for {table.MOST_COMMANDS}")
    for place, row in enumerate(rows):
        _fill(&ROW[place], place + 1, row)
        _enter(place + 1, ROW[place].container if place < len(table.COMMANDS) else <uint32_t>OF_MEMCACHE,
               row.name.rpartition("|")[2].encode())
    COUNT = len(rows)


_build()


def lookup(name):
    """Id of a command, 0 if there is none; bytes in any case."""
    cdef bytes word = name
    return command_lookup(word, len(word))


def lookup_subcommand(container, name):
    """Id of a subcommand of the container with this id, 0 if there is none."""
    cdef bytes word = name
    return subcommand_lookup(container, word, len(word))


def row_fields(id):
    """The C row of an id as a dict, None if there is none."""
    cdef CommandRow* row = command_row(id)
    if row == NULL:
        return None
    return {
        "name": (<bytes>row.name[:row.name_len]).decode(),
        "id": row.id,
        "arity": row.arity,
        "first_key": row.first_key,
        "last_key": row.last_key,
        "key_step": row.key_step,
        "refuse_code": row.refuse_code,
        "local_code": row.local_code,
        "container": row.container,
        "key_kind": row.key_kind,
        "access": row.access,
        "routing": row.routing,
        "conflict": row.conflict,
        "klass": row.klass,
        "session": row.session,
        "split": row.split,
        "merge": row.merge,
        "options": row.options,
        "is_unordered": bool(row.is_unordered),
        "is_container": bool(row.is_container),
        "effect": row.effect,
        "leader_at": row.leader_at,
        "leader_unless": bool(row.leader_unless),
    }


def longest_probe():
    """Return the longest probe sequence of any name. A test uses it to check the hash."""
    cdef uint32_t at, home
    worst = 0
    for at in range(<uint32_t>SLOTS):
        if SLOT[at].id:
            home = _hash(SLOT[at].low, SLOT[at].high, SLOT[at].length, SLOT[at].container)
            worst = max(worst, ((at - home) & SLOT_MASK) + 1)
    return worst
