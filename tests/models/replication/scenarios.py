"""The bounds within which Spin searches, and the rules of the protocol that it must find necessary."""

from typing import Final, NamedTuple


class Bounds(NamedTuple):
    """Each field is a variable of replication.pml, in upper case."""

    racks: int = 3
    epochs: int = 3
    """The highest epoch, at most 4. A run starts in epoch 1."""
    campaigns: bool = False
    """Standing, each vote and winning are separate steps. Otherwise an election is one step."""
    quorum_requests: int = 0
    dc_one_requests: int = 0
    """The model has at most two requests of both kinds together."""
    sends: int = 2
    """How often requests reach a leader, including those that are sent again."""
    kills: int = 0
    """Kills between the datastore's transaction and the log. A kill at another time needs no step of its own."""
    skipped_writes: int = 0
    """Writes that a follower logs and cannot apply."""
    datastore_losses: int = 0
    machine_losses: int = 0
    """Power failures and new disks."""


class RecoveryBounds(NamedTuple):
    """Each field is a variable of recovery.pml, in upper case."""

    racks: int = 3
    starts_new: bool = False
    """No replica has a log yet. Otherwise a run starts in epoch 1."""
    elections: int = 2
    """How often a replica stands, at most 3."""
    writes: int = 1
    """Entries besides the first one of each leader."""
    orders: int = 0
    """Whether an operator declares members lost: 0 or 1."""
    faults: int = 2
    """Of the following kinds together."""
    loses_tails: bool = False
    """Power failures, and logs that are cut at a damaged entry."""
    loses_disks: bool = False
    restores_copies: bool = False
    loses_datastores: bool = False


AnyBounds = Bounds | RecoveryBounds
MODELS: Final[dict[type[AnyBounds], str]] = {Bounds: "replication.pml", RecoveryBounds: "recovery.pml"}


class Rule(NamedTuple):
    scenario: str
    """It passes with the rule, and must fail without it."""
    statement: str


ALL_LOSSES: Final = {"loses_tails": True, "loses_disks": True, "restores_copies": True, "loses_datastores": True}

# The largest come first, so that the searches end at about the same time.
SCENARIOS: Final[dict[str, AnyBounds]] = {
    "three-elections-merge": Bounds(epochs=4, dc_one_requests=1, sends=1),
    "both-levels": Bounds(quorum_requests=1, dc_one_requests=1),
    "merge-two-writes": Bounds(racks=2, dc_one_requests=2, sends=3, kills=1),
    "merge-datastore-loss": Bounds(dc_one_requests=1, sends=1, datastore_losses=1),
    "merge-kill": Bounds(dc_one_requests=1, sends=1, kills=1),
    "merge": Bounds(dc_one_requests=1),
    "elections": Bounds(epochs=4, campaigns=True, quorum_requests=1, sends=1),
    "machine-loss": Bounds(campaigns=True, quorum_requests=1, sends=1, machine_losses=1),
    "datastore-loss": Bounds(campaigns=True, quorum_requests=1, datastore_losses=1),
    "dirty-keys": Bounds(quorum_requests=1, kills=1, skipped_writes=1),
    "two-racks": Bounds(racks=2, campaigns=True, dc_one_requests=1, datastore_losses=1),
    "two-racks-machine-loss": Bounds(racks=2, epochs=4, campaigns=True, quorum_requests=1, machine_losses=1),
    "forgetting-two-elections": RecoveryBounds(writes=0, **ALL_LOSSES),
    "declared-lost": RecoveryBounds(writes=0, orders=1, faults=0),
    "declared-lost-new-disk": RecoveryBounds(elections=1, orders=1, faults=1, loses_disks=True),
    "forgetting": RecoveryBounds(elections=1, **ALL_LOSSES),
    "older-copy": RecoveryBounds(faults=1, restores_copies=True),
    "founding": RecoveryBounds(starts_new=True, writes=0, **ALL_LOSSES),
    "two-racks-founding": RecoveryBounds(racks=2, starts_new=True, **ALL_LOSSES),
}

