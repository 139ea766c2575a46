"""The hint log: a checksummed log in files, appended at one end and acknowledged from the other.

    00000000000000000000.log   00000000000004194310.log          state: acked, DIRTY since when and why
    | head | rec rec rec ... | | head | rec rec ... | buffer
             ^ acked: earlier records are trimmed   ^ written    ^ end

A position counts the bytes of all records ever appended. It identifies a record permanently and is part of its
checksum. A segment's name and head hold the position of its first record. A record is a head of 20 bytes (length,
checksum of the head, time in ms, checksum of the payload) and an opaque payload.

Appends collect in a buffer, and write() puts them into the file with one system call. A caller that appends from a ring
buffer releases those records only afterwards. So after a process crash, each record is in the log or still in the ring
buffer.

write() does not sync. The replication process syncs every `hint_sync_ms`, but at most every 50 ms:
ReplicationWorker._sync_hints (worker.py) calls HintQueues.sync (hint_delivery.py), which syncs the files that
unsynced_fds() returns. A machine failure therefore loses the hints of about that interval. A failed sync marks the log
DIRTY. close() syncs the segments that are open. DIRTY means that hints may be missing, so the replica needs a repair.

If the disk refuses a write, up to MEMORY_BYTES go into segments in memory. They move to files when the disk accepts
writes again. Until then the saved state says DIRTY, because the records are lost if the process ends.

Not here: what a record means, which replica it is for, and when it expires (compat.fanout.hints).

Invariants:
- read() returns records exactly as they were appended. It detects a flipped byte, a torn end and a renamed file.
- After a damaged record, the rest of its segment is skipped. The log continues with the next segment and is DIRTY.
- The acknowledged position is saved periodically. Acknowledged records may be read again after a crash, but never after
  close().
- A full disk raises nothing. Records that do not fit in memory either are counted as lost, the log is DIRTY, and it
  tries again later.
"""

import logging
import os
import struct
import zlib
from pathlib import Path

from libc.stdint cimport UINT64_MAX, uint32_t, uint64_t
from libc.string cimport memcpy

from dynomite_mp.protocol.buffer cimport buf_append, buf_clear, buf_free, buf_init, buf_len, buf_ptr, buf_shrink_idle

from dynomite_mp.compat.fanout.hints import DirtyReason

log = logging.getLogger("dynomite_mp.hints")

cdef enum:
    HEAD = 20
    CHUNK = 1048576
    BUFFER_KEEP = 1048576
    RETRY_MS = 1000

    SCAN_END = 0                    # the bytes end, perhaps inside a record
    SCAN_BAD = 1                    # a record with a wrong checksum

RECORD_HEAD_BYTES = HEAD
SEGMENT_MAGIC = b"dynhint1"
STATE_MAGIC = b"dynstat1"
SEGMENT_HEAD = struct.Struct("<8sQI4x")
STATE = struct.Struct("<8sQQI")
SEGMENT_HEAD_BYTES = SEGMENT_HEAD.size
SEGMENT_BYTES = 8 * 1024 * 1024
MEMORY_BYTES = 64 * 1024 * 1024

cdef uint32_t[8][256] CRC
cdef int DISK = DirtyReason.DISK
cdef int FULL = DirtyReason.FULL
cdef int DAMAGED = DirtyReason.DAMAGED


cdef void fill_crc() noexcept:
    """Fill the tables for zlib's CRC-32, computed eight bytes at a time."""
    cdef uint32_t value
    cdef int i, k, _bit
    for i in range(256):
        value = <uint32_t>i
        for _bit in range(8):
            value = (value >> 1) ^ (<uint32_t>0xEDB88320 if value & 1 else 0)
        CRC[0][i] = value
    for i in range(256):
        value = CRC[0][i]
        for k in range(1, 8):
            value = (value >> 8) ^ CRC[0][value & 255]
            CRC[k][i] = value


fill_crc()


