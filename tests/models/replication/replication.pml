/* Elections, fencing and merging of one shard, as in dynomite_mp/replication/log. README.md explains what is left out.
 *
 * The bounds and the rules of scenarios.py are variables in upper case, which __main__.py declares in parameters.pml.
 * Each step of a replica is one d_step, and any step that is possible may come next. So the model has no timers, and
 * every partition and pause is one of its schedules. Requests are named by their bits: 1 and 2.
 */

#define MAJORITY (RACKS / 2 + 1)
#define REQUESTS (QUORUM_REQUESTS + DC_ONE_REQUESTS)
#define AT_DC_ONE (((1 << DC_ONE_REQUESTS) - 1) << QUORUM_REQUESTS)
#define EPOCHS_MOST 4
#define LENGTH 7 /* Spin reports a log that outgrows it */

#include "parameters.pml"
#include "log.pml"

/* Roles. A replica that is not a LEADER or FOLLOWER may act as an isolated leader at any time. */
#define NO_ROLE 0
#define CANDIDATE 1
#define LEADER 2
#define FOLLOWER 3

/* messages.Contents */
#define EXACT 0
#define AHEAD 1
#define MIXED 2
#define LOST 3

typedef Replica {
    Log log;

    /* The datastore and its record */
    unsigned value : 4;
    unsigned origins : 4;   /* the requests that it does not execute again */
    unsigned contents : 2;
    unsigned clean : 4;     /* it holds exactly the result of the log up to here */

    /* The ballot */
    unsigned epoch : 3;
    bit has_voted;
    bit remembers;
    bit has_unmerged;       /* it has given replies without a majority */
    byte floor;

    /* The role */
    unsigned role : 2;
    unsigned term : 3;      /* of a leader or follower: the leader's epoch */
    unsigned votes : 3;     /* of a candidate: the set of the other voters */
    unsigned covered : 2;   /* of a candidate: how many of them have acknowledged nothing beyond its position */
    unsigned early : 4;     /* of a leader: the last entry whose reply it gave without a majority */
    unsigned joined_at : 4  /* of a follower: the end of the log in the Outline */
}

Replica replica[3];
Log sent[EPOCHS_MOST + 1];    /* the log of each epoch's leader; it stays in the network when the leader is gone */
byte commit[EPOCHS_MOST + 1]; /* the last entry that each epoch's leader has committed */
byte led_by[EPOCHS_MOST + 1];
byte answered;                /* the requests whose clients have had a reply */
byte sends, kills, skipped_writes, datastore_losses, machine_losses;

hidden byte i, j, acknowledged, wanted, has_all, held, covers, own;
hidden int used;

#define me replica[self]
#define OTHER(n) replica[(self + (n)) % RACKS]
#define IS_DIRTY (me.contents != EXACT || me.clean < me.log.last)
#define NEEDS_JOINED_AT (!me.remembers || me.has_unmerged)
#define FOLLOWS(one, which) (one.role == FOLLOWER && one.term == (which))
#define ACCEPTS(which) ((which) >= me.epoch || !FENCING)

/* ---- properties. Each is asserted through a variable of its name, which Spin prints. */

hidden byte one_leader_per_epoch, log_matching, leader_completeness, datastore_matches_log, no_stale_read;
hidden byte applied_once, no_lost_write, election_possible;

#define check(property, condition) property = (condition); assert(property)

/* Sets `acknowledged` as in the replica's status; 255: it does not know. */
inline find_acknowledged(one) {
    find_position(one.log, one.clean);
    acknowledged = (one.remembers -> MAX(one.floor, position) : 255)
}

inline check_replicas() {
    held = 0;
    for (i : 0 .. RACKS - 1) {
        find_shared(replica[i].log, replica[(i + 1) % RACKS].log, replica[(i + 1) % RACKS].log.last);
        for (j : 1 .. shared) {
            check(log_matching, SAME_ENTRY(replica[i].log.at[j - 1], replica[(i + 1) % RACKS].log.at[j - 1]))
        }
        read_log(replica[i].log, 0);
        if
        :: replica[i].contents == EXACT && replica[i].clean == replica[i].log.last ->
            check(datastore_matches_log, replica[i].value == result)
        :: else
        fi;
        held = held | (replica[i].has_unmerged -> logged & AT_DC_ONE : 0)
    }
    skip
}

