"""Opens a data set: opens the engine, replays the journal, and decides whether writes may have been lost.

    engine's state   journal                             the data set
    none             none, or a later segment            is new; a node without replicas refuses it if it has a journal
    of segment N     from N on                           is complete, unless the machine or disk failed before a sync
    of segment N     none, another one's, or after N     is what the engine has; its keys are counted again
    N, a part of M   does not reach that M               is the same, and has no valid position (partial_checkpoint.py)

Invariants:
- The data set keeps its identity if and only if it has every acknowledged write.
- A stored position describes the records exactly, or calls for a full sync.
- A segment is replayed only onto the checkpoint at which it began. Their random id shows that.
- Parts of the journal that are not replayed are kept (checked_files.py). A node without replicas gives up only a tail.
"""

import errno
import logging
import os
import secrets
import shutil
import time

from dynomite_mp import checked_files, page_cache
from dynomite_mp.datastore.engines import DiskOptions
from dynomite_mp.disk import damaged_keys, free_space, journal, layout, ownership, partial_checkpoint
from dynomite_mp.disk.checked_engine import CheckedEngine
from dynomite_mp.disk.dump_versions import Versions
from dynomite_mp.disk.hash_commands import add_deadline_reads
from dynomite_mp.disk.journal import Journal
from dynomite_mp.disk.layout import Record, State
from dynomite_mp.disk.loans import Loans
from dynomite_mp.disk.records import Records
from dynomite_mp.disk.replay import Replay
from dynomite_mp.disk.value_limit import ValueLimit
from dynomite_mp.disk.workbench import Workbench
from dynomite_mp.errors import StoreError
from dynomite_mp.protocol.redis.replies import text_of
from dynomite_mp.protocol.redis.requests import request

log = logging.getLogger("dynomite_mp.disk")


