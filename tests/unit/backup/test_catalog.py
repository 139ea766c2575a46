"""Backups are stored, chosen and pruned alike in a directory and in a bucket."""

import dataclasses
import hashlib
import itertools
import json
import os

import pytest
from obstore import store

from dynomite_mp.backup import catalog
from dynomite_mp.backup.connection import Unavailable
from dynomite_mp.backup.location import LocationError, Missing, open_location
from dynomite_mp.backup.manifest import FORMAT, BackupFile, Manifest, write_manifest
from dynomite_mp.backup.progress import Progress, now_ms
from dynomite_mp.backup.rdb_file import (
    RdbWriter,
    compressed,
    header_of,
    packed_length,
    packed_string,
    read_batches,
    sealed,
)
from dynomite_mp.errors import BackupError
from dynomite_mp.protocol.redis.snapshot import RdbEntry
from tests.kit.transfers import s3_variables

FILE = "0-0123abcd.rdb.gz"


@pytest.fixture(params=["directory", "bucket"])
def location(request, tmp_path, monkeypatch):
    """The bucket is the library's store in memory. `make accept TOPIC=backup` uses a real server."""
    if request.param == "directory":
        return open_location(str(tmp_path))
    for name, value in s3_variables("http://127.0.0.1:1").items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr(store.S3Store, "from_url", lambda *_url, **_options: store.MemoryStore())
    return open_location("s3://bucket/prefix", part_bytes=1000)


def add_backup(location, name, started_ms, **changes):
    writer, entry = RdbWriter(), RdbEntry(0, b"key", sealed(b"\0" + packed_string(b"value"), 9))
    data = b"".join(compressed([writer.start(header_of(9), []), writer.add([entry]), writer.end()]))
    location.write(f"{name}/{FILE}", [data])
    file = BackupFile(
        FILE, "dc/rack/0", [[0, 2**32 - 1]], False, "snapshot", "redis 7.0.15", {"0": 1}, len(data),
        hashlib.sha256(data).hexdigest(), started_ms, started_ms, 0, False,
    )  # fmt: skip
    manifest = Manifest(
        FORMAT, name, "shop", started_ms, started_ms, "redis", 16, "murmur", "", False, "dc", {}, 0, [], [file]
    )
    write_manifest(location, manifest := dataclasses.replace(manifest, **changes))
    return manifest


def states(location):
    return [(one.name, one.state) for one in catalog.list_backups(location)]


def test_an_object_is_stored_completely_or_not_at_all(location):
    def failing():
        yield b"x" * 5000
        raise Unavailable("the source is gone")

    with pytest.raises(Unavailable):
        location.write("a/failed", failing())
    with pytest.raises(Missing):
        list(location.read("a/failed"))
    location.write("a/whole", [data := os.urandom(3500)])
    with pytest.raises(LocationError, match="exists already"):
        location.create("a/whole", b"other")
    assert [one.path for one in location.objects("a")] == ["a/whole"]
    assert b"".join(location.read("a/whole")) == data


def test_the_newest_complete_backup_is_chosen(location):
    newest = add_backup(location, "a", 2000)
    add_backup(location, "b", 1000)
    location.write(f"c/{FILE}", [b"no manifest"])
    assert states(location) == [("b", "complete"), ("a", "complete"), ("c", "incomplete")]
    assert catalog.choose(location, None) == newest
    catalog.verify(location, newest, Progress(), is_deep=True)
    with pytest.raises(Missing, match="no complete backup called c"):
        catalog.choose(location, "c")


def test_a_backup_must_be_named_if_the_newest_is_not_certain(location):
    first = add_backup(location, "a", 1000)
    add_backup(location, "b", 2000, cluster="other")
    with pytest.raises(BackupError, match="several clusters"):
        catalog.choose(location, None)
    location.write("b/manifest.json", [b"{"])
    with pytest.raises(BackupError, match="damaged"):
        catalog.choose(location, None)
    assert catalog.choose(location, "a") == first


def test_prune_deletes_only_old_backups_and_only_their_own_files(location, monkeypatch):
    for number in range(1, 5):
        add_backup(location, f"day{number}", number)
    add_backup(location, "another", 0, cluster="other")
    add_backup(location, "recording", 0, follow_interval_s=600)
    location.write("day1/notes.txt", [b"of the operator"])
    location.write(f"running/{FILE}", [b"no manifest"])
    location.write("damaged/manifest.json", [b"{"])
    before = states(location)
    assert catalog.prune(location, 2, Progress(), is_dry_run=True) == ["day1", "day2"] and states(location) == before
    assert catalog.prune(location, 2, Progress(), is_dry_run=False) == ["day1", "day2"]
    assert [one.path for one in location.objects("day1")] == ["day1/notes.txt"] and not location.objects("day2")
    monkeypatch.setattr(catalog, "_time_at", lambda _: now_ms() + catalog.ABANDONED_MS + 60_000)
    assert catalog.prune(location, 1, Progress(), is_dry_run=False) == ["day3", "recording", "running"]
    assert states(location) == [("another", "complete"), ("day4", "complete"), ("damaged", "damaged")]