/* A committed entry is in the log of every later leader. An answered request is in the result of the latest leader's
 * log, or it is `held` by a replica that will hand it over. */
inline check_leaders() {
    for (i : 1 .. EPOCHS) {
        if
        :: sent[i].last ->
            for (j : 1 .. i - 1) {
                find_shared(sent[j], sent[i], sent[i].last);
                check(leader_completeness, shared >= commit[j])
            }
            read_log(sent[i], 0)
        :: else
        fi
    }
    check(no_lost_write, !(answered & ~result & ~held))
}

/* While no storage has been lost, some replica can win a clean election among all replicas. */
inline check_election_possible() {
    has_all = datastore_losses || machine_losses;
    for (i : 0 .. RACKS - 1) {
        find_position(replica[i].log, replica[i].clean);
        wanted = position;
        covers = 0;
        for (j : 0 .. RACKS - 1) {
            find_acknowledged(replica[j]);
            covers = covers + (acknowledged <= wanted)
        }
        has_all = has_all || (replica[i].contents <= AHEAD && covers > RACKS - MAJORITY)
    }
    check(election_possible, has_all)
}

/* ---- parts of steps */

inline set_role(one, new_role, new_term) {
    one.role = new_role;
    one.term = new_term;
    one.votes = 0;
    one.covered = 0;
    one.early = 0;
    one.joined_at = 0
}

inline increment(one, added) {
    if
    :: one.contents != LOST -> check(applied_once, !(one.value & added)); one.value = one.value | added
    :: else
    fi;
    one.origins = one.origins | added
}

inline log_and_send(one, new_kind, new_requests, new_value) {
    append(one.log, one.epoch, new_kind, new_requests, new_value);
    one.clean = one.log.last;
    extend(sent[one.epoch], one.log, one.log.last)
}

/* Leader._note_early */
inline note_early(one) {
    one.has_unmerged = true;
    one.early = (one.role == LEADER -> one.log.last : 0)
}

/* The process ends between the datastore's transaction and the log. LocalCopy._meet_log finds that later. */
inline end_before_log(one) {
    printf("  and is killed before it logs that\n");
    kills++;
    one.contents = (JOURNAL -> MAX(one.contents, AHEAD) : one.contents);
    set_role(one, NO_ROLE, 0)
}

/* ---- elections: Replica._stand, _on_vote_request and _count_votes, and election.verdict */

#define MAY_LEAD (me.contents <= AHEAD || (me.contents == MIXED && !MIXED_CANNOT_LEAD))

#define MAY_VOTE(voter, which) \
    ((which) > voter.epoch || ((which) == voter.epoch && !(voter.has_voted && SINGLE_VOTE)))

inline promise(voter, which) {
    if
    :: (which) > voter.epoch -> set_role(voter, NO_ROLE, 0)
    :: else
    fi;
    voter.epoch = which;
    voter.has_voted = CAMPAIGNS
}

/* Sets `covers`: whether the voter has acknowledged nothing beyond the candidate's position. */
inline compare(voter, candidate) {
    find_acknowledged(voter);
    find_position(candidate.log, candidate.clean);
    covers = acknowledged <= position || !POSITION_CHECK
}

/* Leader._begin */
inline lead() {
    printf("%d leads epoch %d from entry %d\n", self, me.epoch, me.log.last + 1);
    check(one_leader_per_epoch, !sent[me.epoch].last);
    set_role(me, LEADER, me.epoch);
    led_by[me.epoch] = self;
    read_log(me.log, 0);
    if
    :: IS_DIRTY && CHECKPOINT_DIRTY_KEYS ->
        printf("%d checkpoints its key\n", self);
        log_and_send(me, CHECKPOINT, me.origins & ~logged, me.value)
    :: else -> log_and_send(me, EMPTY, 0, 0)
    fi;
    me.contents = EXACT;
    me.remembers = true;
    me.early = (me.has_unmerged -> me.log.last : 0)
}

