"""Parses the requests of memcached clients, and converts each to the array form that nodes use (commands.py).

    a line --> a common command in its usual spelling: parsed here
           --> anything else: command_lines, in Python
    a packet of the binary protocol --> binary, in Python

Invariants: both parsers make the same request from a line, apart from spaces. Memory grows only with bytes received.
"""

from libc.stdint cimport INT32_MAX, UINT32_MAX, int64_t, uint8_t, uint16_t, uint64_t
from libc.string cimport memchr, memcmp, memcpy

from dynomite_mp.protocol.buffer cimport (
    Buf, buf_append, buf_clear, buf_free, buf_init, buf_len, buf_produce, buf_ptr, buf_reserve, buf_tail,
)
from dynomite_mp.protocol.command_lookup cimport CommandRow, command_lookup, command_row
from dynomite_mp.protocol.frames cimport (
    FRAME_ERROR, FRAME_MORE, FRAME_OK, SCAN_ARGS, RequestScan, Span, request_scan_reset,
)
from dynomite_mp.protocol.memcache.forms cimport id_of
from dynomite_mp.protocol.memcache.replies cimport (
    BINARY, BINARY_TOO_LARGE, DELETING, META, NO_OP, PACKET_HEADER, QUIET_MISS, QUIET_SUCCESS, SILENT, STORING, VALUES,
    packet_body,
)
from dynomite_mp.protocol.memcache.words cimport WORD_ROOM, copy_word, next_word, number_in, write_count, write_word
from dynomite_mp.protocol.redis.resp cimport next_request

from dynomite_mp.errors import WIRE_ERRORS
from dynomite_mp.protocol.memcache import binary
from dynomite_mp.protocol.memcache import command_lines

cdef enum:
    KEY_MOST = 250
    USUAL_MOST = 1024               # bytes of a line with one key
    FLAGS_MOST = 15
    LINE_MOST = 2048                # bytes of an unfinished line, as in memcached
    KEYS_LINE_MOST = 16777216       # of a retrieval
    BINARY_MAGIC = 0x80

    # RequestScan.args
    AT_LINE = 0                     # without its end
    AT_KEY = 1
    AT_HUSH = 2                     # noreply or q, with the blank before it
    AT_DATA = 3

    # Usual.form
    FORM_KEYS = 0
    FORM_STORAGE = 1
    FORM_REMOVAL = 2
    FORM_META_GET = 3
    FORM_META_SET = 4
    FORM_NO_OP = 5
    USUAL_COUNT = 11

cdef struct Usual:
    const char* word
    size_t size
    int form
    const CommandRow* row

_USUAL = (
    (b"get", FORM_KEYS), (b"set", FORM_STORAGE), (b"mg", FORM_META_GET), (b"ms", FORM_META_SET), (b"mn", FORM_NO_OP),
    (b"delete", FORM_REMOVAL), (b"gets", FORM_KEYS), (b"add", FORM_STORAGE), (b"replace", FORM_STORAGE),
    (b"append", FORM_STORAGE), (b"prepend", FORM_STORAGE),
)
cdef Usual[USUAL_COUNT] USUAL
cdef int64_t data_most = 512 << 20
cdef uint16_t E_LONG_LINE = WIRE_ERRORS["line_too_long"].code
cdef uint16_t E_LARGE_DATA = WIRE_ERRORS["value_too_large"].code
cdef uint16_t E_UNREAD = WIRE_ERRORS["internal"].code


def _build_usual():
    for place, (word, form) in enumerate(_USUAL):
        USUAL[place] = Usual(<const char*>word, len(word), form, command_row(
            command_lookup(b"ping", 4) if form == FORM_NO_OP else id_of(b"mc:" + word)))


_build_usual()


cdef void limit_data(int64_t size_bytes) noexcept nogil:
    global data_most
    data_most = size_bytes + 2


# ---- the common forms; each function returns whether the line matches

cdef inline uint8_t blanks_of_32(const char* p, uint8_t first) noexcept nogil:
    """Count the spaces in 32 bytes, from index `first` on. Compilers vectorise this loop."""
    cdef uint8_t count = 0, i
    for i in range(32):
        count += (p[i] == c" ") & (i >= first)
    return count


