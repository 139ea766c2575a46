/* Founding a log, and elections among replicas that forget, as in dynomite_mp/replication/log. README.md explains what is
 * left out. The bounds and the rules are variables in upper case, as in replication.pml.
 *
 * A leader makes at most two entries, so a log is a bit mask with two bits for each epoch. The highest bit is the log's
 * position, and logs with the same position are equal. So comparing two masks compares their positions; 0 is START.
 *
 * A set of replicas is a bit mask too. The hidden variables are scratch space within one d_step.
 */

#include "parameters.pml"

#define MAX(a, b) ((a) > (b) -> (a) : (b))
#define MIN(a, b) ((a) < (b) -> (a) : (b))
#define LOWEST(mask) ((mask) & -(mask))

#define MAJORITY (RACKS / 2 + 1)
#define ALL ((1 << RACKS) - 1)
#define HAS(set, one) (((set) >> (one)) & 1)
#define COUNT(set) (HAS(set, 0) + HAS(set, 1) + HAS(set, 2))

#define FIRST_ENTRY(epoch) (1 << 2 * (epoch))
#define FENCE_EPOCHS 4 /* more than a scenario has elections */

/* election.Verdict */
#define NO 0
#define CLEAN 1
#define FIRST 2
#define UNCLEAN 3

typedef Replica {
    int log;              /* the entries whose writes its datastore has */

    /* The ballot */
    int floor;
    byte log_id;
    unsigned epoch : 4;
    bit is_member;
    bit remembers;
    unsigned serial : 3;  /* of its Decision */
    unsigned lost : 3;    /* the members that this Decision declares lost */

    bit has_no_position;  /* Contents.LOST; with a `log`, it is Remains.KEYS */
    bit is_leader
}

Replica replica[3];
byte elections, writes, faults, orders;

/* Only the properties read these. */
int committed;      /* without the entries that an unclean election has given up */
byte declared;      /* the members that the operator has declared lost, until `ordered` counts them again */
byte ordered;       /* the replica that took the order */
byte fence;         /* the highest epoch that was won without such members */
bit has_forgotten;  /* some replica has lost a part of its files */

hidden byte i, j, present, highest, newest, outcome, covered, clean_winners, are_new, are_all, is_best, is_first, known;
hidden byte joining, listed, may_join, skips;
hidden int logged, held, furthest, own, theirs;

#define me replica[self]
#define POSITION(one) (one.has_no_position || (!one.remembers && !KEEP_POSITION) -> 0 : one.log)
#define REACH(one) (one.has_no_position && one.log -> one.floor : 0)
#define ACKNOWLEDGED(one) MAX(one.floor, POSITION(one))
#define IS_NEW(one) (!one.log_id && !one.log && !(one.remembers && one.floor))
#define IS_OTHER_LOG(a, b) (a.log_id && b.log_id && a.log_id != b.log_id)

/* ---- properties. Each is asserted through a variable of its name, which Spin prints. */

hidden byte one_leader_per_epoch, clean_keeps_committed, unclean_keeps_surviving, one_log, clean_if_possible;

#define check(property, condition) property = (condition); assert(property)

/* Replica `self` has won with the verdict `outcome`. */
inline check_winner() {
    logged = 0;
    held = 0;
    furthest = 0;
    for (i : 0 .. RACKS - 1) {
        logged = logged | replica[i].log;
        held = held | (HAS(declared, i) -> 0 : replica[i].log);
        furthest = MAX(furthest, MAX(replica[i].floor, replica[i].log))
    }
    if
    :: outcome == CLEAN -> check(clean_keeps_committed, !(committed & ~me.log) || me.epoch < fence)
    :: outcome == FIRST -> check(one_log, !(held & (committed | FIRST_ENTRY(me.epoch))))
    :: outcome == UNCLEAN ->
        check(unclean_keeps_surviving, !(committed & held & ~me.log));
        check(clean_if_possible, has_forgotten || orders || POSITION(me) < furthest)
    fi;
    check(one_leader_per_epoch, !(logged & FIRST_ENTRY(me.epoch)));
    committed = (outcome == CLEAN -> committed : committed & me.log)
}

/* No replica can notice that an entry is lost if every replica has forgotten its epoch. */
inline drop_forgotten_epochs() {
    highest = 0;
    for (i : 0 .. RACKS - 1) { highest = MAX(highest, replica[i].epoch) }
    committed = committed & (FIRST_ENTRY(highest + 1) - 1)
}

/* ---- heartbeats: Replica.statuses, _update_decision and _follow_epochs */

inline enter(one, which) {
    one.is_leader = one.is_leader && (which) == one.epoch;
    one.epoch = which
}

