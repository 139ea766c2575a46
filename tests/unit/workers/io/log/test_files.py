"""The segment files of the replication log: what a restart finds after appends, damage, trimming and truncation."""

import errno
import os
import resource
import shutil
import signal
import threading
from pathlib import Path
from types import SimpleNamespace

import pytest

from dynomite_mp import page_cache
from dynomite_mp.protocol.log.entries import AT_ONE, MODIFY, OVERWRITE, REPLAY, Entry
from dynomite_mp.protocol.log.packing import pack
from dynomite_mp.replication.log.entry_log import EntryLog
from dynomite_mp.replication.log.ports import Change
from dynomite_mp.workers.io.log.files import RunningMark, ShardFiles
from dynomite_mp.workers.io.log.segments import FREED_AT_ONCE, HEAD, SPARE_BYTES, SegmentFiles
from dynomite_mp.workers.io.log.set_aside import set_aside_rows

RECORD_BYTES = 100 - HEAD.size
IN_SEGMENT = 4


def record(number):
    return b"%d" % number + b"." * (RECORD_BYTES - len(str(number)))


@pytest.fixture
def reopen(tmp_path, monkeypatch):
    """Return a function that opens the records anew, as a restart does. They start with ten, in three segments."""
    monkeypatch.setattr("dynomite_mp.workers.io.log.segments.SEGMENT_BYTES", 100 * IN_SEGMENT)
    opened = [SegmentFiles(tmp_path, "entries")]
    for number in range(1, 11):
        opened[0].append([record(number)])

    def reopen(**options):
        opened.pop().close()
        opened.append(SegmentFiles(tmp_path, "entries", **options))
        return opened[0]

    yield reopen
    opened[0].close()


def segments(directory):
    return sorted(directory.glob("entries-*"))


def everything(records):
    found = []
    while (number := records.first + len(found)) <= records.last:
        page = records.read(number, 1 << 20)
        found = found + page if page else []
    return found


def assert_holds(records, first, last):
    assert (records.first, records.last) == (first, last)
    assert everything(records) == [record(number) for number in range(first, last + 1)]


def assert_goes_on(records, reopen, first, last):
    assert_holds(records, first, last)
    records.append([record(last + 1), record(last + 2)])
    assert_holds(records, first, last + 2)
    records = reopen()
    everything(records)  # finds the damage again
    assert_holds(records, first, last + 2)


def flip_byte(path, at):
    content = bytearray(path.read_bytes())
    content[at] ^= 1
    path.write_bytes(content)


def test_a_restart_finds_all_records(reopen, tmp_path):
    assert len(segments(tmp_path)) == 3
    assert_goes_on(reopen(), reopen, 1, 10)


def test_a_read_gives_at_least_one_record_and_about_the_size_asked_for(reopen):
    records = reopen()
    assert records.read(2, 0) == [record(2)]
    assert records.read(1, 250) == [record(1), record(2)]


@pytest.mark.parametrize("lost_bytes", [1, RECORD_BYTES, RECORD_BYTES + 3])
def test_a_torn_last_record_is_dropped(reopen, tmp_path, lost_bytes):
    os.truncate(segments(tmp_path)[-1], 200 - lost_bytes)
    records = reopen()
    assert records.was_damaged
    assert_goes_on(records, reopen, 1, 9)
    assert not reopen().was_damaged


def test_zeros_behind_the_last_record_are_dropped(reopen, tmp_path):
    os.truncate(segments(tmp_path)[-1], 4096)
    assert_goes_on(reopen(), reopen, 1, 10)


def test_a_damaged_record_in_the_newest_segment_is_noticed_and_the_later_ones_stay(reopen, tmp_path):
    flip_byte(segments(tmp_path)[-1], 50)
    records = reopen()
    assert records.was_damaged and records.read(9, 0) == []
    assert_goes_on(records, reopen, 10, 10)


@pytest.mark.parametrize(("at", "first"), [(150, 7), (100, 9)], ids=["content", "length"])
def test_damage_in_an_old_segment_costs_the_records_up_to_it(reopen, tmp_path, caplog, at, first):
    flip_byte(segments(tmp_path)[1], at)
    flip_byte(segments(tmp_path)[1], at + 1)  # one bit of a length would be corrected
    records = reopen()
    assert records.read(6, 0) == []
    assert "is damaged" in caplog.text
    assert_goes_on(records, reopen, first, 10)