cdef inline size_t count_blanks(const char* p, size_t n) noexcept nogil:
    cdef size_t count = 0, at = 0
    if n < 32:
        for at in range(n):
            count += p[at] == c" "
        return count
    while at + 32 < n:
        count, at = count + blanks_of_32(p + at, 0), at + 32
    return count + blanks_of_32(p + n - 32, <uint8_t>(at + 32 - n))


cdef inline size_t count_even_keys(const char* p, size_t n, size_t size) noexcept nogil:
    """Count the keys if all have this size and follow one space, as is usual for hashed keys. Otherwise return 0."""
    cdef size_t at = 0, keys = 0
    while at < n and p[at] == c" ":
        at, keys = at + 1 + size, keys + 1
    return keys if at == n and count_blanks(p, n) == keys else 0


cdef bint read_keys(const char* p, size_t at, RequestScan* s) noexcept nogil:
    """Count the keys into s.argi. Set s.digits if all have the size of the first."""
    cdef Span key
    cdef size_t end = s.args[AT_LINE].len
    cdef int64_t keys = 1 + count_even_keys(p + at, end - at, s.args[AT_KEY].len)
    s.digits = keys > 1
    while not s.digits and next_word(p, end, &at, &key):
        if key.len > KEY_MOST:
            return False
        keys += 1
    s.argi, s.manner, s.is_verbatim = keys, VALUES, True
    return True


cdef bint read_end(const char* p, size_t at, RequestScan* s, uint8_t manner) noexcept nogil:
    cdef size_t left = s.args[AT_LINE].len - at
    s.args[AT_HUSH] = Span(at, left)
    s.manner = SILENT if left else manner
    return left == 0 or (left == 8 and memcmp(p + at, b" noreply", 8) == 0)


cdef inline int64_t read_count(const char* p, size_t* at, const RequestScan* s, int64_t most) noexcept nogil:
    cdef Span word
    cdef int64_t number = number_in(p, &word) if next_word(p, s.args[AT_LINE].len, at, &word) else -1
    return number if number <= most else -1


cdef bint read_size(const char* p, size_t* at, RequestScan* s) noexcept nogil:
    s.bulk_left = read_count(p, at, s, INT32_MAX - 2) + 2
    return s.bulk_left > 1


cdef bint read_flags(const char* p, size_t at, RequestScan* s, bint is_get) noexcept nogil:
    cdef Span flag
    cdef int count = 0
    cdef char letter
    s.manner = META
    s.args[AT_HUSH] = Span(s.args[AT_LINE].len, 0)
    while next_word(p, s.args[AT_LINE].len, &at, &flag):
        letter = p[flag.off]
        count += 1
        if letter == c"q" and s.manner == META:
            s.manner = QUIET_MISS if is_get else QUIET_SUCCESS
            s.args[AT_HUSH] = Span(flag.off - 1, flag.len + 1)
        elif not (letter in b"OkPL" or (letter in b"vftslhu" if is_get else letter in b"TF")):
            return False
        elif letter in b"TF" and flag.len > 1 and not c"0" <= p[flag.off + 1] <= c"9":
            return False
    return count <= FLAGS_MOST


cdef bint read_usual(const char* p, RequestScan* s) noexcept nogil:
    cdef size_t end = s.args[AT_LINE].len, at = 0
    cdef Span name
    cdef int place, form
    if not next_word(p, end, &at, &name) or name.off or memchr(p, 0, end) != NULL:
        return False
    for place in range(USUAL_COUNT):
        if USUAL[place].size == name.len and USUAL[place].word[0] == p[0] and memcmp(
                USUAL[place].word, p, name.len) == 0:
            break
    else:
        return False
    s.number, form = place + 1, USUAL[place].form
    if form == FORM_NO_OP:
        s.manner = NO_OP
        return True
    if not next_word(p, end, &at, &s.args[AT_KEY]) or s.args[AT_KEY].len > KEY_MOST:
        return False
    if form == FORM_KEYS:
        return read_keys(p, at, s)
    if end > USUAL_MOST:
        return False
    if form == FORM_REMOVAL:
        return read_end(p, at, s, DELETING)
    if form == FORM_STORAGE:
        return (read_count(p, &at, s, UINT32_MAX) >= 0 and read_count(p, &at, s, INT32_MAX) >= 0
                and read_size(p, &at, s) and read_end(p, at, s, STORING))
    return (form == FORM_META_GET or read_size(p, &at, s)) and read_flags(p, at, s, form == FORM_META_GET)


