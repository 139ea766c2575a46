"""Carries health reports between the admin processes of two nodes; links/report_channel.py has the diagram.

The reports travel over the peer port, which every node reaches and which is authenticated. Admin ports often listen
only on loopback.
"""

from typing import Final

from dynomite_mp.ipc.proxies import WorkerProxy
from dynomite_mp.workers.calls.peer_calls import CALLS, CallError, NetflixNodeError, PeerCalls, UnknownVerbError
from dynomite_mp.workers.links.report_channel import NoReport, ReportChannel

ADMIN_S: Final = 2.0
CALL_MS: Final = 3000


class ReportRelay:
    def __init__(self, calls: PeerCalls, admin: WorkerProxy) -> None:
        self._calls = calls
        self.channel = ReportChannel(admin, self._fetch, "its admin process does not answer")
        calls.handlers["report"] = self._give

    async def _fetch(self, address: str, subject: int) -> bytes:
        self._calls.hurry(address, CALLS)  # the connection may be waiting to retry since the node was last down
        try:
            error, report = await self._calls.call(address, "report", subject, timeout_ms=CALL_MS)
        except (NetflixNodeError, UnknownVerbError):
            raise NoReport("it runs Netflix Dynomite or an earlier release") from None
        except CallError:
            raise NoReport("its replication process does not answer") from None
        if error:
            raise NoReport(error)
        return bytes(report)

    async def _give(self, subject: int) -> tuple[str, bytes]:
        try:
            return "", await self.channel.ask("", subject, ADMIN_S)
        except NoReport as failure:
            return failure.detail, b""
