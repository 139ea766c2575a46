"""The history checker accepts valid histories and names what is wrong with invalid ones."""

import ast
import dataclasses
import heapq
import itertools
import random

import pytest

from tests.kit import dc_one, linearizability, redis_model
from tests.kit.driver import Driver
from tests.kit.history import check, groups
from tests.kit.load.bare_store import BareStore
from tests.kit.nodes import wait_for
from tests.kit.operations import RELEASE, Conditions, Error, Operation, Outcome, Period, Transaction, key_of, outcome_of
from tests.kit.workloads import KINDS, Workloads

WRONG, REFUSED = linearizability.NOT_LINEARIZABLE, linearizability.REFUSED_WRITE


def encoded(value):
    return [*map(encoded, value)] if isinstance(value, list) else value.encode() if isinstance(value, str) else value


def parse(text, level="DC_QUORUM"):
    """Operations separated by `|`, each `CLIENT[@NODE] [START-END] COMMAND[; COMMAND] -> REPLY`.

    A client is a letter, and its node has the same name by default. Without times, operation n lasts from n to n + 0.5.
    """
    history = []
    for number, line in enumerate(text.split("|")):
        asked, result = (part.strip() for part in line.split("->"))
        who, asked = asked.split(" ", 1)
        times, asked = asked.split(" ", 1) if asked[0].isdigit() else (f"{number}-{number + 0.5}", asked)
        commands = [tuple(part.encode().split()) for part in asked.split(";")]
        commands = [(b"EVAL", RELEASE, b"1", *words[1:]) if words[0] == b"RELEASE" else words for words in commands]
        request = Transaction(tuple(commands)) if ";" in asked else commands[0]
        if result in ("refused", "unknown"):
            outcome, reply = Outcome(result), Error(result)
        else:
            outcome, reply = Outcome.REPLY, b"OK" if result == "OK" else encoded(ast.literal_eval(result))
        start_s, end_s = map(float, times.split("-"))
        history.append(Operation(ord(who[0]), who[-1], request, level, start_s, end_s, outcome, reply))
    return history


def kinds(history, **conditions):
    return [violation.kind for violation in check(history, Conditions(**conditions))]