@pytest.mark.parametrize("first", [-1, 0], ids=["the newest", "all"])
def test_missing_segments_at_the_end_are_noticed(reopen, tmp_path, first):
    assert not reopen().was_damaged
    for path in segments(tmp_path)[first:]:
        path.unlink()
    assert reopen().was_damaged and not reopen().was_damaged


def test_a_missing_segment_costs_the_records_up_to_its_end(reopen, tmp_path):
    segments(tmp_path)[1].unlink()
    records = reopen()
    assert records.read(5, 0) == []
    assert_goes_on(records, reopen, 9, 10)


@pytest.mark.parametrize("at", range(100, 200, 7))
def test_a_bit_that_flips_after_a_record_was_read_never_gives_a_wrong_record(reopen, tmp_path, at):
    records = reopen()
    assert_holds(records, 1, 10)
    flip_byte(segments(tmp_path)[-1], at)
    assert records.read(9, 1000) in ([record(9)], [record(9), record(10)])


def test_copied_files_are_told_from_the_originals_until_they_are_claimed(tmp_path):
    own = ShardFiles(tmp_path / "own")
    assert not own.is_copy
    own.claim()
    shutil.copytree(tmp_path / "own", tmp_path / "copy")
    copy = ShardFiles(tmp_path / "copy")
    assert copy.is_copy and not own.is_copy
    own.claim()
    (tmp_path / "own/identity").write_bytes((tmp_path / "copy/identity").read_bytes())  # as cp does, in place
    assert own.is_copy
    copy.claim()
    assert not copy.is_copy
    copy.mark_as_copy()
    assert copy.is_copy


def test_the_table_of_changed_keys_outlives_the_process_but_not_damage_or_a_power_failure(tmp_path, caplog):
    def filled():
        shard = ShardFiles(tmp_path)
        shard.changes().reset(4)
        shard.changes().add(6, {b"first": Change(5, 50), b"second": Change(6, 60)})
        shard.changes().add(7, {b"first": Change(7, 70)})
        shard.close()

    filled()
    table = ShardFiles(tmp_path).changes()
    assert table.span == (4, 7) and table.get([b"first", b"none"]) == {b"first": Change(7, 70)}
    assert table.page(b"first\0", 5) == {b"second": Change(6, 60)} and list(table.page(b"", 1)) == [b"first"]
    table.close()
    flip_byte(tmp_path / "changes", (tmp_path / "changes").read_bytes().index(b"second") + 3)
    table = ShardFiles(tmp_path).changes()
    assert (table.page(b"", 5), table.span) == ({}, (0, 0)) and "is damaged" in caplog.text
    filled()
    assert ShardFiles(tmp_path, has_crashed=True).changes().span == (0, 0)


@pytest.mark.parametrize("is_scanned", [True, False])
def test_a_damaged_page_header_hides_no_changed_key(tmp_path, is_scanned):
    rows = {b"k%03d" % number if number else b"": Change(5, number) for number in range(400)}
    shard = ShardFiles(tmp_path)
    shard.changes().reset(4)
    for first in range(3):
        shard.changes().add(5, dict(list(rows.items())[first::3]))
    assert shard.changes().page(b"", 1000) == shard.changes().get([*rows, b"k", b"z"]) == rows
    shard.close()
    whole = (tmp_path / "changes").read_bytes()
    for at in range(4096 + 4, len(whole), 4096):  # the number of a page's cells
        (tmp_path / "changes").write_bytes(whole[:at] + bytes([whole[at] - 1 & 255]) + whole[at + 1 :])
        table, found = ShardFiles(tmp_path).changes(), {}
        while is_scanned and (page := table.page(max(found) + b"\0" if found else b"", 7)):
            found |= page
        assert (found if is_scanned else table.get(rows)) == rows or table.span == (0, 0)
        table.close()