cdef void read_other(const char* p, RequestScan* s) noexcept with gil:
    s.number, s.error_code = 0, E_UNREAD
    reading = command_lines.read(p[:s.args[AT_LINE].len])
    s.manner, s.bulk_left, s.error_code = reading.manner, reading.data_bytes, 0


# ---- framing

cdef int without_end(const char* p, size_t n, RequestScan* s) noexcept nogil:
    cdef size_t at = 0
    cdef Span name
    s.pos = n
    if n > LINE_MOST:
        next_word(p, LINE_MOST, &at, &name)
        if n > KEYS_LINE_MOST or not (3 <= name.len <= 4 and p[name.off] == c"g"):
            s.error_code = E_LONG_LINE
    return FRAME_ERROR if s.error_code else FRAME_MORE


cdef int next_packet(const char* p, size_t n, RequestScan* s) noexcept nogil:
    """Frame a binary packet. An oversized packet ends after its header, and its connection is closed."""
    if n < PACKET_HEADER:
        return FRAME_MORE
    s.manner = BINARY if packet_body(p) <= <size_t>data_most + USUAL_MOST else BINARY_TOO_LARGE
    s.pos = PACKET_HEADER + (packet_body(p) if s.manner == BINARY else 0)
    s.phase = s.is_inline = s.argc = 1
    return FRAME_OK if n >= s.pos else FRAME_MORE


cdef int next_text(const char* p, size_t n, RequestScan* s) noexcept nogil:
    cdef const char* found
    cdef size_t end
    if s.phase == 0:
        if <uint8_t>p[0] == BINARY_MAGIC:
            return next_packet(p, n, s)
        found = <const char*>memchr(p + s.pos, c"\n", n - s.pos)
        if found == NULL:
            return without_end(p, n, s)
        end = found - p
        s.args[AT_LINE] = Span(0, end - 1 if end > 1 and p[end - 1] == c"\r" else end)
        if not read_usual(p, s):
            read_other(p, s)
        if s.bulk_left > data_most:
            s.error_code = E_LARGE_DATA
        if s.error_code:
            return FRAME_ERROR
        s.args[AT_DATA] = Span(end + 1, s.bulk_left)
        s.pos = end + 1 + s.bulk_left
        s.phase = s.is_inline = s.argc = 1
    return FRAME_OK if n >= s.pos else FRAME_MORE


# ---- as an array

cdef inline char* note_word(RequestScan* whole, const char* array, char* behind, size_t size) noexcept nogil:
    """Record in `whole` the argument that was just written, as next_request would."""
    if whole.argc < SCAN_ARGS:
        whole.args[whole.argc] = Span(behind - 2 - size - array, size)
    whole.argc += 1
    return behind


cdef inline char* write_even_keys(RequestScan* whole, char* to, const char* p, size_t count) noexcept nogil:
    """Write `count` more keys of the first key's size. At p, each follows a space. `to` needs a few spare bytes."""
    cdef uint64_t between = 0
    cdef size_t size = whole.args[1].len, i, _
    cdef size_t gap = write_count(<char*>&between + 2, c"$", size) - <char*>&between
    memcpy(&between, b"\r\n", 2)
    for i in range(1, min(count + 1, <size_t>SCAN_ARGS - 1)):
        whole.args[1 + i] = Span(whole.args[1].off + i * (gap + size), size)
    whole.argc += count
    to -= 2
    for _ in range(count):
        memcpy(to, &between, 8)
        copy_word(to + gap, p + 1, size)
        to, p = to + gap + size, p + 1 + size
    memcpy(to, b"\r\n", 2)
    return to + 2


cdef char* write_line(char* to, const char* p, const RequestScan* s) noexcept nogil:
    cdef Span hush = s.args[AT_HUSH]
    cdef size_t size = s.args[AT_LINE].len - hush.len
    to = write_count(to, c"$", size + 2)
    memcpy(to, p, hush.off)
    memcpy(to + hush.off, p + hush.off + hush.len, size - hush.off)
    memcpy(to + size, b"\r\n\r\n", 4)
    return to + size + 4