QUORUM = [
    (None, "a SET k x -> OK | b GETSET k y -> 'x' | a GET k -> 'y' | b DEL k -> 1 | a GET k -> None"),
    (WRONG, "a SET k x -> OK | a SET k y -> OK | b GET k -> 'x'"),
    (None, "a 0-9 SET k x -> OK | b GET k -> None | b GET k -> 'x'"),
    (WRONG, "a 0-9 SET k x -> OK | b GET k -> 'x' | c GET k -> None"),
    (WRONG, "b GET k -> 'x' | a SET k x -> OK"),
    (None, "a 0-1 SET k x -> OK | b 1-2 GET k -> None"),
    (WRONG, "a 0-1 SET k x -> OK | a 1-2 GET k -> None"),
    # Unknown and refused writes.
    (None, "a SET k x -> unknown | b GET k -> None"),
    (None, "a SET k x -> unknown | b SET k y -> OK | b GET k -> 'y' | b GET k -> 'x'"),
    (WRONG, "a SET k x -> unknown | b GET k -> 'x' | b SET k y -> OK | b GET k -> 'x'"),
    (WRONG, "b GET k -> 'x' | a SET k x -> unknown"),
    (None, "a SET k x -> OK | b SET k y -> refused | a GET k -> 'x'"),
    (REFUSED, "a SET k x -> OK | b SET k y -> refused | a GET k -> 'x' | a GET k -> 'y'"),
    (REFUSED, "a LPUSH q x -> 1 | b RPOP q -> refused | a RPOP q -> None"),
    (REFUSED, "a SET k x NX -> refused | b SET k y NX -> None"),
    # Counters.
    (None, "a 0-3 INCR n -> 6 | b INCRBY n 5 -> 5 | b 4-5 GET n -> '6'"),
    (WRONG, "a 0-3 INCR n -> 1 | b INCR n -> 1"),
    (None, "a INCR n -> unknown | b INCRBY n 5 -> unknown | c INCR n -> 6 | c INCR n -> 8"),
    (WRONG, "a INCR n -> unknown | c INCR n -> 2 | c INCR n -> 4"),
    # Locks.
    (None, "a SET k x NX -> OK | b SET k y NX -> None | b RELEASE k y -> 0 | a RELEASE k x -> 1 | b SET k z NX -> OK"),
    (WRONG, "a SET k x NX -> OK | b SET k y NX -> OK"),
    (WRONG, "a SET k x NX -> OK | b RELEASE k y -> 1"),
    (None, "a SET k x NX -> unknown | b SET k y NX -> None | a RELEASE k x -> unknown | b SET k z NX -> OK"),
    # Queues and hashes.
    (None, "a LPUSH q x y -> 2 | b LPUSH q z -> 3 | a RPOP q -> 'x' | b LRANGE q 0 -1 -> ['z', 'y']"),
    (WRONG, "a LPUSH q x -> 1 | a LPUSH q y -> 2 | b RPOP q -> 'y'"),
    (WRONG, "a LPUSH q x -> 1 | a 1-3 RPOP q -> 'x' | b RPOP q -> 'x'"),
    (None, "a LPUSH q x -> unknown | b LPUSH q y -> unknown | c RPOP q -> unknown | d LLEN q -> 2 | d RPOP q -> 'x'"),
    (None, "a HSET h f x g y -> 2 | b HGETALL h -> ['g', 'y', 'f', 'x'] | b HDEL h f -> 1 | a HGET h f -> None"),
    (WRONG, "a HSET h f x -> 1 | a HSET h g y -> 1 | b HGETALL h -> ['g', 'y']"),
    # Transactions.
    (None, "a 0-9 INCR m; INCR n -> [1, 1] | b GET m -> None | b GET n -> '1' | b GET m; GET n -> ['1', '1']"),
    (WRONG, "a 0-9 INCR m; INCR n -> [1, 1] | b GET m -> '1' | b GET n -> None"),
    (WRONG, "a SET j x; SET k x -> unknown | b GET j; GET k -> ['x', None]"),
    # Expiry, with a tolerance of 0.25 s.
    (None, "a SET k x EX 5 -> OK | b 4-4.1 GET k -> 'x' | b 4.8-4.9 GET k -> None"),
    (None, "a SET k x EX 5 -> OK | b 5.7-5.8 GET k -> 'x' | b 6-7 GET k -> None"),
    (WRONG, "a SET k x EX 5 -> OK | b 4-4.7 GET k -> None"),
    (WRONG, "a SET k x EX 5 -> OK | b 5.8-5.9 GET k -> 'x'"),
    (WRONG, "a SET k x EX 5 -> OK | b 5-5.1 GET k -> None | c 5.2-5.3 GET k -> 'x'"),
    (WRONG, "a SET k x EX 5 -> OK | a EXPIRE k 600 -> 1 | b 9-10 GET k -> None"),
    (None, "a SET k x EX 5 -> OK | a SET k y -> OK | b 9-10 GET k -> 'y'"),
    (WRONG, "a INCR n; PEXPIRE n 3000 -> [1, 1] | a INCR n -> 2 | b 9-10 GET n -> '2'"),
    (None, "a SET k x PX 100 -> unknown | b 9-10 GET k -> 'x' | b 11-12 GET k -> None"),
]


@pytest.mark.parametrize(("kind", "text"), QUORUM)
def test_quorum_history(kind, text):
    assert kinds(parse(text), clock_tolerance_s=0.25) == ([kind] if kind else [])