def test_damage_that_is_found_while_keys_are_added_leaves_no_table_that_claims_earlier_entries(tmp_path):
    log = EntryLog(ShardFiles(tmp_path))
    for seq in (1, 2):
        write = OVERWRITE, 0, (b"key%d" % seq,), b"", b"", 0
        entry = Entry(1, seq, 0, [(1, seq, seq, None, [write], 0)], write[2], clock=seq)
        log.append([entry], [pack(entry)])
        if seq == 1:
            assert log.index(1)
            log.changes.stored.close()
            flip_byte(tmp_path / "changes", (tmp_path / "changes").read_bytes().rindex(b"key1") + 1)
            log = EntryLog(ShardFiles(tmp_path))
    while not log.index(2):
        pass
    assert log.changes.get([b"key1", b"key2"]).keys() == {b"key1", b"key2"}


@pytest.mark.parametrize("is_same_page", [True, False])
@pytest.mark.parametrize(("kind", "source"), [(MODIFY, 77), (REPLAY, AT_ONE)], ids=["hand-over", "late SET"])
def test_a_merged_older_write_does_not_lower_the_timestamp_of_a_changed_key(tmp_path, is_same_page, kind, source):
    log = EntryLog(ShardFiles(tmp_path))
    for seq, timestamp, own_kind, own_source in (1, 900, MODIFY, AT_ONE), (2, 100, kind, source):
        entry = Entry(1, seq, 0, [(1, seq, timestamp, None, [(own_kind, 0, (b"k",), b"", b"", 0)], own_source)], [b"k"])
        log.append([entry], [pack(entry)])
        assert is_same_page or log.index(seq)
    assert log.index(2)
    assert log.changes.get([b"k"])[b"k"][:2] == (2, 900)


def test_a_reading_of_the_clock_is_noted_without_space_and_outlives_the_process(tmp_path):
    ShardFiles(tmp_path).claim()
    paths = set(tmp_path.iterdir())
    assert ShardFiles(tmp_path).noted_clock_ms == 0
    ShardFiles(tmp_path).note_clock(2_000_000_000_000)
    ShardFiles(tmp_path).claim()
    assert ShardFiles(tmp_path).noted_clock_ms == 2_000_000_000_000
    assert set(tmp_path.iterdir()) == paths and not (tmp_path / "clock").stat().st_size


@pytest.mark.parametrize("last", range(11))
def test_truncation_keeps_the_records_up_to_any_number(reopen, last):
    records = reopen()
    records.truncate(last)
    assert_holds(records, 1, last)
    assert_goes_on(reopen(), reopen, 1, last)


@pytest.mark.parametrize("last", [0, 3, 8, 10, 1000])
def test_a_reset_removes_all_records_and_keeps_the_numbering(reopen, tmp_path, last):
    records = reopen()
    records.reset(last)
    assert len(segments(tmp_path)) == 1
    assert_goes_on(records, reopen, last + 1, last)
    reopen().reset(last)
    assert_holds(reopen(), last + 1, last)


@pytest.mark.parametrize(
    ("keep_from", "least_bytes", "most_bytes", "first"),
    [(4, 0, 1000, 1), (5, 0, 1000, 5), (11, 0, 1000, 9), (11, 600, 1000, 5), (1, 0, 999, 5), (1, 1000, 1, 9)],
)
def test_trimming_removes_whole_segments_and_never_the_newest(reopen, keep_from, least_bytes, most_bytes, first):
    records = reopen()
    records.trim(keep_from, least_bytes, most_bytes)
    assert_goes_on(records, reopen, first, 10)


def test_a_thread_frees_most_segments_of_a_long_log(reopen, tmp_path, monkeypatch):
    def open_but_deleted():
        links = (os.path.realpath(one) for one in Path("/proc/self/fd").iterdir())
        return sum(one.startswith(str(tmp_path)) and one.endswith("(deleted)") for one in links)

    records, threads = reopen(), []
    for number in range(11, 42):
        records.append([record(number)])
    with monkeypatch.context() as held:
        held.setattr(threading.Thread, "start", lambda thread: threads.append(thread))
        records.trim(42, 0, 1 << 20)
    assert open_but_deleted() == 10 - FREED_AT_ONCE
    assert_goes_on(records, reopen, 41, 41)
    (thread,) = threads
    thread.run()
    assert open_but_deleted() == 0