/* Sets `may_join` as election.may_join does. */
inline find_joining(who, excused) {
    may_join = COUNT(present & ~excused) - 1 > RACKS - MAJORITY || (present | excused) == ALL;
    for (i : 0 .. RACKS - 1) {
        may_join = may_join && !(i != who && HAS(present & ~excused, i) && HAS(replica[i].lost, who) && LOST_JOINS_ANEW)
    }
    skip
}

/* Sets `present` to the replicas whose statuses replica `who` now has, itself included. */
inline hear(who, set) {
    present = 0;
    newest = 0;
    joining = 0;
    for (i : 0 .. RACKS - 1) {
        if
        :: i == who || (HAS(set, i) && !IS_OTHER_LOG(replica[who], replica[i])) ->
            present = present | 1 << i;
            newest = MAX(newest, replica[i].serial * 8 + replica[i].lost);
            joining = joining | (!replica[i].is_member || !LOST_JOINS_ANEW) << i
        :: else
        fi
    }
    listed = ALL;
    for (i : 0 .. RACKS - 1) {
        listed = listed & (HAS(present, i) && replica[i].serial == newest / 8 -> replica[i].lost : ALL)
    }
    if
    :: HAS(newest, who) && replica[who].is_member && LOST_JOINS_ANEW ->
        replica[who].is_member = false;
        replica[who].remembers = false;
        replica[who].is_leader = false;
        replica[who].serial = 0;
        replica[who].lost = 0
    :: else
    fi;
    listed = listed & ~((DECISION_ENDS -> joining : 0) | 1 << who);
    find_joining(who, listed);
    if
    :: replica[who].is_member || !(listed & ~replica[who].lost) || may_join || !LOST_JOINS_ANEW ->
        replica[who].lost = listed;
        replica[who].serial = newest / 8 + (listed != (newest & ALL))
    :: else
    fi;
    present = present & ~(DECISION_ENDS -> replica[who].lost : 0);
    highest = 0;
    known = 0;
    for (i : 0 .. RACKS - 1) {
        highest = MAX(highest, HAS(present, i) * replica[i].epoch);
        known = MAX(known, HAS(present, i) * replica[i].log_id)
    }
    find_joining(who, replica[who].lost);
    if
    :: replica[who].is_member || may_join ->
        enter(replica[who], highest);
        replica[who].is_member = true;
        replica[who].log_id = known
    :: else
    fi;
    for (i : 0 .. RACKS - 1) {
        declared = declared & ~((replica[i].is_member && replica[ordered].serial && !HAS(replica[ordered].lost, i)) << i)
    }
    ordered = (declared -> ordered : 0)
}

inline listen() {
    d_step {
        printf("%d hears the set %d\n", self, seen);
        hear(self, seen);
        seen = 0
    }
}

/* ---- elections */

/* Sets `clean_winners` to the replicas for which election._has_all holds. */
inline find_clean_winners(set) {
    clean_winners = 0;
    for (i : 0 .. RACKS - 1) {
        own = (WHOLE_TO_LEAD -> POSITION(replica[i]) : ACKNOWLEDGED(replica[i]));
        covered = 0;
        for (j : 0 .. RACKS - 1) {
            covered = covered + (HAS(set, j) && replica[j].remembers && ACKNOWLEDGED(replica[j]) <= own)
        }
        if
        :: HAS(set, i) && !(replica[i].has_no_position && WHOLE_TO_LEAD) && COUNT(set) >= MAJORITY &&
           covered > RACKS - MAJORITY ->
            clean_winners = clean_winners | 1 << i
        :: else
        fi
    }
    skip
}

/* Sets `outcome` to election.verdict for replica `self`. */
inline judge(set) {
    find_clean_winners(set);
    are_new = true;
    is_best = true;
    for (i : 0 .. RACKS - 1) {
        if
        :: HAS(set, i) ->
            are_new = are_new && IS_NEW(replica[i]);
            is_best = is_best && (POSITION(replica[i]) <= POSITION(me) || !BEST_LEADS);
            is_best = is_best && (REACH(replica[i]) <= MAX(REACH(me), POSITION(me)) || !KEEP_NEWER_KEYS)
        :: else
        fi
    }
    are_all = (set | me.lost) == ALL || (COUNT(set) >= MAJORITY && !(are_new -> FOUND_BY_ALL : WAIT_FOR_ALL));
    if
    :: are_new -> outcome = (are_all || HAS(clean_winners, self) -> FIRST : NO)
    :: !are_new && HAS(clean_winners, self) -> outcome = CLEAN
    :: else -> outcome = (are_all && !clean_winners && is_best -> UNCLEAN : NO)
    fi
}