# (violation while all nodes are connected, violation if node b is cut off until time 50, history)
TWICE, OWN, LOST = dc_one.GIVEN_TWICE, dc_one.OWN_WRITE, dc_one.LOST_WRITE
WEAK = [
    (None, None, "a SET k x -> OK | b GET k -> None | a GET k -> 'x'"),
    (OWN, OWN, "a SET k x -> OK | a GET k -> None"),
    (None, None, "a SET k x -> OK | a@b GET k -> None"),
    (OWN, OWN, "b SET k x -> OK | a SET k y -> OK | a GET k -> 'x'"),
    (None, None, "a SET k x -> OK | b SET k y -> OK | a GET k -> 'y'"),
    (None, None, "a SET k x -> unknown | a SET k y -> OK | a GET k -> 'x'"),
    (None, None, "a SET k x -> OK | b DEL k -> 0 | a GET k -> None"),
    (OWN, OWN, "a SET k x -> OK | a DEL k -> 1 | a GET k -> 'x'"),
    (None, None, "a SET k x PX 500 -> OK | a GET k -> None"),
    (OWN, OWN, "a HSET h f x -> 1 | b HSET h g y -> 1 | a HGETALL h -> ['g', 'y']"),
    (OWN, OWN, "a INCR n -> 1 | a GET n -> None"),
    (OWN, OWN, "a LPUSH q x -> 1 | a RPOP q -> None"),
    (None, None, "a LPUSH q x -> 1 | b RPOP q -> unknown | a RPOP q -> None"),
    (OWN, OWN, "b LPUSH q x -> 1 | a RPOP q -> 'x' | a LRANGE q 0 -1 -> ['x']"),
    (TWICE, None, "a LPUSH q x -> 1 | a RPOP q -> 'x' | b RPOP q -> 'x'"),
    (TWICE, TWICE, "a LPUSH q x -> 1 | a RPOP q -> 'x' | c RPOP q -> 'x'"),
    (TWICE, TWICE, "a LPUSH q x -> 1 | b RPOP q -> 'x' | b RPOP q -> 'x'"),
    (TWICE, None, "a INCR n -> 1 | b INCR n -> 1 | c 100-101 GET n -> '2'"),
    (TWICE, TWICE, "a 60-61 INCR n -> 1 | b 62-63 INCR n -> 1"),
    (dc_one.TWO_HOLDERS, None, "a SET k x NX -> OK | b SET k y NX -> OK | a RELEASE k x -> 1"),
    (dc_one.TWO_HOLDERS, None, "a SET k x NX -> OK | a RELEASE k x -> refused | b SET k y NX -> OK"),
    (None, None, "a SET k x NX -> OK | a RELEASE k x -> unknown | b SET k y NX -> OK"),
    (None, None, "a SET k x NX PX 900 -> OK | b SET k y NX -> OK"),
    (LOST, LOST, "a INCR n -> 1 | b INCRBY n 5 -> 5 | c 100-101 GET n -> '5'"),
    (None, None, "a INCR n -> 1 | b INCR n -> unknown | c 100-101 GET n -> '1' | c 102-103 GET n -> '2'"),
    (dc_one.APPLIED_TWICE, dc_one.APPLIED_TWICE, "a INCR m; INCR n -> [1, 1] | c 100-101 GET n -> '2'"),
    (None, None, "a LPUSH q x -> 1 | b LPUSH q y -> 1 | c 100-101 LRANGE q 0 -1 -> ['x', 'y']"),
    (LOST, LOST, "a LPUSH q x -> 1 | b LPUSH q y -> 1 | c 100-101 LRANGE q 0 -1 -> ['x']"),
    (LOST, LOST, "a LPUSH q x -> 1 | b RPOP q -> 'x' | c 100-101 LRANGE q 0 -1 -> ['x']"),
    (LOST, LOST, "a LPUSH q x -> 1 | b RPOP q -> refused | c 100-101 LRANGE q 0 -1 -> []"),
    (dc_one.APPLIED_TWICE, dc_one.APPLIED_TWICE, "a LPUSH q x -> 1 | c LRANGE q 0 -1 -> ['x', 'x']"),
    (REFUSED, REFUSED, "b SET k x -> refused | a GET k -> 'x'"),
    (REFUSED, REFUSED, "b INCR n -> refused | a INCR n -> 2"),
    (dc_one.NEVER_WRITTEN, dc_one.NEVER_WRITTEN, "a SET k x NX -> None | b GET k -> 'x'"),
]