def test_a_fast_clock_does_not_make_prune_delete_what_is_being_written(location, monkeypatch):
    add_backup(location, "recording", 1, follow_interval_s=600), add_backup(location, "newer", 2)
    location.write(f"running/{FILE}", [b"no manifest"])
    folders = location.folders()
    monkeypatch.setattr(catalog, "now_ms", lambda: now_ms() + 30 * catalog.ABANDONED_MS)
    assert catalog.prune(location, 1, Progress(), is_dry_run=False) == [] and location.folders() == folders


def test_prune_leaves_files_that_an_operator_has_renamed(location, monkeypatch):
    location.write(f"encrypted/{FILE}.gpg", [b"the only copy"])
    location.write(f"killed/{FILE}.0123abcd.unfinished", [b"a part"])
    monkeypatch.setattr(catalog, "_time_at", lambda _: now_ms() + catalog.ABANDONED_MS + 60_000)
    assert catalog.prune(location, 1, Progress(), is_dry_run=False) == ["killed"] and location.objects("encrypted")


def test_a_backup_that_is_dated_in_the_future_does_not_count_as_the_newest(location):
    for name, started_ms in (("old", 1), ("current", 2), ("future", now_ms() + 86_400_000)):
        add_backup(location, name, started_ms)
    assert catalog.prune(location, 1, Progress(), is_dry_run=False) == ["old"]
    with pytest.raises(BackupError, match="future is dated in the future"):
        catalog.choose(location, None)


def test_prune_keeps_as_many_backups_as_can_be_restored(location):
    for number in range(1, 6):
        manifest = add_backup(location, f"day{number}", number)
    add_backup(location, "stale", 6, files=[dataclasses.replace(manifest.files[0], is_stale=True)])
    location.write(f"day5/{FILE}", [bytes(manifest.files[0].size_bytes)])
    location.delete([f"day3/{FILE}"])
    assert catalog.prune(location, 2, progress := Progress(), is_dry_run=False) == ["day1"]
    assert [note.split()[0] for note in progress.notes] == ["day5", "day3"]


def test_prune_counts_the_copies_of_a_backup_once(location):
    for name, started_ms in (("day1", 1), ("day2", 2), ("day3", 3), ("day3-copy", 3)):
        add_backup(location, name, started_ms)
    assert catalog.prune(location, 2, Progress(), is_dry_run=False) == ["day1"]
    assert catalog.prune(location, 1, Progress(), is_dry_run=False) == ["day2"]


@pytest.mark.parametrize("name", ["", "production"])
def test_clusters_with_the_same_name_do_not_prune_or_replace_each_other(location, name):
    add_backup(location, "production", 1, cluster=name, addresses=["10.0.0.1:8101", "10.0.0.2:8101"])
    add_backup(location, "staging1", 2, cluster=name, addresses=["10.1.0.1:8101", "10.1.0.2:8101"])
    add_backup(location, "staging2", 3, cluster=name, addresses=["10.1.0.2:8101", "10.1.0.3:8101"])
    assert catalog.prune(location, 1, Progress(), is_dry_run=False) == ["staging1"]
    with pytest.raises(BackupError, match="several clusters"):
        catalog.choose(location, None)


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        (b'"notes": []', lambda: b'"notes": ["%b"]' % (b"x" * 80_000_000), "larger than 32 MiB"),
        (b'"notes": []', lambda: b'"notes": [%b[]]' % (b"[]," * 2_000_000), "more than 1,000,000 values"),
        (b'"notes": []', lambda: b'"notes": ' + b"[" * 100_000, "recursion"),
        (b'"started_ms": 1', lambda: b'"started_ms": 1' + b"0" * 30, "started_ms is out of range"),
        (b'"follow_interval_s": 0', lambda: b'"follow_interval_s": NaN', "follow_interval_s is out of range"),
        (b'"cluster": "shop"', lambda: b'"cluster": "\\ud800"', "surrogates"),
        (b'"hash_tag": ""', lambda: b'"hash_tag": "\\u20ac\\u20ac"', "latin-1"),
    ],
)
def test_a_manifest_has_limits(tmp_path, old, new, message):
    add_backup(location := open_location(str(tmp_path)), "a", 1)
    (tmp_path / "a/manifest.json").write_bytes((tmp_path / "a/manifest.json").read_bytes().replace(old, new()))
    with pytest.raises(BackupError, match=f"is damaged.*{message}"):
        catalog.choose(location, "a")