/* Replica._stand and _on_vote_request. Sets `present` to those of the set that vote. */
inline collect_votes(set) {
    present = 0;
    for (i : 0 .. RACKS - 1) {
        is_first = (ONLY_FIRST_ENDS_DOUBT -> outcome == FIRST : !POSITION(me)) && IS_NEW(replica[i]);
        if
        :: HAS(set, i) && (replica[i].is_member || is_first) && replica[i].epoch < highest &&
           !IS_OTHER_LOG(me, replica[i]) && !HAS(me.lost, i) && !HAS(replica[i].lost, self) ->
            present = present | 1 << i;
            enter(replica[i], highest);
            replica[i].is_member = true;
            replica[i].remembers = replica[i].remembers || is_first
        :: else
        fi
    }
    skip
}

/* Replica._count_votes and Leader._begin */
inline lead() {
    if
    :: outcome == CLEAN -> printf("%d wins a clean election\n", self)
    :: outcome == FIRST -> printf("%d wins a first election\n", self)
    :: outcome == UNCLEAN -> printf("%d wins an unclean election\n", self)
    fi;
    check_winner();
    fence = (outcome != CLEAN && me.lost -> MAX(fence, me.epoch) : fence);
    me.log = me.log | FIRST_ENTRY(me.epoch);
    me.has_no_position = false;
    me.remembers = true;
    me.is_leader = true
}

/* election.may_repeat_epoch. The random part of the skip is left out. */
#define REMEMBERING (replica[0].remembers | replica[1].remembers << 1 | replica[2].remembers << 2)
#define MAY_REPEAT_EPOCH(set) (COUNT((set) & REMEMBERING) <= RACKS - MAJORITY)

/* The pre-vote is among `seen`, and the request for votes reaches `asked`. The votes may get lost. */
inline campaign(are_counted) {
    d_step {
        hear(self, seen);
        judge(present);
        if
        :: outcome && (me.is_member || IS_NEW(me)) ->
            elections++;
            skips = SKIP_EPOCHS && ((outcome != CLEAN && me.lost) || (outcome == UNCLEAN && MAY_REPEAT_EPOCH(present)));
            highest = highest + (skips -> FENCE_EPOCHS : 1);
            collect_votes(asked);
            printf("%d hears the set %d, stands in epoch %d, and the set %d votes\n", self, seen, me.epoch, present);
            judge(present);
            if
            :: outcome && are_counted -> lead()
            :: else
            fi
        :: else -> printf("%d hears the set %d\n", self, seen)
        fi;
        seen = 0;
        asked = 0
    }
}

/* ---- entries */

inline write() {
    d_step {
        me.is_leader && writes < WRITES && me.log < 2 * FIRST_ENTRY(me.epoch) ->
        printf("%d makes a second entry in epoch %d\n", self, me.epoch);
        writes++;
        me.log = me.log | 2 * FIRST_ENTRY(me.epoch)
    }
}

/* Follower._match, _apply and _note_commit: it rolls back and applies one entry, or it makes a full sync. An entry of the
 * leader's epoch counts as committed from here on, because the Ack may arrive at any later time. */
inline follow(other) {
    d_step {
        replica[other].is_leader && !IS_OTHER_LOG(me, replica[other]) ->
        hear(self, 1 << other);
        if
        :: HAS(present, other) && me.epoch == replica[other].epoch && (me.is_member || !MEMBER_TO_FOLLOW) ->
            printf("%d takes an entry from %d, the leader of epoch %d\n", self, other, me.epoch);
            theirs = replica[other].log;
            me.log = (me.has_no_position -> theirs : (me.log & theirs) | LOWEST(theirs & ~me.log));
            me.has_no_position = false;
            me.remembers = me.remembers || me.log == theirs || !WHOLE_LOG_TO_COUNT;
            committed = committed | (me.log & FIRST_ENTRY(me.epoch) && me.epoch >= fence -> me.log : 0)
        :: else -> printf("%d hears the set %d\n", self, 1 << other)
        fi
    }
}

/* Leader._commit. A random id is modelled as the leader's epoch, and the id of a first entry as that entry's epoch. */
inline name_log() {
    d_step {
        me.is_leader && !me.log_id && committed & FIRST_ENTRY(me.epoch) ->
        me.log_id = 1;
        do
        :: (ID_OF_FIRST_ENTRY -> !(me.log & FIRST_ENTRY(me.log_id)) : me.log_id < me.epoch) -> me.log_id++
        :: else -> break
        od;
        printf("%d commits its first entry, and gives the log the id %d\n", self, me.log_id);
        for (i : 0 .. RACKS - 1) {
            check(one_log, !(IS_OTHER_LOG(me, replica[i]) && replica[i].log) || HAS(declared, i))
        }
        skip
    }
}

/* ---- faults: LocalCopy.__init__, _meet_log and _open_without_record */