def test_the_records_leave_as_much_of_the_disk_free_as_they_take(reopen, monkeypatch):
    records = reopen()
    for number in range(11, 41):
        records.append([record(number)])
    assert records.first_within(1 << 40) == 1
    monkeypatch.setattr("shutil.disk_usage", lambda _: SimpleNamespace(free=0))
    assert 20 <= records.first_within(1 << 40) <= 25


def test_an_append_that_fails_halfway_leaves_no_record(reopen):
    records, limits = reopen(), resource.getrlimit(resource.RLIMIT_FSIZE)
    handler = signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
    resource.setrlimit(resource.RLIMIT_FSIZE, (350, limits[1]))
    try:
        with pytest.raises(OSError, match=os.strerror(errno.EFBIG)):
            records.append([record(11), record(12)])
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
        signal.signal(signal.SIGXFSZ, handler)
    assert_holds(records, 1, 10)
    assert_goes_on(reopen(), reopen, 1, 10)


def test_a_save_that_is_cut_short_fails_and_keeps_the_old_content(tmp_path):
    shard, limits = ShardFiles(tmp_path), resource.getrlimit(resource.RLIMIT_FSIZE)
    assert shard.load("ballot") is None
    shard.save("ballot", b"old", sync=True)
    handler = signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
    resource.setrlimit(resource.RLIMIT_FSIZE, (5, limits[1]))
    try:
        with pytest.raises(OSError, match=os.strerror(errno.EFBIG)):
            shard.save("ballot", b"much longer", sync=True)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
        signal.signal(signal.SIGXFSZ, handler)
    assert shard.load("ballot") == b"old"


def test_only_a_reboot_without_a_stop_counts_as_a_power_failure(tmp_path, monkeypatch):
    boot_id = tmp_path / "boot_id"
    monkeypatch.setattr(page_cache, "BOOT_ID", boot_id)
    boot_id.write_text("first")
    RunningMark(tmp_path / "log").begin()
    assert not RunningMark(tmp_path / "log").has_crashed
    boot_id.write_text("second")
    mark = RunningMark(tmp_path / "log")
    assert mark.has_crashed
    mark.begin()
    mark.end()
    boot_id.write_text("third")
    assert not RunningMark(tmp_path / "log").has_crashed


@pytest.mark.parametrize("kind", ["ext4", "xfs", "f2fs"])
def test_a_disk_that_is_mounted_again_without_a_stop_counts_as_failed(tmp_path, monkeypatch, kind):
    sysfs, number = tmp_path / "sys", tmp_path.stat().st_dev
    monkeypatch.setattr(page_cache, "SYSFS", sysfs)
    (sysfs / "dev/block").mkdir(parents=True)
    (sysfs / f"dev/block/{os.major(number)}:{os.minor(number)}").symlink_to("../../devices/sdb1")
    RunningMark(tmp_path / "log").begin()  # only the boot id, as earlier releases wrote it
    (mount := sysfs / "fs" / kind / "sdb1").mkdir(parents=True)
    mark = RunningMark(tmp_path / "log")
    assert not mark.has_crashed
    mark.begin()
    assert not RunningMark(tmp_path / "log").has_crashed
    mount.rename(tmp_path / "first")
    mount.mkdir()
    mark = RunningMark(tmp_path / "log")
    assert mark.has_crashed
    mark.begin()
    mark.end()
    mount.rename(tmp_path / "second")
    mount.mkdir()
    assert not RunningMark(tmp_path / "log").has_crashed


def test_the_entry_that_meets_a_full_disk_is_logged_and_the_next_one_finds_no_room(tmp_path, monkeypatch):
    def refuse(*_):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    shard, spare, pwrite = ShardFiles(tmp_path), tmp_path / "spare", os.pwrite
    entries, outbox = shard.records("entries"), shard.records("outbox")
    entries.append(())
    assert spare.stat().st_size == SPARE_BYTES
    with monkeypatch.context() as full_disk:
        full_disk.setattr(os, "pwrite", lambda *arguments: (refuse if spare.exists() else pwrite)(*arguments))
        full_disk.setattr(os, "posix_fallocate", refuse)
        with pytest.raises(OSError, match="No space"):
            outbox.append([record(1)])
        entries.append([record(1)])
        with pytest.raises(OSError, match="No space"):
            entries.append(())
    entries.append(())
    assert spare.stat().st_size == SPARE_BYTES
    assert_holds(entries, 1, 1)
    shard.close()


