"""Records the latency of each command, and a sample of the keys, in the counter slab.

ipc/layout.py has the format, and the admin process does all counting and sorting when someone asks. So a request costs
two additions and a countdown here, and one request in SAMPLE_GAP also costs the copy of a key.

The gap between two samples varies. A fixed gap could always hit the same command of a client that repeats a cycle.
"""

from libc.stdint cimport uint8_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memcpy

from dynomite_mp.ipc.counters cimport BULLETIN_SIDE_WORDS, COMMAND_CELLS, SlabWriter, histogram_bucket
from dynomite_mp.ipc.ring cimport shared_add_single_writer, shared_fence, shared_store_relaxed, shared_store_release
from dynomite_mp.protocol.command_lookup cimport KEYS_NONE, CommandRow
from dynomite_mp.protocol.frames cimport RequestScan, Span
from dynomite_mp.workers.links.hooks cimport DataPath

from dynomite_mp.ipc import layout as slab_layout

cdef enum:
    LATENCY_FIRST_OCTAVE = 13
    LATENCY_BUCKETS = 23
    SAMPLE_GAP = 32
    SAMPLE_SLOTS = 1024
    SAMPLE_KEY_BYTES = 104
    SAMPLE_HASHED_BYTES = 256


cdef struct KeySample:
    uint64_t taken_ns               # 0 while the slot is empty or being written
    uint64_t tail_hash              # tells apart long keys that begin alike
    uint32_t key_bytes              # of the whole key
    uint16_t command
    uint16_t database
    char[SAMPLE_KEY_BYTES] key


cdef struct SampleArea:
    uint64_t[COMMAND_CELLS][LATENCY_BUCKETS + 1] latencies
    uint64_t countdown              # requests to pass before the next sample
    uint64_t taken
    uint64_t is_prepared
    KeySample[SAMPLE_SLOTS] slots


cdef inline SampleArea* sample_area(SlabWriter slab) noexcept:
    """The pointer is valid for as long as the slab is."""
    return <SampleArea*>(slab.bulletin + 1 + 2 * BULLETIN_SIDE_WORDS)


cdef void time_command(SlabWriter slab, uint16_t command, uint64_t latency_ns) noexcept:
    cdef uint64_t* words = sample_area(slab).latencies[command & (COMMAND_CELLS - 1)]
    cdef int octave = histogram_bucket(latency_ns) // 8 + 2
    shared_add_single_writer(&words[min(max(octave + 1 - LATENCY_FIRST_OCTAVE, 0), LATENCY_BUCKETS - 1)], 1)
    shared_add_single_writer(&words[LATENCY_BUCKETS], latency_ns)


cdef void prepare_sample(DataPath path, const char* p, RequestScan* scan, const CommandRow* row, int database) noexcept:
    """Copy the request's first key if a sample is due. Call it before the request is handled, which may free `p`."""
    cdef SampleArea* area = sample_area(path.slab)
    cdef KeySample* slot
    cdef Span key
    cdef size_t at
    cdef uint64_t tail_hash = 0
    if area.countdown:
        return
    area.is_prepared = row.key_kind != KEYS_NONE and path.protocol.first_key(p, scan, row, &key) > 0
    if not area.is_prepared:
        return
    for at in range(max(key.len, SAMPLE_KEY_BYTES + SAMPLE_HASHED_BYTES) - SAMPLE_HASHED_BYTES, key.len):
        tail_hash = (tail_hash ^ <uint8_t>p[key.off + at]) * 0x100000001B3ULL
    slot = &area.slots[area.taken % SAMPLE_SLOTS]
    shared_store_relaxed(&slot.taken_ns, 0)
    shared_fence()
    slot.tail_hash, slot.key_bytes, slot.command, slot.database = tail_hash, key.len, row.id, database
    memcpy(slot.key, p + key.off, min(key.len, <size_t>SAMPLE_KEY_BYTES))


cdef void count_for_sample(DataPath path) noexcept:
    """Count a request that was taken. One that is held comes again, and must not count each time."""
    cdef SampleArea* area = sample_area(path.slab)
    if area.countdown:
        area.countdown -= 1
        return
    if area.is_prepared:
        shared_store_release(&area.slots[area.taken % SAMPLE_SLOTS].taken_ns, path.now_ns)
        area.taken += 1
        area.is_prepared = False
    area.countdown = (((path.now_ns ^ area.taken) * 0x9E3779B97F4A7C15ULL) >> 32) % (2 * SAMPLE_GAP - 1)


if (sizeof(SampleArea), sizeof(KeySample), LATENCY_FIRST_OCTAVE, SAMPLE_GAP) != (
        8 * slab_layout.SAMPLE_AREA_WORDS, slab_layout.SAMPLE_SLOT_BYTES, slab_layout.LATENCY_OCTAVES[0],
        slab_layout.SAMPLE_GAP):
    raise ImportError("slab layout: samples.pyx and layout.py differ")
