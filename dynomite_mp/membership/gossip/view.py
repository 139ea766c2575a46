"""The table of members: how updates change it, which of two nodes holds a place, and its fingerprint.

    update --apply()--> nothing | added | changed | unknown

A place is (datacenter, rack, tokens). When a node is replaced, old and new have one place; the one with the higher
(claim, node id) holds it and the other is dropped, at every node alike, in whatever order the updates arrive.

The fingerprint is the exclusive or of one hash per member that is not gone for good. Equal views have equal
fingerprints; every packet carries one, so that a difference is noticed within a probe. A suspicion does not count:
it is a rumour that ends by itself.

Not here: this node's own record is changed by membership.py only.

Invariants: two members never hold one place; `version` grows with every change that readers of a topology can see.
"""

from collections.abc import Iterable, Iterator
from dataclasses import replace
from enum import Enum, auto
from hashlib import blake2b

from dynomite_mp.membership.gossip.record import LARGEST_ID, Liveness, Member, Profile, Update

MEMBERS_LIMIT = 4096

Entry = list[int]
Place = tuple[str, str, tuple[int, ...]]


class Outcome(Enum):
    """The effect of an update on the view."""

    NOTHING = auto()
    """Known already, older, or about a node that lost its place."""
    UNKNOWN = auto()
    """It cannot be used: this node has never seen the profile that it refers to."""
    ADDED = auto()
    CHANGED = auto()


class View:
    """All members and their fingerprint. This node itself is `own` while it is announced."""

    def __init__(self, now_ms: int, first_version: int = 1) -> None:
        self.members: dict[int, Member] = {}
        self.places: dict[Place, int] = {}
        self.version = first_version
        self.changed_ms = now_ms
        self.own: Member | None = None
        self.fingerprint = 0
        self.replaced: list[tuple[Member, int]] = []
        """Members that lost their place and the new holder's id, until the owner of this view takes them."""
        self.address_changes: dict[int, int] = {}
        """How often each node has changed its address, by id. The owner keeps this across restarts."""
        self._own_hash = 0
        self._present: list[Member] | None = None

    def set_own(self, own: Member | None) -> None:
        """This node's record was announced, changed or withdrawn."""
        self.own = own
        self.fingerprint ^= self._own_hash
        self._own_hash = _hash_of(own) if own else 0
        self.fingerprint ^= self._own_hash

    def present(self) -> list[Member]:
        """The others that are alive or suspected; not to be changed."""
        if self._present is None:
            self._present = [member for member in self.members.values() if member.is_present]
        return self._present

    def down(self) -> list[Member]:
        return [member for member in self.members.values() if member.liveness is Liveness.DOWN]

    def holders(self, node_id: int, place: Place) -> list[Member]:
        """Return the live members that have this id or this place, including this node."""
        found = self.own, self.members.get(node_id), self.members.get(self.places.get(place, 0))
        return [m for m in found if m and m.is_present and (m.node_id == node_id or m.profile.place == place)]

    def apply(self, update: Update, now_ms: int) -> Outcome:
        """Apply an update about another member."""
        known = self.members.get(update.node_id)
        if known is None:
            return self._add(update, now_ms)
        if update.rank <= known.rank:
            return Outcome.NOTHING
        if update.profile is None and (update.boot, update.edition) != (known.boot, known.edition):
            return Outcome.UNKNOWN
        profile = update.profile or known.profile
        if profile.place != known.profile.place:
            if not self._win_place(profile.place, profile.claim, update.node_id):
                return Outcome.NOTHING
            del self.places[known.profile.place]
            self.places[profile.place] = update.node_id
        self._overwrite(known, update, profile, now_ms)
        return Outcome.CHANGED

    def _overwrite(self, known: Member, update: Update, profile: Profile, now_ms: int) -> None:
        visible = _visible(known)
        self.fingerprint ^= _hash_of(known)
        if update.liveness is not known.liveness:
            known.changed_ms = now_ms
            if (update.liveness <= Liveness.SUSPECT) != known.is_present:
                self._present = None
        if update.boot != known.boot:
            known.heard_ms = 0
        known.boot, known.incarnation, known.liveness = update.boot, update.incarnation, update.liveness
        known.state, known.edition, known.hints, known.profile = update.state, update.edition, update.hints, profile
        self.fingerprint ^= _hash_of(known)
        self.changed_ms = now_ms
        if visible != _visible(known):
            self.version += 1

    def _add(self, update: Update, now_ms: int) -> Outcome:
        if update.profile is None or len(self.members) >= MEMBERS_LIMIT:
            return Outcome.UNKNOWN
        if not self._win_place(update.profile.place, update.profile.claim, update.node_id):
            return Outcome.NOTHING
        member = self.members[update.node_id] = Member(update, update.profile, now_ms)
        self.places[update.profile.place] = update.node_id
        self.fingerprint ^= _hash_of(member)
        self.changed_ms = now_ms
        self.version += 1
        self._present = None
        return Outcome.ADDED

    def _win_place(self, place: Place, claim: int, node_id: int) -> bool:
        """Evict the holder of a place for a node with a higher claim. Return False if the holder keeps it."""
        holder = self.members.get(self.places.get(place, 0))
        if holder is None or holder.node_id == node_id:
            return True
        if (claim, node_id) < (holder.profile.claim, holder.node_id):
            return False
        self.remove(holder)
        self.replaced.append((holder, node_id))
        return True

    def remove(self, member: Member) -> None:
        """Remove a member, and keep no record of it."""
        del self.members[member.node_id]
        del self.places[member.profile.place]
        self.fingerprint ^= _hash_of(member)
        self.version += 1
        self._present = None

    def expire(self, now_ms: int, left_keep_ms: int) -> None:
        """Forget those who left long ago."""
        for member in list(self.members.values()):
            if member.liveness is Liveness.LEFT and now_ms - member.changed_ms > left_keep_ms:
                self.remove(member)

    # -- exchange of whole views ---------------------------------------------------------------------------------------

    def _all(self) -> Iterator[Member]:
        if self.own:
            yield self.own
        yield from self.members.values()

    def entries(self) -> list[Entry]:
        """All that is known, as [id, boot, incarnation, liveness], sorted by id."""
        return sorted([m.node_id, m.boot, m.incarnation, _settled(m.liveness)] for m in self._all())

    def compare(self, low: int, high: int, entries: Iterable[Entry]) -> tuple[list[Update], list[int]]:
        """Compare ids low..high. Return the full records that the peer is missing, and the ids where it is ahead."""
        theirs = {entry[0]: (entry[1], entry[2], entry[3]) for entry in entries}
        newer, wanted = [], []
        for member in self._all():
            if not low <= member.node_id <= high:
                continue
            rank = member.boot, member.incarnation, int(_settled(member.liveness))
            other = theirs.pop(member.node_id, None)
            if other is None or other < rank:
                newer.append(settled_update(member))
            elif other > rank:
                wanted.append(member.node_id)
        return newer, wanted + [node_id for node_id in theirs if low <= node_id <= high]

    def full_update(self, ids: Iterable[int]) -> list[Update]:
        """Return the full records of those of these members that are known."""
        known = {**self.members, **({self.own.node_id: self.own} if self.own else {})}
        return [settled_update(known[node_id]) for node_id in ids if node_id in known]