/* Replicas 1 and 2 start alike, so a run in which 2 wins the first election is the mirror image of another. */
#define IS_MIRROR(one) ((one) == 2 && !sent[2].last && !sent[3].last && !sent[4].last)

inline stand() {
    d_step {
        CAMPAIGNS && me.epoch < EPOCHS && MAY_LEAD ->
        printf("%d stands in epoch %d\n", self, me.epoch + 1);
        promise(me, me.epoch + 1);
        me.role = CANDIDATE
    }
}

inline vote(other) {
    d_step {
        other.role == CANDIDATE && !(other.votes & 1 << self) && MAY_VOTE(me, other.epoch) ->
        printf("%d votes in epoch %d\n", self, other.epoch);
        promise(me, other.epoch);
        compare(me, other);
        other.votes = other.votes | 1 << self;
        other.covered = other.covered + covers
    }
}

/* With two or three racks, one other vote makes a majority. */
inline win() {
    d_step {
        me.role == CANDIDATE && (me.votes || !MAJORITY_VOTE) && !IS_MIRROR(self) ->
        compare(me, me);
        if
        :: me.covered + covers > RACKS - MAJORITY -> lead()
        :: else
        fi
    }
}

/* Without CAMPAIGNS, a successful election is one step. That saves the states that other scenarios have checked. */
inline win_at_once(other) {
    d_step {
        !CAMPAIGNS && MAX(me.epoch, other.epoch) < EPOCHS && MAY_LEAD && !IS_MIRROR(self) ->
        compare(me, me);
        j = covers;
        compare(other, me);
        if
        :: j + covers > RACKS - MAJORITY ->
            j = MAX(me.epoch, other.epoch) + 1;
            promise(me, j);
            promise(other, j);
            lead()
        :: else
        fi
    }
}

/* ---- requests: Batches.execute and Leader._answer. A coordinator may send a request to any leader until it has a
 * reply, and a copy may arrive later still. */

#define IS_REQUEST(request) ((request) < (1 << REQUESTS))
#define MAY_EXECUTE(request) (IS_REQUEST(request) && sends < SENDS && !(me.origins & (request) && ORIGINS_CHECK))
#define MAY_ISOLATE(request) ((request) & AT_DC_ONE)

inline isolate() {
    if
    :: me.role != CANDIDATE -> set_role(me, NO_ROLE, 0)
    :: else
    fi
}

inline reply_early(those) {
    printf("%d answers request %d without a majority\n", self, those);
    answered = answered | those;
    if
    :: HAND_OVER -> note_early(me)
    :: else
    fi
}

/* Sets `wanted` to an isolated term that no log has, as a random number would be. */
inline find_unused_term() {
    used = 0;
    for (k : 0 .. LENGTH - 1) {
        for (i : 0 .. RACKS - 1) { used = used | 1 << replica[i].log.at[k].term }
        for (i : 1 .. EPOCHS) { used = used | 1 << sent[i].at[k].term }
    }
    wanted = ISOLATED;
    do
    :: used & 1 << wanted -> wanted++
    :: else -> break
    od;
    assert(wanted < 16)
}

inline execute(request) {
    if
    :: d_step {
        me.role == LEADER && MAY_EXECUTE(request) ->
        printf("%d executes request %d as entry %d of epoch %d\n", self, request, me.log.last + 1, me.epoch);
        sends++;
        increment(me, request);
        log_and_send(me, INCREMENT, request, 0)
    }
    :: d_step {
        MAY_ISOLATE(request) && MAY_EXECUTE(request) ->
        printf("%d executes request %d as entry %d of an isolated leader\n", self, request, me.log.last + 1);
        sends++;
        isolate();
        increment(me, request);
        me.clean = me.clean + !IS_DIRTY;
        find_unused_term();
        append(me.log, wanted, INCREMENT, request, 0);
        reply_early(request)
    }
    :: d_step {
        (me.role == LEADER || MAY_ISOLATE(request)) && MAY_EXECUTE(request) && kills < KILLS ->
        printf("%d executes request %d\n", self, request);
        sends++;
        increment(me, request);
        end_before_log(me)
    }
    fi
}

/* A degraded leader answers at DC_ONE without a majority. An isolated leader does so too when a request comes again and
 * its log has the reply. All other replies are given with the commit. */
