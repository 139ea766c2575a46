"""Finds out whether another replica could end a wait between two datacenters.

A full sync copies neither the log nor the table of changed keys. So a leader that has had one during an outage cannot
name the keys that another datacenter is missing, although its followers can. It lets one of those lead, so that no
operator gives up writes.
"""

from dynomite_mp.protocol.log.messages import CatchingUp
from dynomite_mp.replication.datacenters.exchange import Peering
from dynomite_mp.replication.datacenters.origins import seq_of
from dynomite_mp.replication.log.entry_log import EntryLog


def first_unnamed(exchange: Peering | None, log: EntryLog) -> int:
    """Return the first entry that a waiting datacenter is missing, if this leader cannot name its keys. Otherwise 0."""
    if exchange is None or exchange.catch_up.state is not CatchingUp.WAITS or not exchange.catch_up.diagnosis():
        return 0
    waiting = (one.status for one in exchange.shippers if one.status and one.status.catching_up == CatchingUp.WAITS)
    merged = (seq_of(log, status.origins.get(exchange.origin, 0)) for status in waiting)
    return max((seq + 1 for seq in merged if seq < log.indexed_after), default=0)
