"""The check of a managed datastore's append-only files, on files that no server reads."""

import pytest

from dynomite_mp import page_cache
from dynomite_mp.datastore import append_only
from dynomite_mp.datastore.append_only_sample import take_sample
from dynomite_mp.datastore.redis.script_journal import link_to
from dynomite_mp.errors import StoreError
from dynomite_mp.node import identity
from dynomite_mp.protocol.log.entries import RESERVED
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.snapshot import crc64
from dynomite_mp.replication.log.stored_state import FORMAT, Record
from dynomite_mp.supervisor.boot import _heal_files
from dynomite_mp.workers.replication.file_sync import FileSync

BASE, FIRST, SECOND = "appendonly.aof.1.base.rdb", "appendonly.aof.1.incr.aof", "appendonly.aof.2.incr.aof"
MANIFEST = f"file {BASE} seq 1 type b\nfile {FIRST} seq 1 type i startoffset 0\n"
SNAPSHOT = (BODY := b"REDIS0009\x00\x01k\x01v\xff") + crc64(BODY).to_bytes(8, "little")
WHOLE = b"#TS:1\r\n" + request("SELECT", 0) + request("SET", "a", "\r\nMULTI\r\n\0\0")
TRANSACTION = request("MULTI") + request("DECRBY", "a", 100) + request("SET", "exec", "exec") + request("exec")


@pytest.fixture
def folder(tmp_path):
    (folder := tmp_path / "datastore" / "appendonlydir").mkdir(parents=True)
    (folder / append_only.MANIFEST).write_text(MANIFEST)
    (folder / BASE).write_bytes(SNAPSHOT)
    (folder / FIRST).write_bytes(WHOLE + TRANSACTION)
    return folder


def kept(folder):
    return sorted((folder.parents[1] / "damaged").glob("*"))


def test_intact_files_are_left_alone(folder):
    append_only.check(folder.parent, has_replicas=True)
    assert (folder / FIRST).read_bytes() == WHOLE + TRANSACTION and not kept(folder)


@pytest.mark.parametrize("zeros", [b"", bytes(200)], ids=["torn", "zeroed"])
def test_a_transaction_that_ends_at_any_byte_is_cut_off_and_kept(folder, zeros):
    for size in range(1, len(TRANSACTION)):
        (folder / FIRST).write_bytes(WHOLE + TRANSACTION[:size] + zeros)
        append_only.check(folder.parent, has_replicas=False)
        assert (folder / FIRST).read_bytes() == WHOLE
        assert kept(folder)[-1].read_bytes() == TRANSACTION[:size] + zeros


def test_the_single_file_of_redis_6_is_cut_behind_its_snapshot(tmp_path):
    (path := tmp_path / "datastore" / "appendonly.aof").parent.mkdir()
    path.write_bytes(SNAPSHOT + WHOLE + TRANSACTION[:-3])
    append_only.check(path.parent, has_replicas=False)
    assert path.read_bytes() == SNAPSHOT + WHOLE


@pytest.mark.parametrize("has_replicas", [False, True])
def test_a_transaction_that_an_earlier_release_left_open_is_cut_only_if_replicas_can_repair_it(folder, has_replicas):
    (folder / FIRST).write_bytes(content := WHOLE + TRANSACTION.removesuffix(request("exec")) + TRANSACTION)
    append_only.check(folder.parent, has_replicas=has_replicas)
    assert (folder / FIRST).read_bytes() == (WHOLE if has_replicas else content)


def test_a_first_start_that_was_killed_before_its_manifest_is_no_damage(folder):
    (folder / append_only.MANIFEST).unlink()
    (folder / FIRST).write_bytes(b"")
    append_only.check(folder.parent, has_replicas=False)
    assert (folder / BASE).exists()