cdef uint32_t crc32(const char* data, size_t n) noexcept nogil:
    cdef const unsigned char* p = <const unsigned char*>data
    cdef uint32_t value = <uint32_t>0xFFFFFFFF
    cdef uint32_t low, high
    while n >= 8:
        memcpy(&low, p, 4)
        memcpy(&high, p + 4, 4)
        low ^= value
        value = (CRC[7][low & 255] ^ CRC[6][(low >> 8) & 255] ^ CRC[5][(low >> 16) & 255] ^ CRC[4][low >> 24]
                 ^ CRC[3][high & 255] ^ CRC[2][(high >> 8) & 255] ^ CRC[1][(high >> 16) & 255] ^ CRC[0][high >> 24])
        p += 8
        n -= 8
    while n:
        value = (value >> 8) ^ CRC[0][(value ^ p[0]) & 255]
        p += 1
        n -= 1
    return ~value


cdef uint32_t head_crc(uint32_t length, uint64_t at_ms, uint32_t payload_crc, uint64_t position) noexcept nogil:
    cdef char[24] text
    memcpy(text, &length, 4)
    memcpy(text + 4, &payload_crc, 4)
    memcpy(text + 8, &at_ms, 8)
    memcpy(text + 16, &position, 8)
    return crc32(text, 24)


cdef int scan(
    const char* p, size_t n, uint64_t position, list out, size_t* used, uint64_t* count, uint64_t most=UINT64_MAX
) except -1:
    """Count the whole records at p, which start at `position`. With `out`, also check and append their payloads."""
    cdef uint32_t length, own_crc, payload_crc
    cdef uint64_t at_ms
    used[0] = 0
    count[0] = 0
    while n - used[0] >= HEAD and count[0] < most:
        memcpy(&length, p, 4)
        memcpy(&own_crc, p + 4, 4)
        memcpy(&at_ms, p + 8, 8)
        memcpy(&payload_crc, p + 16, 4)
        if own_crc != head_crc(length, at_ms, payload_crc, position):
            return SCAN_BAD
        if length > n - used[0] - HEAD:
            return SCAN_END
        if out is not None:
            if crc32(p + HEAD, length) != payload_crc:
                return SCAN_BAD
            out.append((position, position + HEAD + length, at_ms, p[HEAD:HEAD + length]))
        p += HEAD + length
        position += HEAD + length
        used[0] += HEAD + length
        count[0] += 1
    return SCAN_END


