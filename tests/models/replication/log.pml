/* A replica's log, as in cluster/log/entry_log.py. Entry `seq` is at index `seq - 1`. Logs are never trimmed.
 *
 * The shard has one key, and every request increments it. So the key's value is a set of requests, kept as a bit mask,
 * and a request that is added to a value that has it already is applied twice.
 *
 * The hidden variables are scratch space. A step writes them before it reads them, so they are no part of the state.
 */

#define MAX(a, b) ((a) > (b) -> (a) : (b))
#define MIN(a, b) ((a) < (b) -> (a) : (b))

#define ISOLATED 8 /* terms from here on stand for the negative terms of isolated leaders */
#define POSITION(epoch, seq) ((epoch) * 16 + (seq))

/* The kinds of an entry */
#define EMPTY 0     /* the first entry of a leader that has no dirty key */
#define CHECKPOINT 1   /* the first entry of a leader that has one: the key's whole value */
#define INCREMENT 2
#define INCLUDED 3  /* a merged request whose effect an earlier CHECKPOINT has already; it writes nothing */

typedef Entry {
    unsigned term : 4;
    unsigned kind : 2;
    unsigned requests : 4; /* its request; of a CHECKPOINT, the requests in the leader's `origins` that its log lacks */
    unsigned value : 4     /* of a CHECKPOINT */
}

typedef Log {
    byte last;
    Entry at[LENGTH]
}

hidden byte k, position, shared, result, logged, checkpointed, answerable;

#define SAME_ENTRY(a, b) (a.term == b.term && a.kind == b.kind && a.requests == b.requests && a.value == b.value)

inline append(one, new_term, new_kind, new_requests, new_value) {
    one.at[one.last].term = new_term;
    one.at[one.last].kind = new_kind;
    one.at[one.last].requests = new_requests;
    one.at[one.last].value = new_value;
    one.last++
}

/* Appends the entries of `other` up to `seq`. */
inline extend(one, other, seq) {
    for (k : one.last .. seq - 1) {
        append(one, other.at[k].term, other.at[k].kind, other.at[k].requests, other.at[k].value)
    }
    skip
}

inline truncate(one, seq) {
    for (k : seq .. one.last - 1) {
        one.at[k].term = 0;
        one.at[k].kind = 0;
        one.at[k].requests = 0;
        one.at[k].value = 0
    }
    one.last = seq
}

/* Sets `position` to that of the last entry up to `seq` that an elected leader made. */
inline find_position(one, seq) {
    position = 0;
    for (k : 1 .. seq) {
        if
        :: one.at[k - 1].term < ISOLATED -> position = POSITION(one.at[k - 1].term, k)
        :: else -> position = position + !FROZEN_POSITION
        fi
    }
    skip
}

/* Sets `shared` to the last entry up to `seq` that has the same term in both logs. */
inline find_shared(one, other, seq) {
    shared = 0;
    for (k : 1 .. MIN(one.last, seq)) {
        if
        :: one.at[k - 1].term == other.at[k - 1].term -> shared = k
        :: else
        fi
    }
    skip
}

/* Reads the entries behind `after`. It sets
 *   result       the key's value
 *   logged       the requests that have an entry
 *   checkpointed     the requests that a CHECKPOINT names
 *   answerable   the logged requests that no CHECKPOINT follows, so that their stored replies hold
 */
inline read_log(one, after) {
    result = 0;
    logged = 0;
    checkpointed = 0;
    answerable = 0;
    for (k : after .. one.last - 1) {
        if
        :: one.at[k].kind == CHECKPOINT ->
            result = one.at[k].value;
            checkpointed = checkpointed | one.at[k].requests;
            answerable = (FORGET_CHECKPOINTED -> 0 : answerable)
        :: else ->
            result = result | (one.at[k].kind == INCREMENT -> one.at[k].requests : 0);
            logged = logged | one.at[k].requests;
            answerable = answerable | one.at[k].requests
        fi
    }
    skip
}