@pytest.mark.parametrize("has_spare", [False, True])
def test_a_full_disk_costs_the_table_no_row(tmp_path, has_spare):
    shard, rows = ShardFiles(tmp_path), {b"%d" % number * 50: Change(2, 2) for number in range(500)}
    table = shard.changes()
    table.add(1, {b"first": Change(1, 1)})
    if has_spare:
        shard.records("entries").append(())
    table._connection.execute("PRAGMA max_page_count = 1")
    with pytest.raises(OSError, match="full"):
        table.add(2, rows)
    assert (table.span, table.get([b"first", *rows])) == ((0, 1), {b"first": Change(1, 1)})
    assert not (tmp_path / "spare").exists()
    table._connection.execute("PRAGMA max_page_count = 1000")
    table.add(2, rows)
    assert table.span == (0, 2) and len(table.page(b"", 1000)) == 501
    shard.close()


@pytest.mark.parametrize("bit", range(32))
def test_a_flipped_bit_in_a_length_costs_no_record(reopen, tmp_path, bit):
    content = bytearray(segments(tmp_path)[-1].read_bytes())
    content[bit // 8] ^= 1 << bit % 8
    segments(tmp_path)[-1].write_bytes(content)
    assert_holds(reopen(), 1, 10)


def test_every_read_is_announced_with_its_size(reopen):
    records, sizes = reopen(), []
    records.before_read = sizes.append
    assert records.read(1, 0) + records.read(2, 200) == [record(1), record(2), record(3)]
    records.truncate(6)
    assert sizes == [100 * IN_SEGMENT, 100, 200, 100 * IN_SEGMENT]


@pytest.mark.parametrize(
    ("start", "end", "new", "has_crashed", "is_reported"),
    [
        (0, 0, b"", False, False),
        (150, 151, b"x", False, True),
        (250, 251, b"x", True, True),
        (100, 108, b"garbage!", False, True),
        (100, 108, b"garbage!", True, True),
        (100, 200, bytes(100), True, True),
        (250, 300, bytes(50), False, True),
        (200, 300, bytes(100), True, False),
        (101, 102, b"\x30", True, True),
        (250, 300, b"", False, True),
        (101, 102, b"\x30", False, True),
    ],
)
def test_a_damaged_outbox_is_kept_and_reported(tmp_path, start, end, new, has_crashed, is_reported):
    files = ShardFiles(directory := tmp_path / "log" / "shard")
    files.records("outbox").append([record(number) for number in (1, 2, 3)])
    files.close()
    (path,) = directory.glob("outbox-*")
    path.write_bytes(content := path.read_bytes()[:start] + new + path.read_bytes()[end:])
    files = ShardFiles(directory, has_crashed=has_crashed)
    assert files.records("outbox").read(1, 0) == [record(1)]
    files.close()
    assert [(tmp_path / row.reason).read_bytes() for row in set_aside_rows(tmp_path)] == [content] * is_reported


@pytest.mark.parametrize("lost", [slice(0), slice(1, 2), slice(2, 3), slice(3)])
def test_a_missing_segment_of_an_outbox_is_reported(tmp_path, monkeypatch, lost):
    monkeypatch.setattr("dynomite_mp.workers.io.log.segments.SEGMENT_BYTES", 100)
    files = ShardFiles(directory := tmp_path / "log" / "shard")
    for number in 1, 2, 3:
        files.records("outbox").append([record(number)])
    files.close()
    for path in sorted(directory.glob("outbox-*"))[lost]:
        path.unlink()
    ShardFiles(directory).records("outbox").close()
    assert bool(set_aside_rows(tmp_path)) == bool(lost.stop)


def test_a_table_whose_schema_is_no_longer_utf8_is_deleted(tmp_path):
    shard, path = ShardFiles(tmp_path), tmp_path / "changes"
    shard.changes().add(6, {b"key": Change(5, 50)})
    shard.close()
    path.write_bytes(path.read_bytes().replace(b"ROWID", b"R\xcfWID"))
    assert ShardFiles(tmp_path).changes().span == (0, 0) and not path.exists()