cdef class Segment:
    """One file of the log. It stays in memory while the disk refuses it."""

    def __cinit__(self):
        self.fd = -1

    def __init__(self, path, start, size, is_in_memory=False):
        self.path = path
        self.start = start
        self.size = size
        self.is_in_memory = is_in_memory
        if is_in_memory:
            self.fd = os.memfd_create(path.name)

    def __dealloc__(self):
        if self.fd >= 0:
            os.close(self.fd)

    def open(self, int flags):
        if self.fd < 0:
            self.fd = os.open(self.path, flags | os.O_CLOEXEC, 0o600)
        return self.fd

    def close(self):
        """Close the file until the next read. A segment in memory stays open."""
        if self.fd >= 0 and not self.is_in_memory:
            os.close(self.fd)
            self.fd = -1

    def remove(self):
        """Delete a segment whose records are no longer needed."""
        self.close()
        self.path.unlink(missing_ok=True)           # also the remains of a failed attempt to write it

    def put_on_disk(self):
        """Move the segment from memory to its file. After an OSError it is still in memory."""
        cdef uint64_t done = 0
        cdef uint64_t size = SEGMENT_HEAD_BYTES + self.size
        fd = os.open(self.path, os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
        try:
            while done < size:
                write_all(fd, os.pread(self.fd, min(CHUNK, size - done), done), done)
                done += min(CHUNK, size - done)
        except OSError:
            os.close(fd)
            self.path.unlink(missing_ok=True)
            raise
        os.close(self.fd)
        self.fd = fd
        self.is_in_memory = False
        self.is_unsynced = True

    def read(self, uint64_t position, size_t n):
        """Return n bytes from a position, or fewer at the end of the segment."""
        cdef uint64_t rest = self.start + self.size - position
        return os.pread(self.open(os.O_RDWR), min(n, rest), SEGMENT_HEAD_BYTES + position - self.start)

    def has_sound_head(self):
        head = os.pread(self.open(os.O_RDWR), SEGMENT_HEAD_BYTES, 0)
        if len(head) < SEGMENT_HEAD_BYTES:
            return False
        magic, start, crc = SEGMENT_HEAD.unpack(head)
        return magic == SEGMENT_MAGIC and start == self.start and crc == zlib.crc32(head[:16])


cdef class HintLog:
    """The log in one directory, open in one process. Records beyond `bytes_max` unacknowledged bytes are dropped."""

    def __cinit__(self):
        buf_init(&self.buffer)

    def __init__(self, path, bytes_max, segment_bytes=SEGMENT_BYTES):
        self.path = Path(path)
        self.bytes_max = bytes_max
        self.segment_bytes = segment_bytes
        self.trouble = ""
        self.segments = []
        self.path.mkdir(mode=0o700, parents=True, exist_ok=True)
        self.state_file = os.open(self.path / "state", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        self.is_open = True
        self.load_state()
        self.find_segments()
        self.save()

    def __dealloc__(self):
        buf_free(&self.buffer)

    # ---- recovery at the start ---------------------------------------------------------------------------------------

    def load_state(self):
        cdef bytes text = os.pread(self.state_file, STATE.size + 4, 0)
        self.state_changed = True
        if len(text) != STATE.size + 4 or zlib.crc32(text[:STATE.size]) != int.from_bytes(text[STATE.size:], "little"):
            if text:
                log.warning("%s: the saved position is damaged; records are sent again", self.path.name)
            return
        magic, acked, since_ms, reason = STATE.unpack(text[:STATE.size])
        if magic == STATE_MAGIC:
            self.acked, self.dirty_since_ms, self.dirty_reason = acked, since_ms, reason

    def find_segments(self):
        """Load the segments in order, and truncate a torn end. Other damage is left for read() to skip."""
        cdef Segment segment, before = None
        for path in sorted(self.path.glob("*.log")):
            if not path.stem.isdigit():
                continue
            segment = Segment(path, int(path.stem), max(0, path.stat().st_size - SEGMENT_HEAD_BYTES))
            if before is not None and before.end() != segment.start:
                self.mark_dirty(DAMAGED, 0)
            if before is not None and before.end() > segment.start:
                before.size = segment.start - before.start
            self.segments.append(segment)
            before = segment
        if before is not None:
            self.end = before.end()
            if before.has_sound_head():
                self.cut_torn_end(before)
            before.close()
        if self.end < self.acked:
            self.end = self.acked
        if self.segments and self.segments[0].start > self.acked:
            self.acked = self.segments[0].start
        for segment in self.segments:
            if segment.end() > self.acked:
                self.records += self.count(segment)
                segment.close()
        self.trim()

    def cut_torn_end(self, Segment segment):
        cdef uint64_t position = segment.start
        cdef size_t used
        cdef uint64_t count
        cdef bytes chunk
        cdef size_t most = CHUNK
        while position < segment.end():
            chunk = segment.read(position, most)
            if scan(chunk, len(chunk), position, [], &used, &count) == SCAN_BAD:
                self.mark_dirty(DAMAGED, 0)
                return                              # read() reports the damage and skips it
            if used == 0:
                if <size_t>len(chunk) < most:
                    break
                most *= 4                           # a record larger than the chunk
            position += used
        if position < segment.end():
            log.warning("%s: %d bytes of a record that was not finished are dropped", self.path.name,
                        segment.end() - position)
            segment.size = position - segment.start
            os.ftruncate(segment.fd, SEGMENT_HEAD_BYTES + segment.size)
            self.end = position

    def count(self, Segment segment):
        """Count the intact records of a segment from the acknowledged position on."""
        cdef uint64_t position = max(segment.start, self.acked)
        cdef uint64_t count
        cdef uint64_t found = 0
        cdef size_t used
        cdef bytes chunk
        cdef size_t most = CHUNK
        while position < segment.end():
            chunk = segment.read(position, most)
            if scan(chunk, len(chunk), position, None, &used, &count) == SCAN_BAD or (
                    used == 0 and <size_t>len(chunk) < most):
                self.mark_dirty(DAMAGED, 0)
                return found + count
            if used == 0:
                most *= 4
            position += used
            found += count
        return found

    # ---- appending

    @property
    def pending_bytes(self):
        return self.end - self.acked

    cdef uint64_t c_append(self, const char* p, size_t n, uint64_t at_ms) except? 0:
        """Buffer a record. Return the position after it, or 0 if it is dropped because the log or the disk is full."""
        cdef char[HEAD] head
        cdef uint32_t length = <uint32_t>n
        cdef uint32_t payload_crc
        cdef uint32_t own_crc
        self.now_ms = at_ms
        if self.end - self.acked + HEAD + n > self.bytes_max:
            self.lost += 1
            self.mark_dirty(FULL, at_ms)
            return 0
        if at_ms < self.retry_ms:
            self.lost += 1
            self.mark_dirty(DISK, at_ms)            # again: a repair may have ended since the disk error
            return 0
        payload_crc = crc32(p, n)
        own_crc = head_crc(length, at_ms, payload_crc, self.end)
        memcpy(head, &length, 4)
        memcpy(head + 4, &own_crc, 4)
        memcpy(head + 8, &at_ms, 8)
        memcpy(head + 16, &payload_crc, 4)
        if buf_append(&self.buffer, head, HEAD) < 0 or buf_append(&self.buffer, p, n) < 0:
            raise MemoryError
        self.end += HEAD + n
        self.records += 1
        self.buffered += 1
        return self.end

    def append(self, bytes payload, at_ms):
        """Buffer a record until write(). Return the position after it, or 0 if it is dropped."""
        return self.c_append(payload, len(payload), at_ms)

    def write(self):
        """Write the buffered records to the file, or else to memory. Return False if both fail; they are then lost."""
        if buf_len(&self.buffer) == 0:
            return True
        if self.now_ms >= self.disk_retry_ms:
            try:
                self.put_on_disk()
                self.put(False)
                return True
            except OSError as failure:
                self.disk_refused(failure)
        try:
            if self.memory_bytes() + buf_len(&self.buffer) <= MEMORY_BYTES:
                self.put(True)
                return True
        except OSError as failure:
            self.trouble = str(failure)
        self.give_up()
        return False

    cdef int put(self, bint is_in_memory) except -1:
        """Write the buffer after the last record, starting a new segment if needed."""
        cdef Segment segment = self.current
        cdef size_t size = buf_len(&self.buffer)
        if segment is None or segment.size >= self.segment_bytes or segment.is_in_memory != is_in_memory:
            segment = self.new_segment(self.end - size, is_in_memory)
        write_all(segment.fd, buf_ptr(&self.buffer)[:size], SEGMENT_HEAD_BYTES + segment.size)
        segment.size += size
        self.let_buffer_go()
        if is_in_memory:
            self.state_changed = True
            self.save()
        else:
            segment.is_unsynced = True
        return 0

    cdef Segment new_segment(self, uint64_t start, bint is_in_memory):
        cdef Segment segment
        cdef Segment before = self.current
        head = SEGMENT_MAGIC + start.to_bytes(8, "little")
        segment = Segment(self.path / f"{start:020d}.log", start, 0, is_in_memory)
        write_all(segment.open(os.O_RDWR | os.O_CREAT | os.O_TRUNC),
                  SEGMENT_HEAD.pack(SEGMENT_MAGIC, start, zlib.crc32(head)), 0)
        if before is not None:
            before.close()
        self.segments.append(segment)
        self.current = segment
        self.trim()
        return segment

    cdef uint64_t memory_bytes(self) except? 0:
        cdef Segment segment
        cdef uint64_t found = 0
        for segment in self.segments:
            if segment.is_in_memory:
                found += segment.size
        return found

    cdef int put_on_disk(self) except -1:
        """Move the segments in memory to disk. Raise OSError if the disk still refuses them."""
        cdef Segment segment
        for segment in self.segments:
            if segment.is_in_memory:
                segment.put_on_disk()
                self.state_changed = True
                self.trouble = ""                   # so that the next error is logged again
        return 0

    def settle(self, now_ms):
        """Try to move the segments in memory to disk. Call this once a second."""
        self.now_ms = max(self.now_ms, now_ms)
        if not self.is_open or self.now_ms < self.disk_retry_ms or not self.memory_bytes():
            return
        try:
            self.put_on_disk()
        except OSError as failure:
            self.disk_refused(failure)

    cdef int disk_refused(self, failure) except -1:
        """Handle a disk error: undo the partial write, delay the next attempt, and log each new error once."""
        cdef Segment segment = self.current
        self.disk_retry_ms = self.now_ms + RETRY_MS
        if segment is not None and not segment.is_in_memory:
            try:
                os.ftruncate(segment.fd, SEGMENT_HEAD_BYTES + segment.size)
            except OSError as worse:
                failure = worse
            segment.close()
            self.current = None                     # the next write begins another file
        if self.trouble != str(failure):
            log.error("%s: writes for an absent replica are kept in memory, up to %d MiB: %s",
                      self.path.name, MEMORY_BYTES >> 20, failure)
        self.trouble = str(failure)
        return 0

    cdef int give_up(self) except -1:
        """Drop the buffered records, and mark the log DIRTY."""
        self.lost += self.buffered
        self.records -= self.buffered
        if self.gives_back:
            self.given_back += self.buffered_records()
        self.let_buffer_go()
        self.retry_ms = self.now_ms + RETRY_MS
        self.current = None
        if self.mark_dirty(DISK, self.now_ms):
            log.error("%s: writes for an absent replica cannot be kept: %s; a comparison will mend it",
                      self.path.name, self.trouble)
        return 0

    cdef list buffered_records(self):
        """Return (start, payload) for each buffered record."""
        cdef const char* p = buf_ptr(&self.buffer)
        cdef size_t n = buf_len(&self.buffer)
        cdef size_t at = 0
        cdef uint32_t length
        cdef list found = []
        while at < n:
            memcpy(&length, p + at, 4)
            found.append((self.end - n + at, p[at + HEAD:at + HEAD + length]))
            at += HEAD + length
        return found

    cdef void let_buffer_go(self) noexcept:
        self.buffered = 0
        buf_clear(&self.buffer)
        buf_shrink_idle(&self.buffer, BUFFER_KEEP)

    def unsynced_fds(self):
        """Return a new descriptor for each file written since the last call. The caller syncs and closes them."""
        cdef Segment segment
        cdef list found = []
        for segment in self.segments:
            if segment.is_unsynced and not segment.is_in_memory:
                segment.is_unsynced = False
                found.append(os.dup(segment.fd) if segment.fd >= 0
                             else os.open(segment.path, os.O_RDONLY | os.O_CLOEXEC))
        return found

    # ---- reading

    cdef Segment segment_at(self, uint64_t position):
        """Return the first segment that ends after a position, or None."""
        cdef Segment segment
        for segment in self.segments:
            if segment.end() > position:
                return segment
        return None

    def read(self, uint64_t position, size_t bytes_most=CHUNK, uint64_t records_most=UINT64_MAX):
        """Read from a position. Return ([(start, end, at_ms, payload)], next position); at the end the list is empty.
        """
        cdef list out = []
        cdef Segment segment
        cdef size_t used
        cdef uint64_t count
        cdef bytes chunk
        cdef int what
        cdef size_t most = bytes_most
        self.write()
        while not out:
            segment = self.segment_at(position)
            if segment is None:
                return out, max(position, self.end)
            if position <= segment.start:
                position = segment.start
                if not segment.has_sound_head():
                    position = self.skip(segment)
                    continue
            chunk = segment.read(position, most)
            what = scan(chunk, len(chunk), position, out, &used, &count, records_most)
            position += used
            if not out and (what == SCAN_BAD or <size_t>len(chunk) < most):
                position = self.skip(segment)
            elif not out:
                most *= 4
            if segment is not self.current and position >= segment.end():
                segment.close()
        return out, position

    def skip(self, Segment segment):
        """Give up the rest of a damaged segment, and return the position of its end."""
        self.mark_dirty(DAMAGED, self.now_ms)
        log.error("%s: %s is damaged; what is behind the damage is not used", self.path.name, segment.path.name)
        if segment is self.current:
            self.current = None                     # nothing is appended to it either
        segment.close()
        return segment.end()

    def oldest_ms(self):
        """Return when the oldest unacknowledged record was appended, or 0 if there is none."""
        if self.records == 0:
            return 0
        out, _ = self.read(self.acked, HEAD)
        if not out:
            return 0
        _, _, appended_ms, _ = out[0]
        return appended_ms

    # ---- acknowledging

    def ack(self, uint64_t position, uint64_t records):
        """Acknowledge everything before a position. `records` is the number of newly acknowledged records."""
        if position > self.acked:
            self.acked = position
            self.state_changed = True
            self.trim()
        self.records = 0 if self.acked == self.end else self.records - min(records, self.records)

    cdef int trim(self) except -1:
        cdef Segment segment
        while self.segments:
            segment = self.segments[0]
            if segment.end() > self.acked or (segment is self.current and segment.size < self.segment_bytes):
                return 0
            if segment is self.current:
                self.current = None
            del self.segments[0]
            segment.remove()

    # ---- state

    def mark_dirty(self, int reason, uint64_t now_ms):
        """Mark the log as incomplete. Return False if it was DIRTY already."""
        self.dirty_marks += 1
        if self.dirty_reason:
            return False
        self.dirty_reason = reason
        self.dirty_since_ms = now_ms
        self.state_changed = True
        self.save()
        return True

    def clear_dirty(self):
        """Clear the DIRTY mark after a repair."""
        self.dirty_reason = 0
        self.dirty_since_ms = 0
        self.state_changed = True
        self.save()

    def save(self):
        """Save the acknowledged position and the DIRTY mark. This overwrites in place, so it works on a full disk."""
        if not self.state_changed or not self.is_open:
            return
        since_ms, reason = self.dirty_since_ms, self.dirty_reason
        if not reason and self.has_unsaved():
            since_ms, reason = self.now_ms, DISK
        text = STATE.pack(STATE_MAGIC, self.acked, since_ms, reason)
        try:
            os.pwrite(self.state_file, text + zlib.crc32(text).to_bytes(4, "little"), 0)
        except OSError as failure:
            self.trouble = str(failure)
            return
        self.state_changed = False

    cdef bint has_unsaved(self) except -1:
        """Return whether any unacknowledged record is only in memory."""
        cdef Segment segment
        for segment in self.segments:
            if segment.is_in_memory and segment.end() > self.acked:
                return True
        return False

    def close(self):
        cdef Segment segment
        if not self.is_open:
            return
        self.write()
        try:
            self.put_on_disk()
        except OSError as failure:
            log.error("%s: writes for an absent replica are lost with this process: %s; a comparison will mend it",
                      self.path.name, failure)
        self.save()
        self.is_open = False
        for segment in self.segments:
            if segment.fd >= 0:
                os.fdatasync(segment.fd)
            segment.close()
        os.close(self.state_file)

    def __repr__(self):
        return f"<HintLog {self.path.name}, {self.records} records, {self.end - self.acked} bytes pending>"


def write_all(int fd, bytes data, uint64_t offset):
    """Write all of `data` at an offset, or raise OSError."""
    cdef size_t done = 0
    while done < <size_t>len(data):
        done += os.pwrite(fd, data[done:] if done else data, offset + done)