@pytest.mark.parametrize(("connected", "partitioned", "text"), WEAK)
def test_dc_one_history(connected, partitioned, text):
    history, partition = parse(text, "DC_ONE"), Period(0, 50, frozenset("b"))
    assert kinds(history, settled_s=100) == ([connected] if connected else [])
    assert kinds(history, settled_s=100, partitions=(partition,)) == ([partitioned] if partitioned else [])


def test_a_crash_may_lose_only_an_overwrite_at_dc_one():
    crashes = (Period(0, 0.7),)
    assert kinds(parse("a SET k x -> OK | a GET k -> None", "DC_ONE"), crashes=crashes) == []
    assert kinds(parse("a HSET h f x -> 1 | a HGET h f -> None", "DC_ONE"), crashes=crashes) == [OWN]
    assert kinds(parse("a SET k x -> OK | a GET k -> None"), crashes=crashes) == [WRONG]


def test_a_read_at_dc_one_may_be_stale_beside_quorum_operations():
    write, stale = parse("a SET k x -> OK | b GET k -> None")
    weak = dataclasses.replace(stale, level="DC_ONE", client=0)
    assert kinds([write, weak]) == []
    assert kinds([write, weak, stale]) == [WRONG]


def test_the_counter_example_is_short_and_names_the_refused_write():
    text = " | ".join(f"a SET k v{n} -> OK" for n in range(50)) + " | b SET k y -> refused | a GET k -> 'y'"
    (violation,) = check(parse(text))
    lines = str(violation).split("\n")
    assert len(lines) < 15
    assert lines[-3].endswith("GET k -> y, but Redis would reply v49")
    assert "SET k y -> REFUSED" in lines[-1]


def test_a_search_that_exceeds_its_budget_does_not_pass():
    writes = " | ".join(f"{client} 0-1 SET k {client} -> OK" for client in "abcdefghijkl")
    violation = linearizability.check_group(parse(f"{writes} | z GET k -> None"), 0, budget=0)
    assert violation.kind == linearizability.UNDECIDED


def test_a_command_that_the_model_is_missing_is_an_error():
    with pytest.raises(ValueError, match="is missing its command"):
        check(parse("a SET k x XX -> None"))


def test_an_error_is_a_refusal_unless_it_says_otherwise():
    get, unknown, refused = (b"GET", b"k"), Error("ERR dynomite-mp: outcome unknown; read"), Error("ERR no quorum")
    outcomes = [outcome_of(get, reply).value for reply in (None, Error("WRONGTYPE no"), unknown, refused)]
    assert outcomes == ["reply", "reply", "unknown", "refused"]
    replies = ([b"x", None], None, refused, [refused, refused], [b"x", refused])
    outcomes = [outcome_of(Transaction((get, get)), reply).value for reply in replies]
    assert outcomes == ["reply", "refused", "refused", "refused", "unknown"]


# ---- generated histories ---------------------------------------------------------------------------------------------


def execute(store, commands, now_s):
    replies = []
    for words in commands:
        entry = store.get(key_of(words))
        entry = entry if entry and entry.latest_s >= now_s else None
        store[key_of(words)], reply = redis_model.execute(entry, words, (now_s, now_s))
        replies.append(reply)
    return replies