RULES: Final = {
    # Elections
    "SINGLE_VOTE": Rule("elections", "A replica votes once in each epoch."),
    "MAJORITY_VOTE": Rule("two-racks", "A leader needs the votes of a majority."),
    "POSITION_CHECK": Rule("elections", "A leader is not behind what its voters have acknowledged."),
    "FROZEN_POSITION": Rule("both-levels", "The entries of an isolated leader do not raise its position."),
    "MIXED_CANNOT_LEAD": Rule("merge-two-writes", "A replica that applied entries while it was ahead cannot lead."),
    # Fencing and commit
    "FENCING": Rule("elections", "A replica ignores the leaders of earlier epochs."),
    "COMMIT_BEFORE_REPLY": Rule("elections", "A reply at a quorum level waits for the commit."),
    "OWN_EPOCH_COMMIT": Rule("elections", "A leader commits only by an entry of its own epoch."),
    "READ_ROUND": Rule("elections", "A majority confirms the epoch before a quorum read is answered."),
    "FRESH_OUTLINE": Rule("elections", "A follower matches its log only with the Outline that it has asked for."),
    "ORIGINS_CHECK": Rule("dirty-keys", "A leader does not execute a request that its stored position contains."),
    # Lost storage
    "FLOOR": Rule("datastore-loss", "A replica whose datastore lost writes votes by what it has acknowledged."),
    "CATCH_UP_FIRST": Rule("machine-loss", "After a machine failure, a vote vouches for nothing until catch-up."),
    "EPOCH_RECOVERY": Rule("machine-loss", "A replica on a new disk learns the highest epoch before it votes."),
    # A datastore that differs from its log
    "JOURNAL": Rule("dirty-keys", "The stored position shows that the datastore is ahead of the log."),
    "CHECKPOINT_DIRTY_KEYS": Rule("dirty-keys", "A new leader logs its values of its dirty keys."),
    "FORGET_CHECKPOINTED": Rule("dirty-keys", "A stored reply is not given once its key has been checkpointed."),
    "ACK_ONLY_CLEAN": Rule("dirty-keys", "An entry that a follower could not apply counts towards no commit."),
    "RELOAD_ROLLED_BACK": Rule("dirty-keys", "A follower reloads the keys of the entries that it rolls back."),
    # Merging
    "HAND_OVER": Rule("merge", "Entries that were answered without a majority are handed to the next leader."),
    "MERGE_BY_ID": Rule("merge", "A merge skips the requests that the leader's log has."),
    "IDS_BEFORE_FORK": Rule("two-racks", "A merge also skips the requests from before the logs diverged."),
    "CHECKPOINTED_IDS": Rule("merge-two-writes", "A merge does not execute a request that a checkpoint contains."),
    "LOG_CHECKPOINTED": Rule("merge-kill", "A merge logs a checkpointed request, for a later hand-over."),
    "LEADER_TAKES_OVER": Rule("merge", "A leader hands over the merged entries that it has not committed."),
    "KEEP_UNTIL_COMMIT": Rule("three-elections-merge", "A follower forgets its unmerged entries only at a commit."),
    "KEEP_AFTER_ROLLBACK": Rule("three-elections-merge", "Unmerged entries are remembered after a rollback."),
    # Replicas that forget
    "DOUBT_LOST_TAIL": Rule("forgetting", "A replica counts in no clean election after a power failure or a cut log."),
    "DOUBT_NEW_DISK": Rule("forgetting", "A replica on a new disk counts in no clean election."),
    "DOUBT_COPY": Rule("older-copy", "A replica whose files are copies counts in no clean election."),
    "WHOLE_LOG_TO_COUNT": Rule("forgetting", "A replica that forgot counts again only when it has caught up."),
    "KEEP_POSITION": Rule("forgetting", "A replica that forgot keeps the position that it can verify."),
    "COPY_ASKS_EPOCH": Rule("older-copy", "A replica whose files are copies learns the highest epoch again."),
    "MEMBER_TO_FOLLOW": Rule("older-copy", "A replica follows no leader until it has learnt the highest epoch."),
    "WHOLE_TO_LEAD": Rule("forgetting", "A replica that has lost its datastore wins no clean election."),
    "VOTE_WITHOUT_DATASTORE": Rule("forgetting", "A replica that has lost only its datastore counts as a voter."),
    # Unclean elections
    "WAIT_FOR_ALL": Rule("forgetting", "An unclean election waits for all replicas."),
    "BEST_LEADS": Rule("forgetting", "The highest verified position wins an unclean election."),
    "KEEP_NEWER_KEYS": Rule("forgetting", "No replica wins while keys without a position may be newer."),
    "DECISION_ENDS": Rule("declared-lost", "A decision ends for a member that is reachable again."),
    "LOST_JOINS_ANEW": Rule("declared-lost-new-disk", "A lost member counts only when all have ended the decision."),
    "SKIP_EPOCHS": Rule("declared-lost", "An election without lost members skips the epochs that those may use."),
    # Founding
    "FOUND_BY_ALL": Rule("founding", "A first election waits for all replicas."),
    "ONLY_FIRST_ENDS_DOUBT": Rule("founding", "A new replica counts without catch-up only in a first election."),
    "ID_OF_FIRST_ENTRY": Rule("founding", "All leaders whose logs have the same first entry choose the same log id."),
}

# The protocol does lose a write in these; README.md says when. The runs keep those statements true.
LIMITS: Final[dict[str, AnyBounds]] = {
    "skipped-early-write": Bounds(racks=2, dc_one_requests=1, sends=1, skipped_writes=1),
}