cdef void write_other(const char* p, const RequestScan* s, Buf* out) noexcept with gil:
    cdef bytes word
    cdef char* to
    words = command_lines.read(p[:s.args[AT_LINE].len]).words
    cdef size_t size = s.args[AT_DATA].len if words[0] != command_lines.SAY else 0
    if buf_reserve(out, sum(map(len, words)) + size + (len(words) + 2) * WORD_ROOM) < 0:
        return
    to = write_count(buf_tail(out), c"*", len(words) + (size > 0))
    for word in words:
        to = write_word(to, word, len(word))
    if size:
        to = write_word(to, p + s.args[AT_DATA].off, size)
    buf_produce(out, to - buf_tail(out))


cdef void write_packet(const char* p, size_t n, Buf* out) noexcept with gil:
    cdef bytes array = binary.request_of(p[:n])
    buf_append(out, array, len(array))


cdef size_t text_as_array(const char* p, const RequestScan* s, Buf* out, RequestScan* whole) noexcept nogil:
    cdef size_t before = buf_len(out), at, end
    cdef const Usual* usual
    cdef size_t words
    cdef char* array
    cdef char* to
    cdef Span key
    if s.manner >= BINARY:
        write_packet(p, s.pos, out)
        return buf_len(out) - before
    if s.number == 0:
        write_other(p, s, out)
        return buf_len(out) - before
    usual = &USUAL[s.number - 1]
    words = 1 + s.argi if usual.form == FORM_KEYS else 1 if usual.form == FORM_NO_OP else (
        2 if usual.form == FORM_REMOVAL else 3 + (s.bulk_left > 0))
    if buf_reserve(out, s.pos + KEY_MOST + (words + 2) * WORD_ROOM) < 0:
        return 0
    array, key = buf_tail(out), s.args[AT_KEY]
    to = write_count(array, c"*", words)
    to = note_word(whole, array, write_word(to, usual.row.name, usual.row.name_len), usual.row.name_len)
    if words > 1:
        to = note_word(whole, array, write_word(to, p + key.off, key.len), key.len)
    if usual.form == FORM_KEYS:
        at, end = key.off + key.len, s.args[AT_LINE].len
        if s.digits:
            to = write_even_keys(whole, to, p + at, words - 2)
        while not s.digits and next_word(p, end, &at, &key):
            to = note_word(whole, array, write_word(to, p + key.off, key.len), key.len)
    elif words > 2:
        to = note_word(whole, array, write_line(to, p, s), s.args[AT_LINE].len - s.args[AT_HUSH].len + 2)
        if words > 3:
            key = s.args[AT_DATA]
            to = note_word(whole, array, write_word(to, p + key.off, key.len), key.len)
    whole.argi, whole.pos = whole.argc, to - array
    buf_produce(out, to - buf_tail(out))
    return buf_len(out) - before


cdef bint is_as_framed(const Buf* array, const RequestScan* whole) noexcept nogil:
    cdef RequestScan framed
    request_scan_reset(&framed)
    return (next_request(buf_ptr(array), buf_len(array), &framed) == FRAME_OK and framed.pos == whole.pos
            and framed.argc == whole.argc == whole.argi
            and memcmp(framed.args, whole.args, min(framed.argc, <int64_t>SCAN_ARGS) * sizeof(Span)) == 0)


def requests_in(bytes data, size_t step=0):
    cdef RequestScan scan, whole
    cdef Buf out
    cdef const char* p = data
    cdef size_t at = 0, size = len(data), come = min(step, size) if step else size
    cdef int framed
    found = []
    buf_init(&out)
    request_scan_reset(&scan)
    while at < size:
        framed = next_text(p + at, come - at, &scan) if come > at else FRAME_MORE
        if framed == FRAME_OK:
            buf_clear(&out)
            request_scan_reset(&whole)
            text_as_array(p + at, &scan, &out, &whole)
            assert whole.argc == 0 or is_as_framed(&out, &whole)
            found.append((buf_ptr(&out)[:buf_len(&out)], scan.manner))
            at += scan.pos
            request_scan_reset(&scan)
        elif framed == FRAME_ERROR or come == size:
            break
        else:
            come = min(come + step, size)
    buf_free(&out)
    return found, scan.error_code
