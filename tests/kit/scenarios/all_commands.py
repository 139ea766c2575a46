"""Sends random commands of the whole command table to a cluster and to a bare server, and compares the replies."""

from __future__ import annotations

import contextlib
import random
from collections.abc import Iterator

from dynomite_mp.protocol.redis.commands import COMMANDS, command_of
from dynomite_mp.protocol.redis.replies import error_line
from dynomite_mp.protocol.redis.script_notes import name_of
from tests.kit.cluster import Cluster, targets
from tests.kit.load.bare_store import BareStore
from tests.kit.load.command_mix import CommandMix, Step
from tests.kit.load.command_rows import ALL_GROUPS
from tests.kit.load.dual_run import RawDriver
from tests.kit.load.replies import Frame, Rule, same
from tests.kit.load.wide_rows import LIBRARY, NOT_COMPARED, WIDE_ROWS, WRITING_SCRIPTS

DOCUMENTED = [
    Frame("-", error_line(row)[1:-2])
    for row in ("keys_span_nodes", "transaction_spans_nodes", "swap_in_cluster", "sort_by_other_keys")
]
NOT_QUEUED = (b"move", b"copy", b"select")  # in a cluster not beside commands on keys


def errands(seed: int, known: set[bytes]) -> Iterator[list[Step]]:
    """Single commands, and transactions."""
    rows = [row for row in WIDE_ROWS if row.name.lower().encode() in known]
    mix = CommandMix(seed, b"table:", ALL_GROUPS, more=rows)
    rng = mix.rng
    mix.words |= {
        "wait": lambda: rng.choice((b"0.001", b"0.001", b"0.001", b"-1", b"x")),
        "library": lambda: LIBRARY,
        "writing": lambda: rng.choice(WRITING_SCRIPTS),
        "sha": lambda: name_of(rng.choice(WRITING_SCRIPTS)),
    }
    steps = filter(is_comparable, mix)
    queued = (one for one in steps if mix.row.group != "tools" and one.args[0].lower() not in NOT_QUEUED)
    yield [plain(b"SCRIPT", b"LOAD", text) for text in WRITING_SCRIPTS]
    while True:
        yield [next(steps)]
        if rng.random() < 0.04:
            inner = [next(queued) for _ in range(rng.randint(1, 4))]
            watch = [plain(b"WATCH", inner[0].key or b"k")] * rng.randrange(2)
            yield [*watch, plain(b"MULTI"), *inner, plain(b"EXEC" if rng.random() < 0.9 else b"DISCARD")]


def is_comparable(step: Step) -> bool:
    """Encodings depend on a datastore's own history, and so does the count that PFCOUNT leaves in a value's bytes."""
    name = step.args[0].lower()
    reads_count = (b"bit" in name or name in (b"getrange", b"substr")) and any(b":hll:" in one for one in step.args)
    return not (step.pause_ms or b"ENCODING" in step.args or name == b"select" or reads_count)


def plain(*words: bytes) -> Step:
    return Step(0, words, Rule.EXACT, None)


def differences(steps: list[Step], ours: list[Frame], theirs: list[Frame]) -> Iterator[str]:
    rows = list(zip(steps, ours, theirs, strict=True))
    if steps[-1].args == (b"EXEC",) and isinstance(ours[-1].value, list) and isinstance(theirs[-1].value, list):
        rows[-1:] = zip([step for step in steps if step.index], ours[-1].value, theirs[-1].value, strict=True)
    for step, our, their in rows:
        if not same(our, their, Rule.CONTENT if step.rule is Rule.EXACT else step.rule):
            yield f"{step.index} of {len(steps)} {step.args!r:.200}\n    {our!r:.200}\n    {their!r:.200} wanted"


def run(cluster: Cluster, database: int, count: int, seed: int) -> tuple[list[str], int, set[str]]:
    """What has differed, how many were refused as documented, and the server's commands that were not drawn."""
    rng, found, refused, replicas = random.Random(seed), [], 0, b"%d" % (len(cluster.racks) - 1)
    with BareStore(options=("--hz", "500")) as bare, contextlib.ExitStack() as stack:

        def connect(address: tuple[str, int], protocol: int) -> RawDriver:
            driver = stack.enter_context(contextlib.closing(RawDriver(address, protocol, rng)))
            driver.send([(b"SELECT", b"%d" % database)])
            return driver

        references = {protocol: connect((bare.host, bare.port), protocol) for protocol in (2, 3)}
        pairs = [(connect(at, protocol), references[protocol]) for at in targets(cluster.nodes) for protocol in (2, 3)]
        ours, theirs = pairs[0]
        ours.send([(b"FLUSHALL",), (b"FUNCTION", b"FLUSH")])
        known = {name.value for name in theirs.send([(b"COMMAND", b"LIST")])[0].value}
        left = {row.name for row in COMMANDS if not row.refusal and row.name.encode() in known}
        for steps in errands(seed, known):
            if rng.random() < 0.2:
                assert ours.send([(b"WAIT", replicas, b"0")]) == [Frame(":", replicas)]
                ours, theirs = rng.choice(pairs)
            asked = [step.args for step in steps]
            left -= {row.name for row in map(command_of, asked) if row}
            replies = ours.send(asked)
            if replies[-1] in DOCUMENTED and len(cluster.nodes) > 1:
                refused += 1
            else:
                found += differences(steps, replies, theirs.send(asked))
            if (count := count - len(steps)) <= 0:
                break
    return found, refused, left - {"select", "object|encoding", *NOT_COMPARED.split()}