#define MAY_FAIL(kind) (kind && faults < FAULTS && (elections || !STARTS_NEW))

inline forget(is_noticed) {
    faults++;
    has_forgotten = true;
    me.is_leader = false;
    me.remembers = me.remembers && !is_noticed
}

inline drop_last_entry() {
    own = 1;
    do
    :: 2 * own <= me.log -> own = 2 * own
    :: else -> break
    od;
    me.log = me.log & ~own
}

/* A power failure, or a log that is cut at a damaged entry. If the datastore has the entry, the position stays. */
inline lose_tail(is_in_datastore) {
    d_step {
        MAY_FAIL(LOSES_TAILS) ->
        printf("%d loses power or the end of its log\n", self);
        forget(DOUBT_LOST_TAIL);
        if
        :: !is_in_datastore -> printf("  and with it its last entry\n"); drop_last_entry()
        :: else
        fi
    }
}

inline lose_ballot() {
    me.serial = 0;
    me.lost = 0;
    me.floor = MIN(me.floor, me.log);
    me.log_id = (me.log -> me.log_id : 0);
    do
    :: me.epoch && !(me.log & FIRST_ENTRY(me.epoch)) -> me.epoch--
    :: else -> break
    od;
    drop_forgotten_epochs()
}

inline lose_disk() {
    d_step {
        MAY_FAIL(LOSES_DISKS) ->
        printf("%d starts on a new disk\n", self);
        forget(true);
        me.remembers = !DOUBT_NEW_DISK;
        me.is_member = false;
        me.has_no_position = false;
        me.log = 0;
        lose_ballot()
    }
}

/* The copy was made before the replica's last entry, and before it entered any later epoch. */
inline restore_copy() {
    d_step {
        MAY_FAIL(RESTORES_COPIES) && !me.has_no_position ->
        forget(DOUBT_COPY);
        me.is_member = me.is_member && !COPY_ASKS_EPOCH;
        drop_last_entry();
        lose_ballot();
        printf("%d starts on an older copy of its files, from epoch %d\n", self, me.epoch)
    }
}

inline lose_datastore(keeps_keys) {
    d_step {
        MAY_FAIL(LOSES_DATASTORES) && me.log ->
        printf("%d finds its datastore without a position\n", self);
        faults++;
        me.is_leader = false;
        me.remembers = me.remembers && VOTE_WITHOUT_DATASTORE;
        me.floor = MAX(me.floor, me.log);
        me.has_no_position = true;
        if
        :: !keeps_keys -> printf("  and without keys\n"); me.log = 0
        :: else
        fi
    }
}

/* ---- the operator: Replica.decide */

inline declare_lost() {
    d_step {
        orders++;
        ordered = self;
        declared = ALL & ~seen;
        printf("the operator tells %d that the set %d is lost\n", self, declared);
        me.serial++;
        me.lost = declared;
        seen = 0
    }
}

#define NEXT ((self + 1) % RACKS)
#define PREVIOUS ((self + RACKS - 1) % RACKS)

inline choose(set) {
    if
    :: set = 1 << self
    :: set = 1 << self | 1 << NEXT
    :: d_step { RACKS == 3 -> set = 1 << self | 1 << PREVIOUS }
    :: d_step { RACKS == 3 -> set = ALL }
    fi
}

/* New replicas are alike, so replica 0 is the first to stand. */
#define MAY_STAND (elections < ELECTIONS && (elections || !STARTS_NEW || !self))

proctype run_replica(byte self) {
    byte seen, asked;
    do
    :: atomic { choose(seen); listen() }
    :: atomic { MAY_STAND -> choose(seen); choose(asked); if :: campaign(true) :: campaign(false) fi }
    :: atomic { orders < ORDERS -> choose(seen); declare_lost() }
    :: write() :: follow(NEXT) :: follow(PREVIOUS) :: name_log()
    :: lose_tail(false) :: lose_tail(true) :: lose_disk() :: restore_copy()
    :: lose_datastore(false) :: lose_datastore(true)
    od
}

/* Without STARTS_NEW, replica 0 has founded the log, and all replicas have its first entry. */
init {
    atomic {
        d_step {
            read_parameters();
            for (i : 0 .. RACKS - 1) {
                replica[i].log = (STARTS_NEW -> 0 : FIRST_ENTRY(1));
                replica[i].log_id = !STARTS_NEW;
                replica[i].epoch = !STARTS_NEW;
                replica[i].is_member = !STARTS_NEW;
                replica[i].remembers = !STARTS_NEW
            }
            replica[0].is_leader = !STARTS_NEW;
            committed = replica[0].log
        }
        run run_replica(0);
        run run_replica(1);
        if
        :: RACKS == 3 -> run run_replica(2)
        :: else
        fi
    }
}
