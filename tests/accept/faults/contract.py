"""Checks the replication contract on real processes, with clients at all nodes and one random fault after another.

    make accept TOPIC=contract ARGS="--seconds 600 --level DC_QUORUM --seed 7"
    make accept TOPIC=contract ARGS="--layout 1x3 --faults kill-node,partition --set io_workers=2"
    make accept TOPIC=contract ARGS="--short --release 9a0b631"

It fails if the history breaks the contract, if a node does not recover, or if the replicas differ at the end. Errors
and pauses are reported and not judged. The seed fixes the faults and their victims, but not the timing of processes.
A release without the log must fail, which tests the checker.
"""

from __future__ import annotations

import argparse
import contextlib
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Sequence

from dynomite_mp.datastore.engines import ENGINES
from tests.kit.cluster import LAYOUTS, LEVELS
from tests.kit.faults import FAULTS, RECOVERY_FAULTS, Cuts, HintDisks, Stage, running_stage
from tests.kit.load import memcache_history
from tests.kit.load.disk_store import giving_datastore, missing_for
from tests.kit.nodes import Node
from tests.kit.one_node import SKIPPED, Findings
from tests.kit.operations import UNKNOWN_TEXT, Outcome
from tests.kit.releases import earlier_cluster
from tests.kit.scenarios.contract import SETTINGS, Plan, Report, run
from tests.kit.slow_links import slow_links
from tests.kit.wall_clock import give_own_clock
from tests.kit.workloads import KINDS

TOPIC = "contract"
TITLE = "the history of clients under random faults keeps the replication contract"
SHORT = "--seconds 6 --longest 2"
DEFAULT_FAULTS = (
    "kill-node", "term-node", "kill-io", "kill-datastore", "pause-node", "pause-datastore",
    "partition", "partition-rack", "partition-one-way", "partition-partial", "clock-jump",
)  # fmt: skip
SHOWN = 5


def some_of(known: Collection[str]) -> Callable[[str], list[str]]:
    def names(text: str) -> list[str]:
        if unknown := set(text.split(",")) - set(known):
            raise argparse.ArgumentTypeError(f"unknown: {', '.join(sorted(unknown))}; choose from {', '.join(known)}")
        return text.split(",")

    return names


def setting(text: str) -> tuple[str, str]:
    name, equals, value = text.partition("=")
    if not (name and equals):
        raise argparse.ArgumentTypeError(f"write NAME=VALUE, not {text!r}")
    return name, value


def parsed(argv: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="make accept TOPIC=contract ARGS=", description=TITLE)
    add = parser.add_argument
    layouts = [name for name, layout in LAYOUTS.items() if len(layout) == 1]
    add("--layout", choices=layouts, default="3x2", help="3x2: three racks of two nodes; 1xN: N racks of one node")
    add("--seconds", type=float, default=600.0)
    add("--short", action="store_const", dest="seconds", const=60.0, help="one minute")
    add("--level", type=str.upper, choices=LEVELS, default="DC_QUORUM")
    add("--faults", type=some_of(FAULTS), default=DEFAULT_FAULTS, help=f"by comma, of: {', '.join(FAULTS)}")
    add("--recovery", action="store_true", help="also disks, datastores and clocks fail, on links of 100 Mbit/s")
    add("--workloads", type=some_of(KINDS), help=f"by comma, of: {', '.join(KINDS)}")
    add("--datastore", choices=("valkey", "memcached", *ENGINES), default="valkey")
    add("--seed", type=int, default=1)
    add("--set", type=setting, action="append", default=[], metavar="NAME=VALUE", help="a setting for every node")
    add("--clients", type=int, default=2, help="at each node")
    add("--rest-ms", type=float, default=5.0, help="between two requests of a client")
    add("--longest", type=float, default=5.0, help="seconds that a fault may last")
    add("--patience", type=float, default=30.0, help="seconds for nodes to recover, and for replicas to be equal")
    add("--clock-jump-ms", type=int, default=1000, help="twice this is added to the tolerance for expiry")
    add("--unknown", action="append", default=[], metavar="TEXT", help="errors with this text are not refusals")
    add("--release", metavar="COMMIT", help="check this earlier release instead")
    add("--history", type=argparse.FileType("w"), metavar="FILE", help="write all operations there, one on each line")
    options = parser.parse_args(list(argv))
    if options.datastore != "valkey" and (options.recovery or options.release):
        parser.error("--recovery and --release take no --datastore")
    options.workloads = options.workloads or (memcache_history.WORKLOADS if options.datastore == "memcached" else KINDS)
    return options


