"""SCAN and flushes wait until some rack has the node's writes. WAIT counts only the racks of its datacenter."""

from dynomite_mp.workers.io.log.service import LogService
from tests.sim.log.runs import started


def test_another_datacenter_counts_only_for_requests_that_fail_over():
    world = started(racks=1, nodes_per_rack=2, remote=[(1, 1)])
    machine, absent, _ = world.machines.values()
    absent.kill()
    machine.kill()
    machine.start()
    world.run(3)
    assert [LogService.copies(machine, None, counts)[1] for counts in (False, True)] == [0, 1]
