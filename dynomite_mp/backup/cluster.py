"""The cluster as a command sees it: its nodes, their state, and connections to their datastores and client ports.

Everything is discovered at the admin port (workers.admin.backup_service).

Invariant: the clock of the command's machine never decides what has expired. `Cluster.now_ms` is the time for that.
"""

import base64
import json
import logging
import re
import ssl
import statistics
import time
from collections.abc import Collection, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from typing import Any, Final

from dynomite_mp.backup.connection import Connection, Unavailable, is_error, open_socket
from dynomite_mp.backup.currency import awaited_datacenter, doubt_in, remote_doubt_in
from dynomite_mp.backup.identity import Identity, check_configured
from dynomite_mp.config.credentials import trusting
from dynomite_mp.config.values import Address
from dynomite_mp.errors import BackupError
from dynomite_mp.node.connections import Destination, http_exchange

log = logging.getLogger(__name__)

ANSWER_S: Final = 10.0
ASKED_AT_ONCE: Final = 16
HINT_BY_STATUS: Final = {
    401: "give --user and --password-file, or --token-file",
    403: "give --user and --password-file, or --token-file",
    404: "it is an older release or a Netflix Dynomite node; upgrade it",
}

Report = dict[str, Any]
"""A node's answer to /backup/node."""


class UnknownRoute(BackupError):
    """The node runs an earlier release."""


@dataclass(frozen=True, slots=True)
class Access:
    """How to reach the cluster and log in."""

    admins: Sequence[Destination]
    """Admin ports. The first member that answers is the contact node; the others override discovered addresses."""
    user: str | None = None
    password: str | None = field(default=None, repr=False)
    token: str | None = field(default=None, repr=False)
    context: ssl.SSLContext | None = None
    """For nodes that are discovered. Without it, a client port without TLS is preferred."""
    client: Destination | None = None
    """The contact node's client port, if its configuration file was read."""
    is_password_optional: bool = False
    """The password is the datastore's, which a node may or may not ask clients for."""
    expected: Identity = field(default_factory=Identity)
    """The cluster that a configuration file describes, if that file names the contact node."""
    spare_admin: Destination | None = None
    """The admin port of a file that only gives credentials. It is used only if it belongs to the same cluster."""


@dataclass(frozen=True, slots=True)
class Member:
    id: str
    address: str
    datacenter: str
    rack: str
    host: str
    stats_port: int
    tokens: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class DatastoreFacts:
    """What the checks of a transfer know about one node's datastore. An earlier release tells less."""

    ids: Sequence[str] = ()
    has_foreign_keys: bool = False
    databases: int = 0
    limit_bytes: int = 0
    evicted_keys: int | None = None
    """None if it does not evict."""


