"""The fault experiments. Each row of the table gives its arguments to one of three scripts.

    contract    checks the history of all clients against a model of Redis, at a moderate rate
    full_load   counts acknowledged writes and compares the replicas, at the highest rate
    chaos       runs for long, and also with memcached, TLS and several datacenters

    make accept TOPIC=faults ARGS="clocks queues"
"""

import argparse
from collections.abc import Callable, Sequence
from typing import NamedTuple

from dynomite_mp.datastore.engines import ENGINES
from tests.accept.faults import chaos, contract, full_load
from tests.kit.one_node import MISSED, SKIPPED, Findings

TOPIC = "faults"
TITLE = "no fault of the table loses or repeats an acknowledged write"
SHORT = "--short empty-datastore clocks rocksdb-history memcached tls"


class Row(NamedTuple):
    script: Callable[[Sequence[str]], int]
    arguments: str


SHORT_FORMS = {
    contract.main: "--seconds 3 --longest 1.5",
    full_load.main: "--times 1 --through all --keys 2000",
    chaos.main: "--minutes 0.02 --longest 2 --calm 1 --rate 600",
}
THREE = "--layout 1x3 --seconds 120"
ROWS = {
    "outages": Row(contract.main, f"{THREE} --level DC_ONE --faults kill-node,pause-node,partition --longest 60"),
    "datastore": Row(contract.main, f"{THREE} --faults kill-datastore"),
    "empty-datastore": Row(contract.main, f"{THREE} --faults kill-datastore --set datastore_persistence=none"),
    "clocks": Row(contract.main, f"{THREE} --faults clock-jump --clock-jump-ms 3000"),
    "queues": Row(contract.main, f"{THREE} --level DC_ONE --faults kill-node --workloads queues,locks,counters"),
    "transactions": Row(contract.main, "--seconds 120 --faults kill-node --workloads transactions"),
    "pauses": Row(contract.main, "--seconds 120 --faults pause-node --longest 0.5"),
    **{f"{kind}-history": Row(contract.main, f"{THREE} --datastore {kind}") for kind in ("memcached", *ENGINES)},
    "kills-at-full-load": Row(full_load.main, "--layout 1x3 --only kill-node,kill-io-lead,lose-datastore"),
    "datacenters": Row(full_load.main, "--layout 2x2 --only cut-datacenter,kill-node"),
    "memcached": Row(chaos.main, "--layout 1x3 --minutes 5 --memcached"),
    "tls": Row(chaos.main, "--layout 1x3 --minutes 5 --tls"),
}


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog=TOPIC, description=TITLE)
    parser.add_argument("rows", nargs="*", metavar="ROW", help=", ".join(ROWS))
    parser.add_argument("--short", action="store_true", help="a few faults of each row")
    options, findings = parser.parse_args(list(argv)), Findings()
    if unknown := set(options.rows) - ROWS.keys():
        parser.error(f"no such row: {', '.join(sorted(unknown))}")
    for name in options.rows or ROWS:
        script, arguments = ROWS[name]
        if options.short:
            arguments = f"{arguments} {SHORT_FORMS[script]}"
        code = script(arguments.split())
        judge = findings.goal if code == MISSED else findings.check
        judge(code in (0, SKIPPED), f"{name}{' is skipped' * (code == SKIPPED)}: {arguments}")
    return findings.code
