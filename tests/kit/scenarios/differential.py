"""Sends the same random pipelines to three racks and to one bare server, and compares replies and replicas.

A pipeline has commands of the whole table, transactions, watches, scripts, blocking commands and expiries. A run has
four phases: clients at the leader, clients at a follower, a replica that is away while deadlines pass, and a leader
that is killed in the middle of a pipeline.
"""

import contextlib
import functools
import random
import re
import signal
import threading
import time
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from dynomite_mp.datastore.engines import ENGINES
from dynomite_mp.protocol.redis.commands import command_of
from dynomite_mp.protocol.redis.script_notes import name_of
from tests.kit.cluster import LAYOUTS, Cluster, counters_of, many, target
from tests.kit.faults import FAULTS, Stage, running_stage, signal_all
from tests.kit.load.bare_store import BareStore
from tests.kit.load.command_mix import CommandMix, Step
from tests.kit.load.command_rows import ALL_GROUPS, Row
from tests.kit.load.disk_store import giving_datastore, workbench
from tests.kit.load.dual_run import RawDriver
from tests.kit.load.replies import Frame, Rule, same
from tests.kit.load.wide_rows import LIBRARY, WIDE_ROWS, WRITING_SCRIPTS
from tests.kit.nodes import STORE_PORT, Node, Resp
from tests.kit.scenarios.all_commands import DOCUMENTED, NOT_QUEUED, plain

PATIENT = {"peer_silence_ms": 5000, "timeout": 30_000}
QUICK_TIMERS = ("--hz", "100")  # a blocking command times out at the server's next timer
SCRIPT_NAME = re.compile(rb" script: \w+, on @")
SHORT_MS = 20
DELIVERY_TOLERANCE_MS = 1000
NEWER_ROWS = (
    Row("stream", "XACKDEL", "key group [KEEPREF|DELREF|ACKED] IDS 1 id", fixed=True),
    Row("stream", "XDELEX", "key [KEEPREF|DELREF|ACKED] IDS 1 id", fixed=True),
    Row("string", "DELEX", "key [IFEQ value|IFNE value]", fixed=True),
    Row("string", "MSETEX", "2 key value key value [NX] EX ttl", fixed=True),
    Row("number", "INCREX", "key", fixed=True),
)
WITHOUT_REPORT = (b"zadd", b"zincrby", b"geoadd", b"setbit", b"bitfield", b"bitop", b"delex", b"xdelex", b"xackdel")
NOT_IN_SCRIPTS = ("script", "eval", "fcall", "function", "bl", "br", "bz", "xread", "copy", "move")