class Cluster:
    def __init__(self, access: Access) -> None:
        self._access = access
        self._admins: dict[str, Destination] = {}
        self._clock_offset_ms: int | None = None
        answers: list[tuple[Destination, Report]] = []
        errors = []
        for admin in filter(None, (*access.admins, access.spare_admin)):
            try:
                answers.append((admin, admin_document(self._access, admin, "GET", "/backup/node")))
            except BackupError as error:
                errors.append(error)
        if not answers or answers[0][0] not in access.admins:
            raise BackupError(errors[0].detail, errors[0].hint or "name a running node with --node or --conf")
        answers.sort(key=lambda one: (one[0] not in access.admins, one[1].get("is_outside", False)))
        first, self.settings = answers[0]
        self.contact_admin = first
        self.known_as = Identity.of_report(self.settings, first.address.host)
        check_configured(access.expected, self.known_as, first.address)
        for admin, report in answers:
            if not (other := Identity.of_report(report, admin.address.host)).differs_from(self.known_as):
                self._admins.setdefault(report["id"], admin)
            elif admin in access.admins:
                raise BackupError(
                    f"{first.address} belongs to {self.known_as}, but {admin.address} belongs to {other}",
                    "name nodes of one cluster",
                )
        self.members = members_of(self.settings)
        self.contact = next(member for member in self.members if member.id == self.settings["id"])
        self.is_memcached: bool = self.settings["data_store"] == "memcache"

    def rediscovered(self) -> "Cluster":
        """Read the topology again. Any known node will do if the contact node is gone."""
        others = [self._admin(member) for member in self.neighbours() if member.id not in self._admins]
        return Cluster(replace(self._access, admins=[*self._admins.values(), *others], expected=self.known_as))

    def __str__(self) -> str:
        name = f"the cluster {self.settings['cluster_name']!r}" if self.settings["cluster_name"] else "the cluster"
        count = f"{len(self.members)} node{'s' * (len(self.members) > 1)}"
        return f"{name} at {self._admins[self.contact.id].address} ({count})"

    @property
    def identity(self) -> str:
        return " ".join(sorted(member.address for member in self.members))

    def neighbours(self) -> list[Member]:
        """Return the nodes of the contact node's datacenter, that node first."""
        near = [member for member in self.members if member.datacenter == self.contact.datacenter]
        return sorted(near, key=lambda member: member != self.contact)

    def report(self, member: Member) -> Report:
        admin = self._admin(member)
        report: Report = admin_document(self._access, admin, "GET", "/backup/node")
        addresses = [row["address"] for row in report["members"] if row["id"] == report["id"]]
        is_same = report["id"] == member.id or addresses == [member.address]  # a change of its tokens changes the id
        if not is_same or Identity.of_report(report, admin.address.host).differs_from(self.known_as):
            raise BackupError(f"the admin port of {member.address} is not known", "name it with one more --node")
        return report

    def reports(self, members: Sequence[Member] = ()) -> dict[Member, Report | BackupError]:
        """Ask these nodes, or else all."""

        def ask(member: Member) -> Report | BackupError:
            try:
                return self.report(member)
            except BackupError as error:
                return error

        with ThreadPoolExecutor(ASKED_AT_ONCE) as pool:
            return dict(zip(members or self.members, pool.map(ask, members or self.members), strict=True))

    def datastores(self, members: Sequence[Member] = ()) -> dict[Member, DatastoreFacts]:
        """Describe the datastores of these nodes, or else of all. The facts of a node that is down are empty.

        An admin port is on loopback by default. So a node asks those nodes that this command cannot reach.
        """
        reports = self.reports(members)
        relayed: dict[str, Report | None] = {}
        reached = [member for member, one in reports.items() if isinstance(one, dict)]
        if len(reached) < len(reports):
            relay = self.contact if self.contact in reached or not reached else reached[0]
            health = admin_document(self._access, self._admin(relay), "GET", "/health/cluster")
            relayed = {row["address"]: row["report"] for row in health["nodes"]}
        return {
            member: _reported_facts(one) if isinstance(one, dict) else self._relayed_facts(relayed.get(member.address))
            for member, one in reports.items()
        }

    def _relayed_facts(self, report: Report | None) -> DatastoreFacts:
        """Read a node's part of /health/cluster."""
        if not (report and (usage := report["datastore"])):
            return DatastoreFacts()
        may_use_disk = self.is_memcached and not self.settings.get("memory_limit_bytes")  # by extstore
        return DatastoreFacts(
            usage.get("ids", ()),
            report.get("has_foreign_keys", False),
            1 if self.is_memcached else int(dict(report.get("settings", ())).get("databases", 0)),
            0 if may_use_disk else usage["max_bytes"],
            usage["evicted_keys"] if usage["evicts"] else None,
        )

    def runs_log(self) -> bool:
        """Return whether the nodes run the replication log, so that each datastore has a stored position."""
        health = admin_document(self._access, self._admin(self.contact), "GET", "/health/cluster")
        shards = (shard for dc in health["datacenters"] for shard in dc["shards"])
        return any(row["role"] == "leader" for shard in shards for row in shard["replicas"])

    def now_ms(self) -> int:
        """Return the time by the median clock of this datacenter's nodes. It is late by the time of one answer."""
        if self._clock_offset_ms is None:
            with ThreadPoolExecutor(ASKED_AT_ONCE) as pool:
                offsets = [ms for ms in pool.map(self._clock_offset_of, self.neighbours()) if ms is not None]
            if not offsets:
                raise BackupError(f"no node of {self} tells its time", "check its admin ports, and run this again")
            self._clock_offset_ms = statistics.median_low(offsets)
        return _monotonic_ms() + self._clock_offset_ms

    def _clock_offset_of(self, member: Member) -> int | None:
        """Return the node's time minus this machine's monotonic time, or None if the node does not answer."""
        try:
            if "wall_ms" not in (report := self.report(member)):  # 0.3.0 has it only in the health report
                health = admin_document(self._access, self._admin(member), "GET", "/health/cluster")
                report = next(row["report"] for row in health["nodes"] if row["address"] == health["asked"])
        except BackupError:
            return None
        return int(report["wall_ms"]) - _monotonic_ms()

    def evictions(self) -> dict[Member, int]:
        """Return how many keys each datastore that evicts has evicted."""
        return {member: one.evicted_keys for member, one in self.datastores().items() if one.evicted_keys is not None}

    def homed_prefixes(self) -> list[bytes]:
        """Return the prefixes of the rules of `homes`, in their order."""
        if len({member.datacenter for member in self.members}) == 1:
            return []
        rows = admin_document(self._access, self._admin(self.contact), "GET", "/homes")["homes"]
        return [row["rule"].removeprefix("prefix ").encode() for row in rows if row["rule"].startswith("prefix ")]

    def doubt(self, member: Member) -> str:
        """Return why the node may be missing acknowledged writes, or "". Raise BackupError if it does not say."""
        return doubt_in(admin_document(self._access, self._admin(member), "GET", "/health/cluster"))

    def check_fallback(self, member: Member, consistency: str) -> None:
        """Refuse to continue a listing in a stale rack. At DC_ONE, its node would list what it has."""
        if consistency == "DC_ONE" and member.rack != self.contact.rack and (why := self.doubt(member)):
            raise Unavailable(f"{member.address} may not list all keys: {why}")

    def positions(self, members: Collection[Member]) -> dict[str, Report]:
        """Return the log positions of the nodes that answer, by node id.

        The contact node asks its peers. Those of `members` that it does not reach are asked at their own admin ports.
        """

        def ask(member: Member) -> dict[str, Report]:
            try:
                self.report(member)  # another cluster's node may listen at a discovered address
                return dict(admin_document(self._access, self._admin(member), "GET", "/backup/positions"))
            except UnknownRoute:
                return {member.id: {}}
            except BackupError as error:
                log.debug("%s gives no positions: %s", member.address, error)
                return {}

        found = ask(self.contact)
        with ThreadPoolExecutor(ASKED_AT_ONCE) as pool:
            for more in pool.map(ask, [one for one in members if one.id not in found and one != self.contact]):
                found |= more
        return found

    def remote_doubt(self) -> str:
        """Return why another datacenter may have keys that the contact node's does not, or ""."""
        if len(self.neighbours()) == len(self.members):
            return ""
        return remote_doubt_in(admin_document(self._access, self._admin(self.contact), "GET", "/health/cluster"))

    def awaited_datacenter(self, age_ms: float) -> str:
        """Return a datacenter from which the contact node's still expects a write older than `age_ms`, or ""."""
        if len(self.neighbours()) == len(self.members):
            return ""
        health = admin_document(self._access, self._admin(self.contact), "GET", "/health/cluster")
        return awaited_datacenter(health, age_ms)

    def record_progress(self, done: int, total: int) -> None:
        admin_document(self._access, self._admin(self.contact), "POST", f"/backup/progress/{done}/{total}")

    def record_backup(self, member: Member, unix_ms: int) -> None:
        admin_document(self._access, self._admin(member), "POST", f"/backup/completed/{unix_ms // 1000}")

    def open_datastore(self, member: Member) -> Connection:
        """Return a read-only connection to the node's datastore."""
        admin = self._admin(member)
        headers = {"Host": "localhost", "Connection": "upgrade", "Upgrade": "datastore", **login_headers(self._access)}
        head = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        connection = Connection(f"the datastore of {member.address}", open_socket(_name(admin), admin))
        with connection.closed_on_error():
            connection.send(f"POST /backup/datastore HTTP/1.1\r\n{head}\r\n".encode())
            status = connection.line().partition(b" ")[2][:3]
            while connection.line():
                pass
            if status != b"101":
                raise _refusal(admin, int(status) if status.isdigit() else 0, connection.line())
        return connection

    def open_client(self, member: Member) -> Connection:
        access = self._access
        if member == self.contact and access.client is not None and self._admin(member) == access.admins[0]:
            destination = access.client
        else:
            destination = self._client_port(member)
        name, password = f"the client port {destination.address}", None if self.is_memcached else access.password
        if password and access.is_password_optional:
            with Connection.open(name, destination) as probe:
                password = password if is_error(probe.pipeline([("PING",)])[0]) else None
        return Connection.open(name, destination, access.user, password)

    def _client_port(self, member: Member) -> Destination:
        report, admin = self.report(member), self._admin(member).address
        uses_tls = report["tls_listen"] and (self._access.context or not report["listen"])
        host, port, path = report["tls_listen" if uses_tls else "listen"]
        if admin.path is None and (host in ("0.0.0.0", "::", "") or host == report["stats_host"]):
            host = admin.host  # the name under which this machine reaches the node
        address = Address("", 0, path) if path else Address(host, port).from_here
        context = (self._access.context or trusting(None)) if uses_tls else None
        return Destination(address, context, address.host)

    def _admin(self, member: Member) -> Destination:
        if member.id in self._admins:
            return self._admins[member.id]
        uses_tls = self._admins[self.contact.id].context is not None
        return Destination(
            Address(member.host, member.stats_port), self._access.context if uses_tls else None, member.host
        )


