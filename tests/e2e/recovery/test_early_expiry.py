"""The clock of one datacenter is ahead. tests/sim/log/early_expiries.py has many more cases."""

from itertools import count
from pathlib import Path

import pytest

from tests.e2e.datacenters.test_outages import PATIENCE_S, SETTINGS, write
from tests.kit.cluster import running_cluster
from tests.kit.nodes import wait_for
from tests.kit.scenarios.outage import partitioned
from tests.kit.wall_clock import give_own_clock, set_clock

pytestmark = pytest.mark.slow
LAYOUT = {name: {"r1": "o"} for name in ("dc1", "dc2")}
HASHES = {  # a long value makes the hash a table, and a late field keeps the encoding with deadlines
    "short": "HSET K kept 1",
    "long": f"HSET K kept {'x' * 100}",
    "short_late": "HSETEX K EX 90000 FIELDS 1 kept 1",
    "long_late": f"HSETEX K EX 90000 FIELDS 1 kept {'x' * 100}",
}


def test_an_operator_keeps_the_fields_that_a_source_without_its_table_has_expired_early(redis_8):
    def prepare(nodes):
        for node in nodes:
            node.environ["PATH"] = str(Path(redis_8).parent)
            give_own_clock(node)

    def fields(node):
        with node.store() as store:
            return {key: sorted(store.call("HKEYS", key)) for key in (*HASHES, "deleted")}

    def recover(*options):
        return writer.command("recover", "--conf", str(writer.conf_path), *options, timeout_s=60)

    def has_lost_table():
        write(ahead, *(f"SET {next(numbers)}{'x' * 20_000} 1 PX 1" for _ in range(30)))
        return "exceeds hint_log_bytes_max" in ahead.log()

    numbers, whole = count(), {key: [b"expiring", b"kept"] for key in HASHES}
    with running_cluster(LAYOUT, prepare=prepare, hint_log_bytes_max=1 << 20, **SETTINGS) as cluster:
        writer, ahead = cluster.nodes
        for key, text in HASHES.items():
            write(writer, text.replace(" K ", f" {key} "), f"HSETEX {key} EX 900 FIELDS 1 expiring 1")
        write(writer, "HSET deleted f 1")
        wait_for(lambda: fields(ahead) == whole | {"deleted": [b"f"]}, PATIENCE_S)
        with partitioned(writer, [ahead]):
            write(ahead, "DEL deleted")
            set_clock(ahead, 3600)
            wait_for(lambda: fields(ahead)["long"] == [b"kept"], PATIENCE_S, "the early expiry")
            wait_for(lambda: isinstance(ahead.call("INCR", "n"), int), PATIENCE_S, "a write")
            wait_for(has_lost_table, PATIENCE_S, "the table to overflow", poll_s=0.2)
        wait_for(lambda: "dc2 may have expired keys early" in recover().stdout, PATIENCE_S, "the choice")
        assert recover("--elect", writer.host, "--yes").returncode == 0
        wait_for(lambda: fields(writer) == whole | {"deleted": []}, PATIENCE_S, "the catch-up")
        set_clock(ahead, 0)
        wait_for(lambda: fields(ahead) == fields(writer) == whole | {"deleted": []}, PATIENCE_S, "the reload")