class Pipelines:
    """An endless source of pipelines. `known` has the commands of the server."""

    def __init__(self, seed: int, known: set[bytes]) -> None:
        rows = [row for row in (*WIDE_ROWS, *NEWER_ROWS) if row.group != "tools" and row.name.lower().encode() in known]
        rows += [Row("any", "KEYS", "*", Rule.UNORDERED, 1, True), Row("any", "PUBLISH", "field value", fixed=True)]
        self._mix = mix = CommandMix(seed, b"k:", ALL_GROUPS, more=rows)
        self.rng = rng = mix.rng
        mix.words |= {
            "wait": lambda: rng.choice((b"0.001", b"0.001", b"-1", b"x")),
            "writing": lambda: rng.choice(WRITING_SCRIPTS),
            "sha": lambda: name_of(rng.choice(WRITING_SCRIPTS)),
        }
        self._steps = filter(_is_comparable, mix)
        self._queued = (one for one in self._steps if one.args[0].lower() not in (*NOT_QUEUED, b"publish"))

    def next(self, size: int, *, has_watches: bool = True) -> list[list[Step]]:
        """Return single commands and transactions."""
        found: list[list[Step]] = []
        while sum(map(len, found)) < size:
            dice = self.rng.random()
            if dice < 0.06:
                found += self._transaction(has_watch=has_watches and dice < 0.03)
            else:
                found.append([self._in_script() if dice < 0.2 else next(self._steps)])
        return found

    def expiring(self) -> list[list[Step]]:
        """Return commands that let some keys expire after SHORT_MS. They must end their pipeline."""
        keys = self.rng.sample(self._mix.all_keys(), 3)
        return [[plain(b"PEXPIRE", key, b"%d" % SHORT_MS)] for _, key in keys]

    def _transaction(self, *, has_watch: bool) -> list[list[Step]]:
        rng = self.rng
        inner = [self._in_script() if rng.random() < 0.2 else next(self._queued) for _ in range(rng.randint(1, 5))]
        found = [[plain(b"MULTI"), *inner, plain(b"EXEC" if rng.random() < 0.95 else b"DISCARD")]]
        if has_watch:
            before, between = next(self._queued), next(filter(_tells_of_change, self._queued))
            keys = rng.choice((before, between)).key or b"k"
            found[:0] = [[before], [plain(b"WATCH", keys)], [between]]
        return found

    def _in_script(self) -> Step:
        """Return a script that runs a command on keys that it does not declare."""
        while True:
            step = next(self._queued)
            name, row = step.args[0], command_of(step.args)
            if step.rule is Rule.EXACT and not (row and row.name.startswith(NOT_IN_SCRIPTS)):
                break
        call = self.rng.choice((b"redis.call", b"redis.pcall", b"_G.redis.pcall"))
        if self.rng.random() < 0.5:
            return replace(step, args=(b"EVAL", b"return %b(unpack(ARGV))" % call, b"0", *step.args))
        text = b"return %b('%b', unpack(ARGV))" % (call, name)
        return replace(step, args=(b"EVAL", text, b"1", b"k", *step.args[1:]))


def _is_comparable(step: Step) -> bool:
    """Encodings depend on a datastore's own history. The log's transaction holds a reference to each value that it has
    set, and a disk store counts none."""
    return not (step.pause_ms or step.args[0].lower() == b"select" or {b"ENCODING", b"REFCOUNT"} & set(step.args))


def _tells_of_change(step: Step) -> bool:
    """Return False for the writes that abort a transaction even if they change nothing, as the manual says."""
    name = step.args[0].lower()
    if name == b"pfcount":  # in Redis it counts as a change, because it caches its result in the value
        return False
    return not (name in WITHOUT_REPORT or name.endswith(b"store") or b"STORE" in step.args or b"FIELDS" in step.args)


def _with_shortest_scores(reply: Frame) -> Frame:
    """Return a reply of ZSCAN with one text for each number. The server's text depends on the value's encoding."""
    cursor, page = reply.value
    words = [Frame(one.kind, b"%r" % float(one.value)) if at % 2 else one for at, one in enumerate(page.value)]
    return Frame(reply.kind, [cursor, Frame(page.kind, words)])


def differences(group: list[Step], ours: list[Frame], theirs: list[Frame]) -> Iterator[str]:
    rows = list(zip(group, ours, theirs, strict=True))
    if len(group) > 1 and isinstance(ours[-1].value, list) and isinstance(theirs[-1].value, list):
        rows[-1:] = zip(group[1:-1], ours[-1].value, theirs[-1].value, strict=True)
    for step, said, wanted in rows:
        our, their = said, wanted
        if their.kind == said.kind == "-" and b" script: on @" in their.value:  # Valkey 9.1 omits the name
            our = Frame("-", SCRIPT_NAME.sub(b" script: on @", said.value))
        if step.args[0].lower() == b"zscan" and our.kind == their.kind == "*":
            our, their = _with_shortest_scores(our), _with_shortest_scores(their)  # a copied value is encoded anew
        if not same(our, their, step.rule):
            if step.rule is Rule.UNORDERED and isinstance(our.value, list) and isinstance(their.value, list):
                extra = [one for one in our.value if one not in their.value]
                our, their = Frame("*", extra), Frame("*", [one for one in their.value if one not in our.value])
            yield f"{step.args!r:.300}\n    {our!r:.300}\n    {their!r:.300} wanted"