def test_a_segment_of_a_change_log_has_a_limit(tmp_path):
    manifest = add_backup(location := open_location(str(tmp_path)), "a", 1, follow_interval_s=1)
    location.write("a/changes/0/0-9-5-5.gz", compressed(bytes(1 << 20) for _ in range(40)))
    with pytest.raises(BackupError, match=r"0-9-5-5\.gz is damaged"):
        catalog.verify(location, manifest, Progress(), is_deep=False)


@pytest.mark.parametrize(
    ("record", "message"),
    [
        (b"\0\1k" + packed_length(1 << 60), "record of type 0 at byte 9 is damaged"),
        (b"\0\xc3\1" + packed_length(1 << 31), "record of type 0 at byte 9 is damaged"),
        (b"\0\1k" + packed_length(1 << 31), "damaged, or has a value of more than 2 MiB"),
        (b"\1\1k" + packed_length(1 << 60), "damaged, or has a value of more than 2 MiB"),
    ],
)
def test_a_damaged_length_does_not_pull_an_endless_file_into_memory(monkeypatch, record, message):
    monkeypatch.setattr("dynomite_mp.backup.rdb_file.memory_limit_bytes", lambda: 8 << 20)
    with pytest.raises(BackupError, match=message):
        list(read_batches("dump.rdb", itertools.chain([header_of(9) + record], itertools.repeat(bytes(1 << 16)))))


@pytest.mark.parametrize("url", ["ftp://127.0.0.1/backups", "s3:/bucket", "s3:bucket", "user@host:/backups", ""])
def test_an_unknown_kind_of_location_is_refused(url):
    with pytest.raises(BackupError, match=r"is not a (kind of )?location"):
        open_location(url)


def add_segment(location, name, start, first_ms, last_ms):
    head = json.dumps({"file": FILE, "start": start, "marks": [[first_ms, start], [last_ms, start]]}).encode()
    location.write(f"{name}/changes/0/{start}-{start + 1}-{first_ms}-{last_ms}.gz", compressed([head + b"\nx"]))


@pytest.mark.parametrize("damage", ["none", "content", "gap"])
def test_a_backup_with_a_damaged_change_log_does_not_count_as_kept(location, damage):
    add_backup(location, "a", 1), add_backup(location, "b", 2, follow_interval_s=1)
    add_segment(location, "b", 0, 10, 20), add_segment(location, "b", 2 if damage == "gap" else 1, 30, 40)
    if damage == "content":
        location.write("b/changes/0/0-1-10-20.gz", [b"damaged"])
    assert catalog.prune(location, 1, Progress(), is_dry_run=False) == ["a"] * (damage == "none")


def test_a_time_at_which_the_source_may_have_been_stale_needs_allow_stale(location, monkeypatch):
    manifest = add_backup(location, "a", 1, follow_interval_s=1)
    add_segment(location, "a", 0, 10, 40)
    location.write("a/changes/0/current-until-20", [b""])
    assert catalog.choose(location, None, 20) == catalog.choose(location, None, 30, allows_stale=True) == manifest
    with pytest.raises(BackupError, match="may have been missing keys"):
        catalog.choose(location, None, 30)
    add_backup(location, "b", 2)
    monkeypatch.setattr(catalog, "_time_at", lambda _: now_ms() + 60_000)
    assert catalog.prune(location, 1, Progress(), is_dry_run=False) == ["a"] and not location.objects("a")


@pytest.mark.parametrize("linked_ms", [0, 3])
def test_prune_neither_deletes_nor_counts_a_link_to_a_backup_elsewhere(tmp_path, linked_ms):
    archive, location = open_location(str(tmp_path / "archive")), open_location(str(tmp_path / "daily"))
    linked = add_backup(archive, "yearly", linked_ms)
    add_backup(location, "day1", 1)
    add_backup(location, "day2", 2)
    (tmp_path / "daily" / "yearly").symlink_to(tmp_path / "archive" / "yearly")
    assert catalog.prune(location, 1, Progress(), is_dry_run=False) == ["day1"]
    catalog.verify(location, linked, Progress(), is_deep=False)