def simulated(seed, count, level="DC_QUORUM", *, names=KINDS, clients=12, failures=0.03, applies_refused=False):
    """The history of one correct server in virtual time. Half of its unknown writes take effect, up to 1 s late."""
    rng, workloads, store, tie = random.Random(seed), Workloads(seed, names), {}, itertools.count()
    events = [(0.0, next(tie), "send", client, None) for client in range(clients)]
    while events:
        now_s, _, event, client, op = heapq.heappop(events)
        if event == "send" and len(workloads.history) < count:
            outcome = rng.choice([Outcome.UNKNOWN, Outcome.REFUSED]) if rng.random() < failures else Outcome.REPLY
            op = Operation(client, f"node{client % 3}", workloads.next_request(client), level, now_s, now_s, outcome)
            heapq.heappush(events, (now_s + rng.expovariate(500), next(tie), "answer", client, op))
            if outcome is (Outcome.REFUSED if applies_refused else Outcome.UNKNOWN) and rng.random() < 0.5:
                heapq.heappush(events, (now_s + rng.random() ** 4, next(tie), "late", client, op))
        elif event == "late":
            execute(store, op.commands, now_s)
        elif event == "answer":
            replies = execute(store, op.commands, now_s) if op.outcome is Outcome.REPLY else [None]
            reply = replies if isinstance(op.request, Transaction) else replies[0]
            workloads.record(dataclasses.replace(op, end_s=(end_s := now_s + rng.expovariate(500)), reply=reply))
            heapq.heappush(events, (end_s, next(tie), "send", client, None))
    for now_s, words in enumerate(workloads.final_reads(), 1000):
        (reply,) = execute(store, [words], now_s)
        workloads.record(Operation(0, "node0", words, level, now_s, now_s, Outcome.REPLY, reply))
    return workloads.history


@pytest.mark.parametrize("level", ["DC_QUORUM", "DC_ONE"])
def test_a_correct_server_passes_and_one_that_applies_refused_writes_fails(level):
    assert kinds(simulated(1, 5000, level), settled_s=1000) == []
    assert REFUSED in kinds(simulated(1, 2000, level, applies_refused=True), settled_s=1000)


def test_the_same_seed_gives_the_same_history():
    first, second, other = ([*map(str, simulated(seed, 300))] for seed in (1, 1, 2))
    assert first == second != other


def test_the_search_is_linear_in_the_length_of_one_key():
    history = parse(" | ".join(f"{'abcd'[n % 4]} {n}-{n + 3.5} INCR n -> {(n ^ 1) + 1}" for n in range(4000)))
    search = linearizability.Search(history, [], 0)
    assert search.run(0)
    assert search.steps < 5 * len(history)


def has_order(left, store):
    """The definition of linearizability, without any shortcut."""
    until_s = min((op.end_s for op in left if op.outcome is Outcome.REPLY), default=None)
    if until_s is None:
        return True
    for op in (op for op in left if op.start_s <= until_s):
        replies = execute(after := dict(store), op.commands, 0)
        actual = op.reply if isinstance(op.request, Transaction) else [op.reply]
        fits = op.outcome is Outcome.UNKNOWN or all(map(redis_model.is_same_reply, op.commands, replies, actual))
        if fits and has_order([other for other in left if other is not op], after):
            return True
    return False


@pytest.mark.parametrize("name", ["registers", "counters", "queues", "hashes", "transactions"])
def test_the_search_agrees_with_trying_every_order(name):
    verdicts = set()
    for seed in range(30):
        rng = random.Random(seed)
        for group in groups(simulated(seed, 16, names=[name], clients=4, failures=0.4)):
            starts = [op.start_s + rng.uniform(0, 0.006) for op in group]
            moved = [
                dataclasses.replace(op, client=number, start_s=start_s, end_s=start_s + rng.uniform(0, 0.006))
                for number, (op, start_s) in enumerate(zip(group, starts, strict=True))
                if op.outcome is not Outcome.REFUSED
            ]
            verdicts.add(verdict := has_order(moved, {}))
            assert (not check(moved)) == verdict, "\n".join(map(str, moved))
    assert verdicts == {True, False}


def test_the_model_agrees_with_a_real_server():
    workloads = Workloads(1)
    with BareStore() as store:
        with Driver(workloads, [(store.host, store.port)], None, clients_per_node=4, rest_s=0) as driver:
            wait_for(lambda: len(workloads.history) > 3000, 60, "3000 operations")
        driver.read_all()
    assert {op.outcome for op in workloads.history} == {Outcome.REPLY}
    assert [*map(str, check(workloads.history, Conditions(clock_tolerance_s=0.1)))] == []
