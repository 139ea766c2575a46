"""What a client counts, by the names that Netflix' Dyno has for it."""

from bisect import bisect_left
from collections import defaultdict
from itertools import accumulate
from typing import Any, Final

BOUNDS_US: Final = tuple(1.2**power for power in range(100))
SHARES: Final = {"lat500": 0.5, "lat990": 0.99, "lat995": 0.995, "lat999": 0.999}
OPERATIONS_MOST: Final = 1000  # by name; an application may send any word
COUNTERS: Final = (
    "OperationSuccess", "OperationFailure", "ConnectionCreated", "ConnectionClosed", "ConnectionCreateFailed",
    "ConnectionBorrowed", "ConnectionReturned", "PoolExhausted", "SocketTimeout", "OperationTimeout", "NumFailover",
    "NoHostCount", "UnknownError", "BadRequest", "Throttled", "Retried", "BatchParts", "HopsLocal", "HopsRemote",
)  # fmt: skip


class Latencies:
    def __init__(self) -> None:
        self._counts = [0] * (len(BOUNDS_US) + 1)
        self.total_s = 0.0
        self.errors = 0

    def add(self, seconds: float) -> None:
        self._counts[bisect_left(BOUNDS_US, seconds * 1e6)] += 1
        self.total_s += seconds

    def statistics(self) -> dict[str, float]:
        """Microseconds; a percentile is the upper bound of its bucket, a fifth too high at most."""
        below = list(accumulate(self._counts))
        count = below[-1]
        found = {"SUCCESS": count - self.errors, "ERROR": self.errors, "latMean": self.total_s * 1e6 / max(count, 1)}
        places = {name: min(bisect_left(below, share * count), len(BOUNDS_US) - 1) for name, share in SHARES.items()}
        return found | {name: BOUNDS_US[place] if count else 0.0 for name, place in places.items()}


class Stats:
    def __init__(self) -> None:
        self.counts = dict.fromkeys(COUNTERS, 0)
        self.borrowing = Latencies()
        self._operations: defaultdict[str, Latencies] = defaultdict(Latencies)

    def of(self, name: str) -> Latencies:
        is_known = name in self._operations or len(self._operations) < OPERATIONS_MOST
        return self._operations[name if is_known else "OTHER"]

    def statistics(self, hosts: dict[str, dict[str, Any]]) -> dict[str, Any]:
        counts, waits = self.counts, self.borrowing.statistics()
        up = sum(host["state"] == "ACTIVE" for host in hosts.values())
        pool = {
            **counts,
            "ConnectionBusy": counts["ConnectionBorrowed"] - counts["ConnectionReturned"],
            "ConnectionOpen": counts["ConnectionCreated"] - counts["ConnectionClosed"],
            "ConnectionBorrowedAvgLat": waits["latMean"],
            "ConnectionBorrowedLatP50": waits["lat500"],
            "ConnectionBorrowedLatP99": waits["lat990"],
            "HostCount": len(hosts),
            "HostUpCount": up,
            "HostDownCount": len(hosts) - up,
        }
        operations = {name: one.statistics() for name, one in sorted(self._operations.copy().items())}
        return {"pool": pool, "hosts": hosts, "ops": operations}