def _hash_of(member: Member) -> int:
    if member.liveness is Liveness.LEFT:
        return 0
    down = member.liveness is Liveness.DOWN
    packed = b"%d/%d/%d/%d" % (member.node_id, member.boot, member.incarnation, down)
    return int.from_bytes(blake2b(packed, digest_size=8).digest(), "big")


def _visible(member: Member) -> tuple[object, ...]:
    """What readers of a topology see."""
    return member.shown_state, member.liveness is Liveness.LEFT, member.boot, member.profile, member.hints


def _settled(liveness: Liveness) -> Liveness:
    return Liveness.ALIVE if liveness is Liveness.SUSPECT else liveness


def settled_update(member: Member) -> Update:
    """Return a member's full record without suspicion. Accusations travel only as rumours, each with its accuser."""
    update = member.update(full=True)
    return update if update.liveness is not Liveness.SUSPECT else replace(update, liveness=Liveness.ALIVE)


def ranges(entries: list[Entry], size: int) -> list[tuple[int, int, list[Entry]]]:
    """Sorted entries in pieces (low, high, entries) that together cover all ids; at least one piece."""
    pieces: list[tuple[int, int, list[Entry]]] = []
    low = 0
    for start in range(0, max(len(entries), 1), size):
        piece = entries[start : start + size]
        last = start + size >= len(entries)
        high = LARGEST_ID if last else piece[-1][0]
        pieces.append((low, high, piece))
        low = high + 1
    return pieces