#define MAY_ANSWER_EARLY (COMMIT_BEFORE_REPLY || me.role != LEADER -> AT_DC_ONE : 255)

inline answer_early() {
    d_step {
        MAY_ANSWER_EARLY && (me.role == LEADER -> commit[me.epoch] < me.log.last : sends < SENDS) ->
        read_log(me.log, 0);
        wanted = answerable & MAY_ANSWER_EARLY;
        if
        :: wanted && me.role == LEADER -> reply_early(wanted)
        :: wanted && me.role != LEADER -> sends++; isolate(); reply_early(wanted)
        :: else
        fi
    }
}

/* A quorum read, or a write that changes nothing. A follower confirms the epoch after the request has come. */
inline read() {
    d_step {
        me.role == LEADER && commit[me.epoch] == me.log.last &&
        (FOLLOWS(OTHER(1), me.epoch) || FOLLOWS(OTHER(RACKS - 1), me.epoch) || !READ_ROUND) ->
        printf("%d answers a quorum read in epoch %d\n", self, me.epoch);
        check(no_stale_read, !(answered & ~AT_DC_ONE & ~me.value))
    }
}

/* ---- followers: Follower._match, and HandOver with Batches._add_merged */

/* Sets `shared`, and `own` to the requests behind it that this replica must hand over. */
inline find_own(other, seq) {
    find_shared(me.log, other, seq);
    read_log(me.log, shared);
    own = (me.has_unmerged -> logged & AT_DC_ONE : 0)
}

inline enter(which) {
    me.has_voted = me.has_voted && (which) <= me.epoch;
    me.epoch = MAX(me.epoch, which)
}

/* The follower has an Outline that ends at `seq`, and has nothing more to hand over. */
inline join(which, seq) {
    printf("%d follows epoch %d; the logs are equal up to entry %d\n", self, which, shared);
    enter(which);
    set_role(me, FOLLOWER, which);
    me.has_unmerged = me.has_unmerged && KEEP_UNTIL_COMMIT &&
        (KEEP_AFTER_ROLLBACK || (shared == me.log.last && me.contents != LOST));
    me.joined_at = (NEEDS_JOINED_AT -> seq : 0);
    if
    :: me.contents == LOST ->
        printf("%d starts a full sync\n", self);
        truncate(me.log, 0);
        extend(me.log, sent[which], seq);
        me.origins = 0
    :: me.contents != LOST && shared < me.log.last ->
        printf("%d rolls back\n", self);
        truncate(me.log, shared);
        me.clean = MIN(me.clean, shared);
        me.contents = (RELOAD_ROLLED_BACK -> MAX(me.contents, AHEAD) : me.contents)
    :: else
    fi
}

#define MAY_FOLLOW(which) ((which) <= EPOCHS && sent[which].last && ACCEPTS(which) && led_by[which] != self)

/* Joining needs nothing from the leader but an Outline, which may arrive when the leader is gone. Without
 * FRESH_OUTLINE, one from before the leader's last entry may arrive too. */
inline follow(which) {
    if
    :: d_step {
        MAY_FOLLOW(which) && !FOLLOWS(me, which) ->
        find_own(sent[which], sent[which].last);
        if
        :: !own -> join(which, sent[which].last)
        :: else
        fi
    }
    :: d_step {
        !FRESH_OUTLINE && MAY_FOLLOW(which) && !me.has_unmerged &&
        sent[which].last > 1 && sent[which].at[sent[which].last - 2].term == which ->
        printf("%d gets an old Outline\n", self);
        find_shared(me.log, sent[which], sent[which].last - 1);
        join(which, sent[which].last - 1)
    }
    fi
}

/* A request that only a CHECKPOINT names is logged without a write, so that the leader can hand it over in its turn. */
inline merge(leader, is_killed) {
    if
    :: checkpointed & wanted && CHECKPOINTED_IDS -> log_and_send(leader, INCLUDED, wanted, 0)
    :: else ->
        increment(leader, wanted);
        if
        :: is_killed -> end_before_log(leader)
        :: else -> log_and_send(leader, INCREMENT, wanted, 0)
        fi
    fi
}