class DataSet:
    """Owns the engine, records, journal and helper Valkey, and has the operations that involve several of them."""

    def __init__(self, options: DiskOptions) -> None:
        self.options = options
        self.engine = CheckedEngine(options)
        ownership.check(self.engine, options)
        shutil.rmtree(options.directory / "workbench", ignore_errors=True)  # of release 0.2; it held no data
        self._has_new_identity = False
        replay = self._start_from_engine()
        ownership.claim(self.engine, options, self.state)
        dropped = damaged_keys.drop_rows(self.engine, self.state) if options.drops_damaged_keys else []
        (begun,) = self.engine.get([layout.BEGUN_ROW])
        self._begun = None if begun is None else int.from_bytes(begun[:8], "little")  # earlier releases have none
        self._checkpoints = {b"", self.state.checkpoint}  # those that the replay has passed
        place = self._replay(replay)
        if place is None or self.state.segment < (self._begun or 0) or (begun or b"")[8:] not in self._checkpoints:
            replay = self._start_from_engine()
            place = self._begin_journal()
        if dropped:
            damaged_keys.settle(self.engine, self.records, self.state, dropped)
            self._is_another("damaged keys were dropped")
        if self._has_lost_page_cache():
            self._is_another("the machine or its disk has failed, and the last writes may be lost")
        functions = [request("FUNCTION", "RESTORE", self.state.functions)] if self.state.functions else []
        self.bench, self.versions = _workbench(options, functions, replay)
        if self.versions.has_field_expiry:
            add_deadline_reads()
        limit = ValueLimit(self.bench, options.value_bytes_max)
        self.loans = Loans(self.records, self.bench, self.versions, replay.loans, limit)
        self.state.boot = page_cache.identity(options.directory).decode() if options.sync_ms else ""
        self.records.now_ms = int(time.time() * 1000)
        self.settle()
        self.journal = Journal(options.directory, *place, options.sync_ms)  # only now is damage cut off
        if not self.journal.write(self.records.take_notes()) and self._has_new_identity:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        self.journal.sync()

    def _has_lost_page_cache(self) -> bool:
        return bool(self.state.boot) and page_cache.has_ended(self.state.boot.encode(), self.options.directory)

    def _start_from_engine(self) -> Replay:
        self.state = self._stored_state()
        self.engine.accepts_old_values = self.state.has_old_values
        self.records = Records(self.engine, self.state.seed)
        self.records.arrange(self.state.spaces, self.state.tallies)
        self.records.value_bytes_most = self.options.value_bytes_max
        return Replay(self.records)

    def _stored_state(self) -> State:
        (stored,) = self.engine.get([layout.STATE_ROW])
        if stored is None and not self.options.has_replicas and journal.segments_in(self.options.directory):
            raise layout.Damaged("the engine is empty, although it has a journal")
        new = State(secrets.token_bytes(16), secrets.token_hex(20), segment=0)  # no journal has segment 0
        state = new if stored is None else State.of(stored)
        if state.packed() != stored:  # an earlier release must refuse the data set before it reads the journal
            self.engine.write([(layout.STATE_ROW, state.packed())])
        return state

    def _is_another(self, why: str) -> None:
        free_space.wait_for_margin(self.options.directory, why)  # the new identity must be writable after the repair
        self.state.identity, self._has_new_identity = secrets.token_hex(20), True
        log.warning("%s; the data set gets another identity", why)

    def _replay(self, replay: Replay) -> tuple[int, int] | None:
        """Replay the journal. Return the segment and the offset at which writing continues, or None if none fits."""
        directory, number = self.options.directory, self.state.segment
        first = self._first_state(number)
        if first and first.identity != self.state.identity:  # another node may have used a MySQL database meanwhile
            return None
        if not (end := self._replay_segment(number, replay)):
            return None
        while self.state.segment > number:  # it was sealed
            number, end = number + 1, self._replay_segment(number + 1, replay)
        last_own = number - (not end and self._is_foreign(number))
        for later in (other for other in journal.segments_in(directory) if other > last_own):
            path, why = journal.segment_path(directory, later), f"segment {last_own} of the journal lacks its end"
            if not self._has_lost_page_cache():  # otherwise that end was not synced yet
                self._refuse_if_alone(why, f"move {path} away")
            self._is_another(f"{why}, so {path} is moved to {checked_files.move_away(path, directory.parent)}")
        return number, end

    def _refuse_if_alone(self, why: str, way_out: str) -> None:
        if not self.options.has_replicas:
            hint = f"restore a backup, or copy {self.options.directory} and give up the later writes: {way_out}"
            raise StoreError(f"{why}, and no other node has its keys", hint)

    def _first_state(self, number: int) -> State | None:
        """Return the state with which a segment begins. The replay reports a damaged one."""
        path = journal.segment_path(self.options.directory, number)
        try:
            frame, _ = next(journal.frames_of(path), (b"", 0)) if path.exists() else (b"", 0)
        except journal.Damaged:
            return None
        return next((State.of(content) for tag, content in layout.notes_in(frame) if tag == layout.NOTE_STATE), None)

    def _is_foreign(self, number: int) -> bool:
        """Return whether a segment began at other records than the present ones."""
        first = self._first_state(number)
        return first is not None and (first.seed, first.checkpoint) != (self.state.seed, self.state.checkpoint)

    def _replay_segment(self, number: int, replay: Replay) -> int:
        """Apply one segment. Return where its last whole frame ends, or 0 if it does not belong to the records."""
        path, end = journal.segment_path(self.options.directory, number), 0
        if not path.exists() or self._is_foreign(number):
            return 0
        try:
            for frame, end_of_frame in journal.frames_of(path):
                self._apply(list(layout.notes_in(frame)), replay)
                end = end_of_frame
        except journal.Damaged as damage:
            if not damage.is_tail:
                self._refuse_if_alone(str(damage), f"truncate -s {end} {path}")
            kept = checked_files.keep_tail(path, end, self.options.directory.parent)
            self._is_another(f"{damage}, and its rest is kept in {kept}")
        return end

    def _apply(self, notes: list[tuple[int, bytes]], replay: Replay) -> None:
        records = self.records
        records.get([one[: layout.ROW_BYTES] for tag, one in notes if tag == layout.NOTE_RECORD], as_stored=True)
        for tag, content in notes:
            if tag == layout.NOTE_RECORD:
                replay.was_returned(content[: layout.ROW_BYTES])
                records.set(content[: layout.ROW_BYTES], content[layout.ROW_BYTES :])
            elif tag == layout.NOTE_COMMANDS:
                replay.add(content)
            else:
                self.state = State.of(content)
                self._checkpoints.add(self.state.checkpoint)
                records.arrange(self.state.spaces, self.state.tallies)
                replay.forget()
        records.take_notes()

    def _begin_journal(self) -> tuple[int, int]:
        """Start a new journal for an engine that has none that fits.

        The engine's state is written last, so that a start after a crash repeats this step.
        """
        directory, state = self.options.directory, self.state
        if state.segment:
            if self._has_later_journal():
                self._refuse_if_alone("the engine's files are older than their journal", "delete the files journal.*")
            self._is_another(f"the journal of the engine's records is not in {directory}")
            if self._begun is None or self._begun > state.segment:
                log.error("the engine may hold only a part of its last checkpoint; a replica needs a full sync")
                partial_checkpoint.repair(self.engine, state)
            state.tallies = [self._tally(space) for space in state.spaces]
            self.records.arrange(state.spaces, state.tallies)
        for path in [journal.segment_path(directory, number) for number in journal.segments_in(directory)]:
            kept = checked_files.move_away(path, directory.parent)
            log.error("%s does not fit the engine's records, and is moved to %s", path, kept)
        state.segment, state.boot = state.segment + 1, ""
        begun = Journal(directory, state.segment, 0, self.options.sync_ms)
        self.records.note(layout.NOTE_STATE, state.packed())
        if not begun.write(self.records.take_notes()):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        begun.sync()
        self.engine.write([layout.begun(state.segment, state.checkpoint), (layout.STATE_ROW, state.packed())])
        return begun.number, begun.size_bytes

    def _has_later_journal(self) -> bool:
        """Return whether the journal of this data set began at a checkpoint that the engine does not have."""
        directory, state = self.options.directory, self.state
        number = min((one for one in journal.segments_in(directory) if one >= state.segment), default=0)
        if not number or self.options.engine == "mysql":  # an SQL dump is restored without a journal
            return False
        if (first := self._first_state(number)) is None:
            return number > state.segment and journal.is_damaged(journal.segment_path(directory, number))
        if number == state.segment or (number == state.segment + 1 and first.identity != state.identity):
            return first.seed == state.seed and self._is_foreign(number)  # an interrupted `_begin_journal` keeps the id
        return first.seed == state.seed

    def _tally(self, space: int) -> list[int]:
        tally = [0] * 4
        for _, data in self.engine.in_spaces(space, space + 1):
            tally = layout.counted(tally, Record.of(data))
        return tally

    # ---- while it serves

    def settle(self) -> bytes:
        """Write all changes back to the records, so that no earlier journal command is needed. Return the new state."""
        self.loans.settle()
        if self.loans.has_new_functions:
            listed, dump = self.bench.must([request("FUNCTION", "LIST"), request("FUNCTION", "DUMP")])
            self.state.functions = b"" if listed == b"*0\r\n" else text_of(dump)
            self.loans.has_new_functions = False
        self.state.tallies = self.records.tallied()
        self.records.note(layout.NOTE_STATE, state := self.state.packed())
        return state

    def rearrange(self, places: list[int | None]) -> None:
        """Give database i the keys of database `places[i]`, or empty it if that is None."""
        self.loans.take_all_back()
        self.settle()
        state, fresh = self.state, iter(range(max(self.state.spaces) + 1, layout.PARTS))
        state.spaces = [next(fresh) if place is None else state.spaces[place] for place in places]
        self.records.arrange(state.spaces, [[0] * 4 if place is None else state.tallies[place] for place in places])
        self.settle()

    def close(self) -> None:
        """Shut down cleanly, so that a later machine failure loses nothing."""
        self.journal.sync()
        self.state.boot = ""
        self.settle()
        if not (self.journal.write(self.records.take_notes()) or self.journal.flush()):
            log.warning("the disk is too full to record a clean shutdown; after a reboot this node needs a full sync")
        self.journal.sync()
        self.bench.close()


def _workbench(options: DiskOptions, first: list[bytes], replay: Replay) -> tuple[Workbench, Versions]:
    """Start the helper Valkey. It starts twice if there is a replay, which needs its DUMP version first."""
    bench = Workbench(options, first)
    dump = bench.must([request("FUNCTION", "DUMP")])[0]
    versions = Versions(int.from_bytes(text_of(dump)[-10:-8], "little"))
    if requests := replay.requests(versions):
        bench.close()
        bench = Workbench(options, [*first, *requests])
    return bench, versions
