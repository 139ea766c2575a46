"""Deliberate bugs in the replication log. A simulator that misses one of them would miss an accidental one too."""

from unittest import mock

from dynomite_mp.protocol.log.entries import RELOAD
from dynomite_mp.protocol.log.framing import frame_of
from dynomite_mp.protocol.log.messages import Ack, Append, Contents
from dynomite_mp.replication.copy import Copier
from dynomite_mp.replication.datacenters import arrivals, copied_pages, doubted_values
from dynomite_mp.replication.datacenters.catch_up import CatchUp
from dynomite_mp.replication.datacenters.marks import copied_reply
from dynomite_mp.replication.datacenters.merge_history import MergeHistory
from dynomite_mp.replication.datacenters.positions import Positions
from dynomite_mp.replication.log import checksums, election, replica
from dynomite_mp.replication.log.batches import Batches
from dynomite_mp.replication.log.bulk import Bulk
from dynomite_mp.replication.log.follower import Follower
from dynomite_mp.replication.log.local_copy import LocalCopy
from dynomite_mp.replication.log.peers import Peers
from dynomite_mp.replication.log.replica import Replica
from dynomite_mp.replication.log.stream import Stream


def without_fencing():
    """A leader goes on when it hears of a later epoch, and the others acknowledge its entries."""
    enter, on_message = Replica._enter, Replica._on_message

    def unless_leading(self, epoch, voted_for, **changes):
        if getattr(self.role, "term", 0) <= 0:
            enter(self, epoch, voted_for, **changes)

    def unfenced(self, sender, message):
        if type(message) is Append and message.epoch < self.copy.ballot.epoch:
            last = message.previous + len(message.entries)
            self._env.send(sender, self.shard.name, Ack(message.epoch, last, last, message.round, 0))
        else:
            on_message(self, sender, message)

    return mock.patch.multiple(Replica, _enter=unless_leading, _on_message=unfenced)


def without_stored_position():
    """A replica takes its datastore to hold the result of its log, whatever the datastore says."""

    def opened(self, _latest_ms, **_options):
        yield from self.datastore.open()
        if self.contents is Contents.LOST:
            self.contents = Contents.EXACT
        for page in self.log.pages(0):
            self.origins = self.origins_with(entry.origins for entry in page)
        yield from self.save()

    return mock.patch.object(LocalCopy, "open", opened)


def without_reconnecting():
    """A node that hears a restarted peer waits out its backoff before it connects."""
    note_frame = Peers.note_frame

    def noted(self, member, now_ms, *, is_direct):
        note_frame(self, member, now_ms, is_direct=is_direct)
        return False

    return mock.patch.object(Peers, "note_frame", noted)


MUTANTS = {
    "without fencing": without_fencing,
    "without the stored position": without_stored_position,
    "without reconnecting": without_reconnecting,
}


# ---- one for each rule of recovery


def with_a_wipe():
    """A full sync deletes the old keys first, and copies the new ones a moment later."""
    begin_sync = Follower._begin_sync

    def wiping(self, log_info, passes):
        cursor = None
        while cursor != 0:
            cursor, keys = yield from self._copy.datastore.scan(cursor or 0, 1000)
            yield from self._copy.save(keys)
        yield from begin_sync(self, log_info, passes)

    return mock.patch.object(Follower, "_begin_sync", wiping)


def without_doubt():
    """A replica that may have forgotten what it has acknowledged counts in clean elections."""
    return mock.patch.object(LocalCopy, "doubt", lambda *_: None)


def with_founding_by_a_majority():
    def verdict(shard, candidate, voters, *others):
        if len(voters) >= shard.majority and all(map(election.is_new, voters.values())):
            return election.Verdict.FIRST
        return election.verdict(shard, candidate, voters, *others)

    return mock.patch.object(replica, "verdict", verdict)


def with_own_keys_as_foreign():
    """Keys without a position are foreign, whatever the data directory shows."""
    opened = LocalCopy._open_without_record
    return mock.patch.object(LocalCopy, "_open_without_record", lambda self, **_: opened(self, may_be_own=False))