def stream_states(node: Node) -> dict[bytes, tuple[Any, list[int]]]:
    """Return the groups of each stream in the node's datastore, and apart from them the times of delivery."""
    with node.store() as store:
        keys = store.call("SCAN", 0, "COUNT", 100_000, "TYPE", "stream")[1]
        states = many(store, [(b"XINFO", b"STREAM", key, b"FULL", b"COUNT", b"0") for key in keys])
    found = {}
    for key, state in zip(keys, map(_fields, states), strict=True):
        groups = list(map(_fields, state[b"groups"]))
        shown = [
            (
                group[b"name"], group[b"last-delivered-id"], group[b"entries-read"],
                [(one[0], one[1], one[3]) for one in group[b"pending"]],
                [_fields(one)[b"name"] for one in group[b"consumers"]],
            )
            for group in groups
        ]  # fmt: skip
        times = [one[2] for group in groups for one in group[b"pending"]]
        found[key] = (state[b"last-generated-id"], state[b"entries-added"], shown), times
    return found


def _fields(flat: list[Any]) -> dict[bytes, Any]:
    return dict(zip(flat[::2], flat[1::2], strict=True))


def stream_problems(cluster: Cluster) -> Iterator[str]:
    first, *others = map(stream_states, cluster.nodes)
    for other in others:
        for key, (state, times) in first.items():
            their_state, their_times = other[key]
            if state != their_state:
                yield f"{key!r:.80}: {state} and {their_state}"
            elif any(abs(a - b) > DELIVERY_TOLERANCE_MS for a, b in zip(times, their_times, strict=True)):
                yield f"{key!r:.80} was delivered at {times} and {their_times}"


class Run:
    """One cluster beside one server. `problems` has what differed, and `commands` how many were sent."""

    def __init__(self, stage: Stage, bare: BareStore, seed: int) -> None:
        self._stage, self._cluster, self._bare = stage, stage.cluster, bare
        self._running = list(stage.cluster.nodes)
        self.problems: list[str] = []
        self.commands = 0
        with Resp(bare.host, bare.port) as theirs, self._cluster.nodes[0].connect(30) as ours:
            known = {name.lower() for name in theirs.call("COMMAND", "LIST")}
            self._pipelines = Pipelines(seed, known)
            for client in (ours, theirs):
                assert client.call("FUNCTION", "LOAD", LIBRARY) == b"dual"
                many(client, [(b"SCRIPT", b"LOAD", text) for text in WRITING_SCRIPTS])

    def at(self, node: Node, count: int) -> None:
        """Send so many commands to the node, in both protocols."""
        rng = self._pipelines.rng
        for protocol in (2, 3):
            with self._clients(node, protocol) as clients:
                until = self.commands + count // 2
                while self.commands < until and not self.problems:
                    expiring = self._pipelines.expiring() if rng.random() < 0.1 else []
                    self._compare(clients, self._pipelines.next(rng.choice((1, 10, 40, 200))) + expiring)
                    time.sleep(2 * SHORT_MS / 1000 if expiring else 0)

    def while_away(self, count: int) -> None:
        """Stop a follower for longer than the tolerance of the times that it must get from the log."""
        leader, follower, away = self._nodes()
        strike = FAULTS["term-node"](self._stage, away, self._pipelines.rng)
        self._running.remove(away)
        self.at(follower, count)
        with self._clients(leader, 2) as clients:
            self._compare(clients, self._pipelines.expiring())
        time.sleep(1.5 * DELIVERY_TOLERANCE_MS / 1000)
        strike.heal()
        away.wait_ready()
        self._running.append(away)
        self._cluster.wait_leading()

    def with_failover(self, count: int) -> None:
        """Kill the leader while a follower's client is sending pipelines. A WATCH does not outlive its leader."""
        leader, follower, _ = self._nodes()
        strikes = []

        def kill() -> None:
            signal_all(leader.processes(), signal.SIGSTOP)  # a node that sees its datastore die fails running scripts
            strikes.append(FAULTS["kill-node"](self._stage, leader, random.Random(0)))

        killer = threading.Timer(self._pipelines.rng.uniform(0.05, 0.2), kill)
        with self._clients(follower, 2) as clients:
            killer.start()
            until = self.commands + count
            while (killer.is_alive() or self.commands < until) and not self.problems:
                self._compare(clients, self._pipelines.next(200, has_watches=False))
        killer.join()
        strikes[0].heal()
        leader.wait_ready()
        self._cluster.wait_leading()

    def check_replicas(self) -> None:
        for database in (0, 2):
            self._cluster.wait_equal(database)
        self.problems += stream_problems(self._cluster)

    def reloaded_keys(self) -> int:
        return sum(counters_of(node)["log_reloaded_keys"] for node in self._cluster.nodes)

    def _nodes(self) -> list[Node]:
        leader = self._cluster.leader_of(b"k")
        return [leader, *(node for node in self._cluster.nodes if node is not leader)]

    @contextlib.contextmanager
    def _clients(self, node: Node, protocol: int) -> Iterator[list[RawDriver]]:
        """Yield a client of the node, which has every earlier write, and one of the server."""
        Cluster(self._running).wait_equal()
        with contextlib.ExitStack() as stack:
            addresses = target(node), (self._bare.host, self._bare.port)
            drivers = (RawDriver(address, protocol, random.Random(0)) for address in addresses)
            clients = [stack.enter_context(contextlib.closing(driver)) for driver in drivers]
            yield clients
            clients[0].send([(b"DEL", b"no such key")])  # its reply comes after the leader has the node's outbox

    def _compare(self, clients: list[RawDriver], groups: list[list[Step]]) -> None:
        asked = [step.args for group in groups for step in group]
        ours, theirs = (client.send(asked) for client in clients)
        self.commands, at = self.commands + len(asked), 0
        for place, group in enumerate(groups):
            end = at + len(group)
            assert ours[end - 1] not in DOCUMENTED, group
            for problem in differences(group, ours[at:end], theirs[at:end]):
                before = [f"{one[0].args!r:.200}" for one in groups[max(place - 3, 0) : place]]
                self.problems.append("\n    after ".join([problem, *reversed(before)]))
            at = end