@pytest.mark.parametrize("tail", [TRANSACTION[:-1], bytes(40), b"?" + TRANSACTION])
def test_an_earlier_file_is_cut_together_with_the_later_one_if_replicas_have_the_rest(folder, tail):
    (folder / append_only.MANIFEST).write_text(f"{MANIFEST}file {SECOND} seq 2 type i\n")
    (folder / SECOND).write_bytes(WHOLE)
    (folder / FIRST).write_bytes(WHOLE + tail)
    with pytest.raises(StoreError, match="no other node has its keys"):
        append_only.check(folder.parent, has_replicas=False)
    assert not kept(folder)
    append_only.check(folder.parent, has_replicas=True)
    assert [(folder / name).read_bytes() for name in (BASE, FIRST, SECOND)] == [SNAPSHOT, WHOLE, b""]
    assert [path.read_bytes() for path in kept(folder)] == [WHOLE, tail]


@pytest.mark.parametrize(
    ("events", "is_cut"),
    [("", False), ("sync reboot", False), ("lose reboot", True), ("sync lose", True), ("reboot each", False),
     ("rollback reboot", False), ("sync lose damage", True)],
)  # fmt: skip
def test_a_later_file_is_loaded_only_if_the_earlier_one_is_complete(folder, tmp_path, monkeypatch, events, is_cut):
    (boot := tmp_path / "boot_id").write_text("first")
    monkeypatch.setattr(page_cache, "BOOT_ID", boot)
    (sync := FileSync(tmp_path, ()).sync)()
    (folder / append_only.MANIFEST).write_text(f"{MANIFEST}file {SECOND} seq 2 type i\n")
    (folder / SECOND).write_bytes(WHOLE)
    if "sync" in events:
        sync()
    if "lose" in events:
        (folder / FIRST).write_bytes(WHOLE)
    for path in folder.glob("ends.json*") if "damage" in events else ():
        path.write_bytes(bytes(8))
    if "reboot" in events:
        boot.write_text("second")
    identity.NodeIdentity.next(tmp_path)
    if "rollback" in events:
        (tmp_path / identity.FILE).write_text('{"node_id": 1, "boot": 2}')
    _heal_files(tmp_path)
    sync()  # the replication process may run before the check
    append_only.check(folder.parent, has_replicas=True, syncs_each="each" in events)
    assert (folder / SECOND).read_bytes() == (b"" if is_cut else WHOLE)
    (folder / SECOND).write_bytes(TRANSACTION)
    append_only.check(folder.parent, has_replicas=True)
    assert (folder / SECOND).read_bytes() == TRANSACTION


def test_a_base_file_of_commands_that_has_lost_its_end_is_moved_away(folder):
    (base := (folder / BASE).rename((folder / BASE).with_suffix(".aof"))).write_bytes(WHOLE + TRANSACTION)
    (folder / append_only.MANIFEST).write_text(MANIFEST.replace(BASE, base.name))
    append_only.note_ends(folder.parent)
    base.write_bytes(WHOLE)
    append_only.check(folder.parent, has_replicas=True)
    assert kept(folder) and not folder.exists()


def test_a_file_with_a_gap_is_not_loaded(folder):
    append_only.note_gap(append_only.files_in_use(folder.parent))
    with pytest.raises(StoreError, match="was shortened"):
        append_only.check(folder.parent, has_replicas=False)
    append_only.check(folder.parent, has_replicas=True)
    assert not (folder / FIRST).read_bytes() and kept(folder)[0].read_bytes() == WHOLE + TRANSACTION
    append_only.check(folder.parent, has_replicas=False)


@pytest.mark.parametrize(
    ("left", "appended", "run_id", "is_cut"),
    [(0, 1, 2, True), (99, 1, 2, True), (50, 200, 2, True), (50, 1, 1, True), (50, 0, 2, False), (100, 1, 1, False)],
)
def test_a_start_finds_a_gap_by_the_last_sample(folder, left, appended, run_id, is_cut):
    (path := folder / FIRST).write_bytes(TRANSACTION * 100)
    take_sample(path, path.stat().st_size, 1)
    path.write_bytes(content := TRANSACTION * left + WHOLE * appended)
    if is_cut:
        with pytest.raises(StoreError, match="was shortened"):
            append_only.check(folder.parent, has_replicas=False, run_id=run_id)
    append_only.check(folder.parent, has_replicas=True, run_id=run_id)
    assert path.read_bytes() == (b"" if is_cut else content)
    append_only.check(folder.parent, has_replicas=False, run_id=run_id)