def without_checksums():
    return mock.patch.object(checksums, "is_intact", lambda *_: True)


def with_reloads_in_entries():
    """The last write of a transaction is logged as a request to reload its key."""
    run = Batches._run

    def reloading(self, batch):
        yield from run(self, batch)
        for at, (*head, writes, source) in enumerate(batch.entry.operations if batch.entry else ()):
            if len(writes) > 1:
                batch.entry.operations[at] = *head, [*writes[:-1], (RELOAD, *writes[-1][1:3], b"", b"", 0)], source

    return mock.patch.object(Batches, "_run", reloading)


def without_scanning_again():
    """A sync whose source is lost counts as complete."""
    return mock.patch.object(Copier, "_all_passes", lambda _: ())


def without_parts():
    """Heartbeats queue behind large messages."""
    frames = Bulk.frames

    def whole(self, member, messages, now_ms):
        return [frame_of(self._me, messages), *frames(self, member, [], now_ms)]

    return mock.patch.object(Bulk, "frames", whole)


def with_hanging_requests_sent_again():
    return mock.patch.object(Stream, "stuck_elsewhere", lambda *_: [])


def without_reloading_expired_keys():
    return mock.patch.object(LocalCopy, "note_early_expiry", lambda *_: None)


def with_every_record_confirmed():
    """A follower trusts its record if the log has that entry."""
    return mock.patch("dynomite_mp.replication.log.resume.confirms", lambda *_: True)


RECOVERY_MUTANTS = {
    # name: the mutant, and the faults of the runs that must catch it
    "with a wipe": (with_a_wipe, ("lost_position", "kill")),
    "without doubt": (without_doubt, ("older_machine", "power", "partition")),
    "with founding by a majority": (with_founding_by_a_majority, ("new_disk", "kill")),
    "with own keys as foreign": (with_own_keys_as_foreign, ("lost_position", "kill")),
    "without checksums": (without_checksums, ("rotten_entry",)),
    "with reloads in entries": (with_reloads_in_entries, ("kill_after_entry",)),
    "with every record confirmed": (with_every_record_confirmed, ("late_renewal",)),
    "without scanning again": (without_scanning_again, ("interrupted_sync",)),
    "without parts": (without_parts, ("kill",)),
    "with hanging requests sent again": (with_hanging_requests_sent_again, ("poison",)),
    "without reloading expired keys": (without_reloading_expired_keys, ("clock",)),
}


# ---- one for each rule between datacenters


def with_a_scan_as_a_snapshot():
    """A shard takes no merge history with the values, so it applies the writes of the time of the scan twice."""
    return mock.patch.object(copied_pages, "copied_reply", lambda key, _, lifetime: copied_reply(key, None, lifetime))


def without_supply_by_a_third():
    """A shard gets an origin's writes only from that origin."""
    return mock.patch.object(CatchUp, "_has_gone", lambda *_: False)


def with_numbers_used_again():
    return mock.patch.multiple(Positions, renewed=lambda *_: {}, fork_before=lambda *_: None)


def with_the_source_always_winning():
    """A whole value replaces a key, whichever side has written it."""
    judge = doubted_values.judge

    def judging(page, theirs, _ours, _window, *others, **options):
        return judge(page, theirs, arrivals.Marks(), arrivals.KeyWindow(), *others, **options)

    return mock.patch.object(doubted_values, "judge", judging)


def with_all_history_in_memory():
    begin = MergeHistory._begin

    def beginning(self, since, *, is_on_disk=False):
        if not is_on_disk:
            begin(self, since)

    return mock.patch.object(MergeHistory, "_begin", beginning)


DATACENTER_MUTANTS = {
    # name: the mutant, and the faults and the number of datacenters of the runs that must catch it
    "with a scan as a snapshot": (with_a_scan_as_a_snapshot, ("replaced",), 2),
    "without supply by a third": (without_supply_by_a_third, ("lost_datacenter",), 3),
    "with numbers used again": (with_numbers_used_again, ("restored",), 2),
    "with the source always winning": (with_the_source_always_winning, ("outage",), 2),
    "with all history in memory": (with_all_history_in_memory, ("outage",), 2),
}
