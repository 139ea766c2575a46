"""Sends the same random pipelines to a cluster and to one bare server, for each kind of server.

    DYNOMITE_MP_MORE_SERVERS=/path/to/redis-server make accept TOPIC=log_differential ARGS="--seed 7"

It uses the system's server, the bundled Valkey, and those that the variable names, separated by colons.
"""

import argparse
from collections.abc import Sequence

from dynomite_mp.datastore import managed
from tests.kit.one_node import Findings
from tests.kit.rdb_values import servers
from tests.kit.scenarios import differential

TOPIC = "log_differential"
TITLE = "a cluster gives the replies of one server to random pipelines, and its replicas end equal"


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog=TOPIC, description=TITLE)
    parser.add_argument("--commands", type=int, default=100_000, help="for each server")
    parser.add_argument("--short", action="store_const", dest="commands", const=4000)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--server", action="append", help="a program to use in place of the usual ones")
    options = parser.parse_args(list(argv))
    findings = Findings()
    for binary in options.server or servers():
        sent, problems = differential.run(binary, options.commands, options.seed)
        print(*problems[:10], sep="\n")
        findings.check(not problems, f"{managed.identify(binary).label}: {sent} commands, {len(problems)} differences")
    return findings.code