/* One step of a hand-over: the leader merges the next request, or replies that it has all. It may be killed before it
 * logs the request. Its reply cannot wait for a commit, because this follower may be the only one. */
inline hand_over(leader, is_killed) {
    d_step {
        me.has_unmerged && leader.role == LEADER && ACCEPTS(leader.epoch) && !FOLLOWS(me, leader.epoch) &&
        kills + is_killed <= KILLS ->
        find_own(leader.log, leader.log.last);
        read_log(leader.log, (IDS_BEFORE_FORK -> 0 : shared));
        wanted = own & ~(MERGE_BY_ID -> logged : 0) & ~(LOG_CHECKPOINTED -> 0 : checkpointed);
        wanted = wanted & -wanted; /* one at a time; increments commute */
        if
        :: wanted ->
            printf("the leader of epoch %d merges request %d of %d\n", leader.epoch, wanted, self);
            enter(leader.epoch);
            set_role(me, NO_ROLE, 0);
            merge(leader, is_killed)
        :: !wanted && own ->
            if
            :: commit[leader.epoch] < leader.log.last && LEADER_TAKES_OVER -> note_early(leader)
            :: else
            fi;
            join(leader.epoch, leader.log.last)
        :: else
        fi
    }
}

inline apply(is_skipped, is_killed) {
    d_step {
        me.role == FOLLOWER && me.log.last < sent[me.term].last && kills + is_killed <= KILLS &&
        (!is_skipped || (skipped_writes < SKIPPED_WRITES && sent[me.term].at[me.log.last].kind == INCREMENT)) ->
        printf("%d applies entry %d\n", self, me.log.last + 1);
        j = me.log.last;
        me.contents = (me.contents == AHEAD -> MIXED : me.contents);
        if
        :: is_skipped -> printf("%d cannot apply its write, so the key is dirty\n", self); skipped_writes++
        :: !is_skipped && !IS_DIRTY && sent[me.term].at[j].kind == INCREMENT ->
            increment(me, sent[me.term].at[j].requests)
        :: !is_skipped && !IS_DIRTY && sent[me.term].at[j].kind == CHECKPOINT -> me.value = sent[me.term].at[j].value
        :: else
        fi;
        me.origins = me.origins | sent[me.term].at[j].requests;
        if
        :: is_killed -> end_before_log(me)
        :: else -> me.clean = me.clean + (!is_skipped && !IS_DIRTY); extend(me.log, sent[me.term], j + 1)
        fi
    }
}

/* A key reload, or the end of a full sync: Values that the leader read just after the follower's last entry. */
inline reload() {
    d_step {
        me.role == FOLLOWER && IS_DIRTY && me.log.last && me.log.at[me.log.last - 1].term == me.term ->
        printf("%d reloads its key\n", self);
        read_log(me.log, 0);
        me.value = result;
        me.origins = logged | checkpointed;
        me.contents = EXACT;
        me.clean = me.log.last
    }
}

/* An Ack reaches the leader, with whom the follower is a majority: Leader._advance and _commit. */
#define ACKED (ACK_ONLY_CLEAN -> me.clean : me.log.last)

inline acknowledge(leader) {
    d_step {
        leader.role == LEADER && FOLLOWS(me, leader.epoch) && ACKED > commit[leader.epoch] &&
        (me.log.at[ACKED - 1].term == leader.epoch || !OWN_EPOCH_COMMIT) ->
        printf("the leader of epoch %d commits entry %d, which %d has\n", leader.epoch, ACKED, self);
        commit[leader.epoch] = ACKED;
        if
        :: ACKED == leader.log.last -> read_log(leader.log, 0); answered = answered | answerable
        :: else
        fi
    }
}

/* Leader._commit and Follower._note_commit */
inline note_commit() {
    if
    :: d_step {
        me.has_unmerged && me.role >= LEADER && MIN(commit[me.term], me.log.last) >= MAX(me.early, me.joined_at) ->
        printf("%d has nothing more to hand over\n", self);
        me.has_unmerged = false;
        me.early = 0;
        me.joined_at = (NEEDS_JOINED_AT -> me.joined_at : 0)
    }
    :: d_step {
        me.role == FOLLOWER && !me.remembers && me.clean >= me.joined_at ->
        printf("%d has caught up\n", self);
        me.remembers = true;
        me.joined_at = (NEEDS_JOINED_AT -> me.joined_at : 0)
    }
    fi
}