def knows(binary: str, command: bytes) -> bool:
    with BareStore(binary=binary) as bare, Resp(bare.host, bare.port) as client:
        return command in client.call("COMMAND", "LIST")


@contextlib.contextmanager
def stage_of(binary: str) -> Iterator[Stage]:
    """Run three racks whose datastores are this program, or this disk engine."""
    with contextlib.ExitStack() as stack:

        def prepare(nodes: list[Node]) -> None:
            for node in nodes:
                stack.enter_context(BareStore(node.host, STORE_PORT, binary=binary, options=QUICK_TIMERS))
                node.conf["servers"] = [f"{node.host}:{STORE_PORT}:1"]
                node.store = functools.partial(Resp, node.host, STORE_PORT)  # type: ignore[method-assign]

        giving = stack.enter_context(giving_datastore(binary)) if binary in ENGINES else prepare
        with running_stage(LAYOUTS["1x3"], prepare=giving, replication="log", **PATIENT) as stage:
            stage.cluster.wait_leading()
            yield stage


def run(binary: str, count: int, seed: int) -> tuple[int, list[str]]:
    """Run the four phases with about `count` commands. Return how many were sent, and what differed.

    A disk engine is compared with the program that is its helper server.
    """
    program = workbench() if binary in ENGINES else binary
    with BareStore(binary=program, options=QUICK_TIMERS) as bare, stage_of(binary) as stage:
        own = Run(stage, bare, seed)
        leader = stage.cluster.leader_of(b"k")
        for node in (leader, stage.others(leader)[0]):
            own.at(node, count * 3 // 8)
        if reloaded := own.reloaded_keys():
            own.problems.append(f"the followers have reloaded {reloaded} keys, although nothing has failed")
        for phase in (own.while_away, own.with_failover):
            own.check_replicas()
            if not own.problems:
                phase(count // 8)
        own.check_replicas()
        own.problems += [node.tail(40) for node in stage.cluster.nodes if "Traceback" in node.log()]
    return own.commands, own.problems
