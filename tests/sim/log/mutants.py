"""Deliberate bugs in the replication log. A simulator that misses one of them would miss an accidental one too."""

from unittest import mock

from dynomite_mp.protocol.log.messages import Ack, Append, Contents
from dynomite_mp.replication.log.local_copy import LocalCopy
from dynomite_mp.replication.log.peers import Peers
from dynomite_mp.replication.log.replica import Replica


def without_fencing():
    """A leader goes on when it hears of a later epoch, and the others acknowledge its entries."""
    enter, on_message = Replica._enter, Replica._on_message

    def unless_leading(self, epoch, voted_for, **changes):
        if getattr(self.role, "term", 0) <= 0:
            enter(self, epoch, voted_for, **changes)

    def unfenced(self, sender, message):
        if type(message) is Append and message.epoch < self.copy.ballot.epoch:
            last = message.previous + len(message.entries)
            self._around.send(sender, self.shard.name, Ack(message.epoch, last, last, message.round, 0))
        else:
            on_message(self, sender, message)

    return mock.patch.multiple(Replica, _enter=unless_leading, _on_message=unfenced)


def without_stored_position():
    """A replica takes its datastore to hold the result of its log, whatever the datastore says."""

    def opened(self):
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