/* ---- lost storage: LocalCopy.mark_lost and _replay, and Replica._follow_epochs */

inline go_back(seq) {
    set_role(me, NO_ROLE, 0);
    j = seq;
    truncate(me.log, j);
    read_log(me.log, 0);
    me.origins = logged | checkpointed;
    me.value = result;
    me.clean = j
}

inline note_floor() {
    datastore_losses++;
    find_position(me.log, me.log.last);
    me.floor = (FLOOR -> MAX(me.floor, position) : 0)
}

inline lose_datastore() {
    if
    :: d_step {
        datastore_losses < DATASTORE_LOSSES ->
        printf("%d restarts with an empty datastore\n", self);
        note_floor();
        set_role(me, NO_ROLE, 0);
        me.contents = LOST;
        me.value = 0;
        me.origins = 0;
        me.clean = 0
    }
    :: d_step {
        datastore_losses < DATASTORE_LOSSES && !IS_DIRTY && !me.has_unmerged && me.log.last ->
        printf("%d finds its datastore without entry %d, and cannot replay it\n", self, me.log.last);
        note_floor();
        go_back(me.log.last - 1)
    }
    fi
}

inline lose_machine() {
    if
    :: d_step {
        machine_losses < MACHINE_LOSSES && !IS_DIRTY && me.log.last ->
        printf("%d loses power, and with it entry %d\n", self, me.log.last);
        machine_losses++;
        me.remembers = !CATCH_UP_FIRST;
        go_back(me.log.last - 1)
    }
    :: d_step {
        machine_losses < MACHINE_LOSSES ->
        printf("%d starts on a new disk\n", self);
        machine_losses++;
        me.remembers = !CATCH_UP_FIRST;
        go_back(0);
        me.contents = EXACT;
        me.floor = 0;
        me.has_unmerged = false;
        me.epoch = (EPOCH_RECOVERY -> MAX(OTHER(1).epoch, OTHER(RACKS - 1).epoch) : OTHER(1).epoch);
        me.has_voted = CAMPAIGNS
    }
    fi
}

proctype run_replica(byte self) {
    do
    :: stand() :: vote(OTHER(1)) :: vote(OTHER(RACKS - 1)) :: win()
    :: win_at_once(OTHER(1)) :: win_at_once(OTHER(RACKS - 1))
    :: execute(1) :: execute(2) :: answer_early() :: read()
    :: follow(1) :: follow(2) :: follow(3) :: follow(4)
    :: hand_over(OTHER(1), false) :: hand_over(OTHER(RACKS - 1), false)
    :: hand_over(OTHER(1), true) :: hand_over(OTHER(RACKS - 1), true)
    :: apply(false, false) :: apply(true, false) :: apply(false, true) :: reload()
    :: acknowledge(OTHER(1)) :: acknowledge(OTHER(RACKS - 1)) :: note_commit()
    :: lose_datastore() :: lose_machine()
    od
}

/* Spin tries the newest process first, so a trace ends at the first state that violates a property. */
proctype check_state() {
    do
    :: d_step { check_replicas(); check_leaders(); check_election_possible() }
    od
}

/* At the start, replica 0 has won the first election, and all replicas have its first entry. */
init {
    atomic {
        d_step {
            read_parameters();
            append(sent[1], 1, EMPTY, 0, 0);
            commit[1] = 1;
            for (i : 0 .. RACKS - 1) {
                extend(replica[i].log, sent[1], 1);
                replica[i].clean = 1;
                replica[i].epoch = 1;
                replica[i].has_voted = CAMPAIGNS;
                replica[i].remembers = true;
                replica[i].role = (i -> FOLLOWER : LEADER);
                replica[i].term = 1
            }
            skip
        }
        run run_replica(0);
        run run_replica(1);
        if
        :: RACKS == 3 -> run run_replica(2)
        :: else
        fi;
        run check_state()
    }
}
