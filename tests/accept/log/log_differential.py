"""Sends the same random pipelines to a cluster and to one bare server, for each kind of server.

    DYNOMITE_MP_MORE_SERVERS=/path/to/redis-server make accept TOPIC=log_differential ARGS="--seed 7"

It uses the system's server, the bundled Valkey, those that the variable names, separated by colons, memcached and
every disk engine.
"""

import argparse
from collections.abc import Sequence

from dynomite_mp.datastore import managed
from dynomite_mp.datastore.engines import ENGINES
from tests.kit.load.disk_store import missing_for
from tests.kit.one_node import Findings
from tests.kit.rdb_values import servers
from tests.kit.scenarios import differential, memcached_differential

TOPIC = "log_differential"
TITLE = "a cluster gives the replies of one server to random pipelines, and its replicas end equal"
SHORT = "--commands 1000 --server memcached --server lmdb"


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog=TOPIC, description=TITLE)
    parser.add_argument("--commands", type=int, default=100_000, help="for each server")
    parser.add_argument("--short", action="store_const", dest="commands", const=4000)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--server", action="append", help="only this one: a program, memcached or a disk engine")
    options = parser.parse_args(list(argv))
    findings = Findings()
    for binary in options.server or (*servers(), "memcached", *ENGINES):
        if binary in ENGINES and missing_for(binary):
            findings.check(False, f"{binary} did not run: {missing_for(binary)}")
            continue
        if binary == "memcached":
            sent, problems = memcached_differential.run(options.commands, options.seed)
        else:
            sent, problems = differential.run(binary, options.commands, options.seed)
        label = binary if binary in ("memcached", *ENGINES) else managed.identify(binary).label
        print(*problems[:10], sep="\n")
        findings.check(not problems, f"{label}: {sent} commands, {len(problems)} differences")
    return findings.code
