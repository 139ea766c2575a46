"""This node's own record: announces and updates it, refutes suspicions, and yields to another holder of its place.

    starting --joined--> announced <--> withdrawn (another live node has its tokens or its id)
                            |
                            +--leave()--> gone

A place is (datacenter, rack, tokens). A new node asks the cluster before it announces itself, so that it knows whose
place it takes. Its tokens may be held by
  - nobody:                       it announces itself;
  - a node that is down or left, or one at this node's own address (which cannot be there any more):
                                  it takes the place with a higher claim;
  - a node that is listed as alive: it waits, and pings that node. Without an answer, it takes the place once that
                                  node is down. After an answer, this node is a duplicate. It then keeps waiting while
                                  the holder is down, because the holder has the keys and may only be restarting.
A node that announced itself because nobody answered has claim 0 until it agrees with others, so it gives way to one
that was there before.

Not here: other members' records (view.py).

Invariants: only this class changes boot, incarnation and claim of the own record, and only upwards; a record that is
not announced is in no packet and in no fingerprint.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace

from dynomite_mp.enums import NodeState
from dynomite_mp.membership.gossip.failure import LocalHealth, Timings
from dynomite_mp.membership.gossip.post import Happened, Post
from dynomite_mp.membership.gossip.record import Address, Liveness, Member, Profile, Update, tokens_text
from dynomite_mp.membership.gossip.view import View

ASKED_CLAIM = 1
"""Claim of a node that has compared its view with others."""


@dataclass(frozen=True, slots=True)
class Identity:
    """Who this node is when it starts."""

    node_id: int
    boot: int
    profile: Profile
    state: NodeState = NodeState.JOINING
    incarnation: int = 0
    """A process that starts again within one boot begins above all incarnations of its predecessor."""
    new_addresses: tuple[Address, ...] = ()
    """The addresses of its starts since a move that no peer has confirmed."""
    unknown_boot: int = 0
    """From this boot on, a record with any other address may stand for writes that this data_dir is missing."""


class OwnRecord:
    """What this node says of itself."""

    def __init__(self, identity: Identity, view: View, post: Post, timings: Timings, now_ms: int) -> None:
        update = Update(
            identity.node_id, identity.boot, identity.incarnation, Liveness.ALIVE, identity.state, identity.incarnation
        )
        self.member = Member(update, identity.profile, now_ms)
        self._identity = identity
        self._is_clone = False
        self.joined = False
        self.leaving = False
        self.rival = 0
        """The id of another live node that holds this node's place, or 0."""
        self.twin = False
        """A living node elsewhere has this node's id."""
        self.holder: tuple[Address, int] | None = None
        """The address and id of the node that this one waits for."""
        self.has_holder_answered = False
        self.has_map = False
        """A cluster map names this node as a member, so it is no duplicate."""
        self._view = view
        self._post = post
        self._hints_interval_ms = timings.hints_interval_ms
        self._hints: Mapping[int, int] = {}
        self._hints_told_ms = now_ms - timings.hints_interval_ms

    @property
    def node_id(self) -> int:
        return self.member.node_id

    @property
    def announced(self) -> bool:
        return self._view.own is not None

    @property
    def is_duplicate(self) -> bool:
        return (self.has_holder_answered or self._is_clone) and not self.has_map

    # -- announcing and changing ---------------------------------------------------------------------------------------

    def join(self, *, asked: bool) -> None:
        """Finish joining, and announce this node if possible. `asked` is False if no member could be asked."""
        if not self.joined:
            self.joined = True
            if asked:
                self._keep_claim(ASKED_CLAIM)
            self._announce()

    def agree(self) -> None:
        """Record that another member's view equals this one, which proves that no other node holds this place."""
        if self.announced and not self.leaving:
            self._keep_claim(ASKED_CLAIM)

    def _announce(self) -> None:
        if not self.joined or self.rival or self.twin or self.is_duplicate or self.leaving or self.announced:
            return
        self._forget_holder()
        self._view.set_own(self.member)
        self._change(full=True)
        self._post.event(Happened.ANNOUNCED, self.member)

    def _forget_holder(self) -> None:
        self.holder, self.has_holder_answered = None, False

    def _withdraw(self, address: Address, node_id: int) -> None:
        self.holder = address, node_id
        if self.announced:
            self._view.version += 1
        self._view.set_own(None)
        self._post.rumours.forget(self.node_id)

    def _change(self, *, full: bool = False) -> None:
        """Start a new incarnation. `full` includes the profile, if it has changed or others may not know it."""
        member = self.member
        member.incarnation += 1
        if full:
            member.edition = member.incarnation
        self._view.version += 1
        if self.announced:
            self._view.set_own(member)
            self._post.rumours.put(member.update(full=full))

    def set_state(self, state: NodeState) -> None:
        if state is not self.member.state:
            self.member.state = state
            self._change()

    def set_profile(self, profile: Profile) -> None:
        """Change the tokens or the address. The claim is kept."""
        self.member.profile = replace(profile, claim=self.member.profile.claim)
        self._change(full=True)

    def set_hints(self, hints: Mapping[int, int], now_ms: int) -> None:
        """Set the hint counts by node. A change to or from zero is announced at once, other changes periodically."""
        self._hints = {node_id: count for node_id, count in hints.items() if count > 0}
        if self._hints.keys() != self.member.hints.keys():
            self._tell_hints(now_ms)

    def _tell_hints(self, now_ms: int) -> None:
        self._hints_told_ms = now_ms
        self.member.hints = self._hints
        self._change()

    def run(self, now_ms: int) -> None:
        if self._hints != self.member.hints and now_ms >= self.next_due_ms(now_ms):
            self._tell_hints(now_ms)

    def next_due_ms(self, never_ms: int) -> int:
        if self._hints == self.member.hints:
            return never_ms
        return self._hints_told_ms + self._hints_interval_ms

    def leave(self, *, for_good: bool) -> None:
        """Announce that this node has left permanently and holds no tokens, or that it is down until it restarts."""
        self.leaving = True
        self.member.incarnation += 1
        self.member.liveness = Liveness.LEFT if for_good else Liveness.DOWN
        if self.announced:
            self._view.set_own(self.member)
            self._post.rumours.put(self.member.update())

    # -- what others say of this node ----------------------------------------------------------------------------------

    def hear(self, update: Update, health: LocalHealth) -> None:
        """Handle an update about this node: an outdated record, an accusation to refute, or a node with its id."""
        member = self.member
        if update.boot >= self._identity.unknown_boot and self._is_original(update, update.profile):
            self._is_clone = True
            self._meet_twin(update)
            return
        prevails = self._prevails(update)
        if update.profile is not None and update.profile.place == member.profile.place:
            self._keep_claim(update.profile.claim)
        if self.leaving:
            return
        alive = update.liveness <= Liveness.SUSPECT
        if alive and prevails:
            # This may be this node's own record from before it moved. If so, it will soon be declared down.
            self._meet_twin(update)
            return
        if not alive:
            self.twin = False
        if update.rank <= member.rank:
            self._announce()
            return
        if update.boot > member.boot:
            # Only this node raises its boot number, so it has lost the record of an earlier start.
            self._post.event(Happened.BOOT_BEHIND, member, f"the others know boot {update.boot}")
            member.boot = update.boot
        member.incarnation = update.incarnation
        accused = update.liveness is not Liveness.ALIVE
        if not self.announced:
            self._announce()
            return
        self._change(full=not accused)
        if accused:
            health.adjust(+1)
            self._post.stats.refutations += 1
            self._post.event(Happened.REFUTED, member, f"{update.liveness.name.lower()} by {update.by:x}")

    def _is_original(self, update: Update, profile: Profile | None) -> bool:
        """Whether this node is a clone of that member, which keeps its place even while it is down."""
        is_accepted = self.has_map or (self.announced and self.member.profile.claim >= ASKED_CLAIM)
        if is_accepted or not self._identity.new_addresses or profile is None or update.liveness is Liveness.LEFT:
            return False
        return profile.address not in (self.member.profile.address, *self._identity.new_addresses)

    def _prevails(self, update: Update) -> bool:
        """Whether a record with this node's id names another address, and takes precedence over this node's own."""
        own, other = self.member.profile, update.profile
        if other is None or other.address == own.address:
            return False
        return update.rank > self.member.rank or own.claim < ASKED_CLAIM <= other.claim or not self.announced

    def _keep_claim(self, claim: int) -> None:
        """Raise the claim to at least this value, because an earlier run had it or because no node objects."""
        if claim > self.member.profile.claim:
            self.member.profile = replace(self.member.profile, claim=claim)
            if self.announced:
                self._change(full=True)

    def _meet_twin(self, update: Update) -> None:
        assert update.profile is not None
        if not self.twin:
            self.twin = True
            self._withdraw(update.profile.address, update.node_id)
            host, port = update.profile.address
            self._post.event(Happened.TWIN, self.member, f"{host}:{port} has this node's id")

    # -- who has this node's place -------------------------------------------------------------------------------------

    def hear_rival(self, update: Update, profile: Profile) -> bool:
        """Handle an update about another node with this node's place. Return True if the view should store it."""
        own = self.member.profile
        wins = (profile.claim, update.node_id) > (own.claim, self.node_id)
        if (wins or not self.announced) and self._is_original(update, profile):
            self._is_clone = True  # that node has replaced the one that this data_dir belonged to
        if self._frees_place(update.liveness) or profile.address == own.address:
            if wins or not self.announced:
                self._take_place(update.node_id, profile.claim)
            return False
        if self.announced and not wins:
            return False
        if self.rival != update.node_id:
            self.rival = update.node_id
            lost = self.announced
            self._withdraw(profile.address, update.node_id)
            self._post.event_at(
                Happened.PLACE_LOST if lost else Happened.PLACE_TAKEN,
                update.node_id, profile.address, f"{own.dc}/{own.rack} token {tokens_text(own.tokens)}",
            )  # fmt: skip
        return True

    def rival_changed(self) -> None:
        """Check again whether the other holder of this node's place has moved or gone down."""
        rival = self._view.members.get(self.rival)
        if rival is None or rival.profile.place != self.member.profile.place:
            self.rival = 0
            self._forget_holder()
            self._announce()
        elif self._frees_place(rival.liveness):
            self._take_place(rival.node_id, rival.profile.claim)

    def _frees_place(self, liveness: Liveness) -> bool:
        return liveness >= (Liveness.LEFT if self.is_duplicate else Liveness.DOWN)

    def _take_place(self, holder: int, claim: int) -> None:
        own = self.member.profile
        if claim >= own.claim:
            self.member.profile = replace(own, claim=claim + 1)
        known = self._view.members.get(holder)
        if known is not None:
            self._view.remove(known)
            self._post.rumours.forget(holder)
            self._post.event(Happened.REPLACED, known, "by this node")
        if self.rival == holder:
            self.rival = 0
            self._forget_holder()
        if self.announced:
            self._change(full=True)
        else:
            self._announce()