def test_a_damaged_length_is_not_taken_for_a_torn_tail(folder):
    (path := folder / FIRST).write_bytes(content := WHOLE + request("SET", "a", "x" * 10_000) + TRANSACTION * 100)
    take_sample(path, len(content), 1)
    path.write_bytes(content.replace(b"$10000", b"$90000"))
    with pytest.raises(StoreError, match=f"is damaged behind byte {len(WHOLE)}"):
        append_only.check(folder.parent, has_replicas=False)
    path.write_bytes(content[:5000].ljust(len(content), b"\0"))
    append_only.check(folder.parent, has_replicas=False)
    assert path.read_bytes() == WHOLE


def with_manifest(text):
    return lambda folder: (folder / append_only.MANIFEST).write_text(text)


HARMS = {
    "base": lambda folder: (folder / BASE).write_bytes(SNAPSHOT.replace(b"v", b"w")),
    "zeroed base": lambda folder: (folder / BASE).write_bytes(bytes(len(SNAPSHOT))),
    "missing file": lambda folder: (folder / FIRST).unlink(),
    "missing manifest": lambda folder: (folder / append_only.MANIFEST).unlink(),
    "zeroed manifest": with_manifest("\0" * 80),
    "short manifest": with_manifest(MANIFEST.partition("\n")[0]),
    "last newline": with_manifest(MANIFEST[:-1] + "*"),
    "first newline": with_manifest(MANIFEST.replace("\n", "\x0b", 1)),
    "no base": with_manifest(MANIFEST.partition("\n")[2]),
    "type": with_manifest(MANIFEST.replace("type i", "type h")),
}


@pytest.mark.parametrize("harm", HARMS)
def test_other_damage_moves_the_files_away_but_never_those_of_the_only_copy(folder, harm):
    HARMS[harm](folder)
    before = {path.name: path.read_bytes() for path in folder.iterdir()}
    with pytest.raises(StoreError, match="no other node has its keys"):
        append_only.check(folder.parent, has_replicas=False)
    assert {path.name: path.read_bytes() for path in folder.iterdir()} == before
    append_only.check(folder.parent, has_replicas=True)
    assert not folder.exists() and {path.name: path.read_bytes() for path in kept(folder)[0].iterdir()} == before


def linked_transactions(form, shard=b"a"):
    link, key = b"", RESERVED + shard
    for seq in range(4):
        record = Record(FORMAT, 1, 1, seq, 0, (), 0, {}, {}, link=link).stored()
        link, write = link_to(record), request("INCR", "n")
        journalled = request("SET", key, b"\xc1" + len(record).to_bytes(4, "big") + record)
        yield {
            "plain": request("MULTI") + write + request("SET", key, record) + request("EXEC"),
            "script": request("MULTI") + journalled + write + request("APPEND", key, "keys") + request("EXEC"),
            "full": request("SET", key, b"\xc0" + record) + write + request("SET", key, record),
        }[form]


@pytest.mark.parametrize("form", ["plain", "script", "full"])
@pytest.mark.parametrize("lost", range(5))
def test_a_file_is_cut_at_the_first_position_that_follows_a_gap(folder, form, lost):
    parts = list(map(bytes.__add__, linked_transactions(form), linked_transactions("plain", b"b")))
    (folder / FIRST).write_bytes(b"".join(parts[:lost] + parts[lost + 1 :]))
    append_only.check(folder.parent, has_replicas=True)
    assert (folder / FIRST).read_bytes() == b"".join(parts[:lost])