@contextlib.contextmanager
def stage_of(options: argparse.Namespace) -> Iterator[Stage]:
    layout, conf = LAYOUTS[options.layout], {**SETTINGS, **dict(options.set)}
    if options.recovery:
        with slow_links() as links:

            def prepare(nodes: list[Node]) -> None:
                links.limit(nodes)
                for node in nodes:
                    give_own_clock(node)

            with running_stage(layout, prepare=prepare, datastore_persistence="aof_everysec", **conf) as stage:
                yield stage
        return
    if not options.release:
        with (
            giving_datastore(options.datastore) as giving,
            running_stage(layout, hint_disks="fill-disks" in options.faults, prepare=giving, **conf) as stage,
        ):
            yield stage
        return
    with earlier_cluster(options.release, layout, **conf) as cluster, contextlib.ExitStack() as stack:
        cuts, disks = Cuts(), HintDisks()
        disks.is_usable = False
        stack.callback(cuts.remove)
        yield Stage(cluster, cuts, disks)


def main(argv: Sequence[str]) -> int:
    options = parsed(argv)
    if options.datastore in ENGINES and missing_for(options.datastore):
        print(f"this needs: {missing_for(options.datastore)}")
        return SKIPPED
    options.faults = [*options.faults, *((*RECOVERY_FAULTS, "full") if options.recovery else ())]
    with stage_of(options) as stage:
        stage.clock_jump_ms = options.clock_jump_ms
        faults = [name for name in options.faults if stage.allows(name)]
        if left_out := [name for name in options.faults if name not in faults]:
            print(f"not possible on this machine or layout, left out: {', '.join(left_out)}")
        if not faults:
            return SKIPPED
        plan = Plan(
            options.seconds, options.level, faults, [*options.workloads], options.seed, options.clients,
            rest_s=options.rest_ms / 1000, longest_fault_s=options.longest, patience_s=options.patience,
            unknown_texts=[UNKNOWN_TEXT, *options.unknown],
        )  # fmt: skip
        report = run(stage, plan, lambda line: print(line, flush=True))
    if options.history:
        with options.history as file:
            file.writelines(f"{op}\n" for op in sorted(report.history, key=lambda op: op.start_s))
    describe(report)
    return judge(report)


def describe(report: Report) -> None:
    outcomes = Counter(op.outcome for op in report.history)
    print(f"{len(report.history)} operations: " + ", ".join(f"{outcomes[one]} {one.value}" for one in Outcome))
    for text, count in report.errors().most_common():
        print(f"{count:8d} {text}")
    print("clients at other nodes than the victim:")
    longest_s = 0.0
    for name, effects in sorted(report.effects_by_name().items()):
        errors, pauses_s = zip(*effects, strict=True)
        longest_s = max(longest_s, *pauses_s)
        print(f"    {name:<20} {len(effects):3d} times, {sum(errors):5d} errors, longest pause {max(pauses_s):.3f} s")
    print(f"longest pause: {longest_s:.3f} s")


def judge(report: Report) -> int:
    findings = Findings()
    kinds = Counter(violation.kind for violation in report.violations)
    for kind in kinds:
        print(min((one for one in report.violations if one.kind == kind), key=lambda one: len(one.lines)))
    for line in (*report.stuck, *report.differences[:SHOWN]):
        print(line)
    replies = sum(op.outcome is Outcome.REPLY for op in report.history)
    findings.check(2 * replies > len(report.history), f"{replies} of {len(report.history)} operations got a reply")
    counts = "; ".join(f"{count} x {kind}" for kind, count in kinds.most_common()) or "no violation"
    findings.check(not kinds, f"history, checked in {report.check_s:.1f} s: {counts}")
    findings.check(not report.stuck, f"recovery from {len(report.faults)} faults: {len(report.stuck)} timeouts")
    findings.check(
        not report.differences,
        f"replicas: {len(report.differences)} keys differ {report.equal_after_s:.1f} s after the last request",
    )
    return findings.code