def _reported_facts(report: Report) -> DatastoreFacts:
    return DatastoreFacts(
        report.get("datastore_ids", ()),
        report.get("has_foreign_keys", False),
        report["databases"],
        report.get("memory_limit_bytes", 0),
        report.get("evicted_keys"),
    )


def _monotonic_ms() -> int:
    return time.monotonic_ns() // 1_000_000


def login_headers(access: Access) -> dict[str, str]:
    if access.token:
        if not re.fullmatch(r"[\t -\xff]+", access.token):
            raise BackupError(
                "the admin token has several lines, or a character that an HTTP header cannot hold",
                "check --token-file or admin_token, also for a byte order mark",
            )
        return {"Authorization": f"Bearer {access.token}"}
    login = base64.b64encode(f"{access.user or ''}:{access.password}".encode(errors="surrogateescape")).decode()
    return {"Authorization": f"Basic {login}"} if access.password else {}


def admin_document(access: Access, admin: Destination, method: str, path: str) -> Any:
    """Return the JSON answer of an admin port. Raise Unavailable if it gives none, and BackupError if it refuses."""
    sock = open_socket(_name(admin), admin)
    sock.settimeout(ANSWER_S)
    try:
        status, body = http_exchange(sock, method, path, login_headers(access))
    except OSError as error:
        raise Unavailable(f"{_name(admin)} gives no HTTP answer ({type(error).__name__})") from None
    if status != 200 or not body.startswith(b"{"):
        raise _refusal(admin, 404 if status == 200 else status, body)
    return json.loads(body)


def members_of(report: Report) -> list[Member]:
    return sorted((Member(**row | {"tokens": tuple(row["tokens"])}) for row in report["members"]), key=lambda m: m.id)


def _name(admin: Destination) -> str:
    return f"the admin port {admin.address}"


def _refusal(admin: Destination, status: int, body: bytes) -> BackupError:
    detail = f"{_name(admin)} answers {status}: {body[:300].decode(errors='replace').strip()}"
    kind = UnknownRoute if status == 404 else BackupError
    return Unavailable(detail) if status >= 500 else kind(detail, HINT_BY_STATUS.get(status, ""))
