"""The REST verbs: one table of routes, and what each of them does. No HTTP here: a handler gets the words of the path
and returns an `Answer`.

The table is the only place that names a path: dispatch (`http_server`), `/help` and the documentation derive from it.
Paths and bodies are those of Netflix Dynomite where it has them; the status codes are real (docs/operations.md).

A verb that changes a setting takes effect in one way only:

    admin --COMMAND set--> supervisor --CONTROL set--> every worker, the admin process among them

and is answered OK when that CONTROL has come back.
"""

import asyncio
import json
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from typing import Any, Final, Protocol

from dynomite_mp.enums import Consistency, NodeState
from dynomite_mp.errors import DynomiteError
from dynomite_mp.ipc.bulletin import RepairRow
from dynomite_mp.log import LEVEL_MAX, LEVEL_MIN
from dynomite_mp.membership.view import ClusterView
from dynomite_mp.metrics import health
from dynomite_mp.metrics.describe import ClusterDocument
from dynomite_mp.metrics.node import NodeMetrics
from dynomite_mp.metrics.overview import health_document, hotspots_document
from dynomite_mp.metrics.recovery import joining_nodes, objection_to, recovery_document
from dynomite_mp.metrics.report import NodeReport
from dynomite_mp.workers.admin import console
from dynomite_mp.workers.admin.backup_service import BackupService
from dynomite_mp.workers.admin.cluster_watch import ClusterWatch
from dynomite_mp.workers.admin.live_settings import LiveSettings

TEXT: Final = "text/plain; charset=utf-8"
JSON: Final = "application/json; charset=utf-8"
OK_BODY: Final = "OK\r\n"
TIMEOUT_FACTOR_MIN: Final = 1
TIMEOUT_FACTOR_MAX: Final = 10
STATE_POLLS: Final = 100
STATE_POLL_S: Final = 0.01
REPAIR_POLLS: Final = 300  # the replication process reports its progress once a second
ALL_PEERS: Final = "all"


@dataclass(frozen=True, slots=True)
class Answer:
    status: int
    body: bytes
    content_type: str = TEXT
    headers: Mapping[str, str] = field(default_factory=dict)
    take_over: Callable[[asyncio.Transport], None] | None = None
    """With status 101: gets the connection after the answer."""

    @classmethod
    def text(cls, text: str, status: int = 200, headers: Mapping[str, str] | None = None) -> "Answer":
        return cls(status, text.encode(), headers=headers or {})

    @classmethod
    def json(cls, document: Mapping[str, Any] | Sequence[Any], status: int = 200) -> "Answer":
        return cls(status, json.dumps(document, separators=(",", ":")).encode() + b"\n", JSON)


OK: Final = Answer.text(OK_BODY)
NO_MEMBER: Final = Answer.text(
    "this node is no member of its cluster, or serves no keys; ask another node, or run dynomite-mp health\n", 409
)


class CommandRefused(Exception):
    """A command did not take effect: an HTTP status and a sentence."""

    def __init__(self, status: int, sentence: str) -> None:
        super().__init__(sentence)
        self.status = status
        self.sentence = sentence


class NodeSource(Protocol):
    """The source of the metrics: the slab, the process table, and the clock they are compared with."""

    view: ClusterView

    def node_metrics(self) -> NodeMetrics: ...

    def info(self) -> dict[str, Any]: ...

    def metrics(self, report: NodeReport | None = None, *, has_log: bool = False) -> tuple[bytes, str]: ...

    async def status(self) -> dict[str, Any]: ...

    def forget_histograms(self) -> None: ...

    def now_ns(self) -> int: ...


class CommandLink(Protocol):
    """The link to the supervisor. `set` returns once the setting is applied, or raises `CommandRefused`."""

    async def set(self, key: str, value: str | int) -> None: ...


Words = Mapping[str, str]


class RestService:
    """What the routes do. One instance serves all requests."""

    def __init__(
        self,
        source: NodeSource,
        settings: LiveSettings,
        link: CommandLink,
        backups: BackupService | None = None,
        watch: ClusterWatch | None = None,
    ) -> None:
        self._watch = watch
        self._backups = backups
        self._source = source
        self._settings = settings
        self._link = link
        self.elect: Callable[[], Awaitable[tuple[int, str]]] | None = None
        self.ask_topology: Callable[[str, str], Awaitable[tuple[int, str]]] | None = None

    # -- reading

    async def info(self, words: Words) -> Answer:
        return Answer.json(self._source.info())

    async def metrics(self, words: Words) -> Answer:
        report, has_log = (await self._watch.own_report(), self._watch.has_log) if self._watch else (None, False)
        body, content_type = self._source.metrics(report, has_log=has_log)
        return Answer(200, body, content_type)

    async def ping(self, words: Words) -> Answer:
        return OK

    async def help(self, words: Words) -> Answer:
        return Answer.text(help_text())

    async def health_live(self, words: Words) -> Answer:
        verdict = health.live(self._source.node_metrics(), self._source.now_ns())
        return Answer.json({"live": verdict.good, "reasons": list(verdict.reasons)}, 200 if verdict.good else 503)

    async def health_ready(self, words: Words) -> Answer:
        verdict = health.ready(self._source.node_metrics(), self._source.now_ns())
        return Answer.json({"ready": verdict.good, "reasons": list(verdict.reasons)}, 200 if verdict.good else 503)

    async def health_synced(self, words: Words) -> Answer:
        verdict = health.synced(self._source.node_metrics(), self._source.now_ns())
        return Answer.json({"synced": verdict.good, "reasons": list(verdict.reasons)}, 200 if verdict.good else 503)

    async def health_settled(self, words: Words) -> Answer:
        verdict = health.settled(self._source.node_metrics(), self._source.now_ns())
        return Answer.json({"settled": verdict.good, "reasons": list(verdict.reasons)}, 200 if verdict.good else 503)

    async def health_cluster(self, words: Words) -> Answer:
        assert self._watch is not None
        return Answer.json(health_document(await self._watch.survey.get()))

    async def hotspots(self, words: Words) -> Answer:
        assert self._watch is not None
        return Answer.json(hotspots_document(await self._watch.survey_with_keys.get()))

    async def history(self, words: Words) -> Answer:
        assert self._watch is not None
        return Answer.json(await self._watch.history.get())

    async def status(self, words: Words) -> Answer:
        return Answer.json(await self._source.status())

    async def console(self, words: Words) -> Answer:
        name = words.get("file", console.PAGE)
        if name not in console.CONTENT_TYPES:
            return Answer.text("the console has no such file; open /console\n", 404)
        return Answer(200, console.read(name), console.CONTENT_TYPES[name], console.HEADERS)

    def _cluster(self) -> ClusterDocument:
        node = self._source.node_metrics()
        return ClusterDocument(self._source.view, node.identity, health.node_state(node), node.cluster)

    async def cluster_describe(self, words: Words) -> Answer:
        return Answer.json(self._cluster().nested())

    async def cluster_describe_flat(self, words: Words) -> Answer:
        return Answer.json(self._cluster().flat())

    async def get_seeds(self, words: Words) -> Answer:
        return Answer.text(self._cluster().seeds())

    async def get_state(self, words: Words) -> Answer:
        return Answer.text(f"State: {health.node_state(self._source.node_metrics()).name}\n")

    async def get_consistency(self, words: Words) -> Answer:
        read, write = self._settings.read_consistency, self._settings.write_consistency
        return Answer.text(f"Read Consistency: {read.name}\r\nWrite Consistency: {write.name}\r\n")

    async def get_timeout_factor(self, words: Words) -> Answer:
        return Answer.text(f"Timeout factor: {self._settings.timeout_factor}\n")

    # -- changing

    async def _set(self, key: str, value: str | int, done: Answer = OK) -> Answer:
        """Puts a setting in force, unless it is already."""
        if self._settings.holds(key, value):
            return done
        try:
            await self._link.set(key, value)
        except CommandRefused as refused:
            return Answer.text(refused.sentence + "\n", refused.status)
        return done

    async def set_consistency(self, words: Words) -> Answer:
        operation, level = words["operation"].lower(), words["level"].upper()
        if operation not in ("read", "write"):
            return Answer.text("a consistency is set for 'read' or 'write'\n", 400)
        if level not in Consistency.__members__:
            known = ", ".join(name.lower() for name in Consistency.__members__)
            return Answer.text(f"unknown consistency level; known are {known}\n", 400)
        return await self._set(f"{operation}_consistency", level.lower())

    async def set_timeout_factor(self, words: Words) -> Answer:
        factor = _whole_number(words["factor"])
        if factor is None:
            return Answer.text("the time-out factor is a whole number from 1 to 10\n", 400)
        return await self._set("timeout_factor", min(max(factor, TIMEOUT_FACTOR_MIN), TIMEOUT_FACTOR_MAX))

    async def set_log_level(self, words: Words) -> Answer:
        level = _whole_number(words["level"])
        if level is None or not LEVEL_MIN <= level <= LEVEL_MAX:
            return Answer.text(f"the log level is a whole number from {LEVEL_MIN} to {LEVEL_MAX}\n", 400)
        return await self._set("log_level", level)

    async def log_level_up(self, words: Words) -> Answer:
        return await self._set("log_level", min(self._settings.log_level + 1, LEVEL_MAX))

    async def log_level_down(self, words: Words) -> Answer:
        return await self._set("log_level", max(self._settings.log_level - 1, LEVEL_MIN))

    async def reset_histograms(self, words: Words) -> Answer:
        self._source.forget_histograms()
        return OK

    async def read_repairs(self, words: Words) -> Answer:
        verb = words["verb"]
        if verb not in ("enable", "disable"):
            return Answer.text("read repairs are set to 'enable' or 'disable'\n", 400)
        done = Answer.text(f"Read Repairs: {verb.upper()}D\r\n")
        return await self._set("read_repairs_enabled", int(verb == "enable"), done)

    async def repair(self, words: Words) -> Answer:
        """Show the running repair, or else the last one. Before the first repair, show an empty object."""
        row = self._repair()
        return Answer.json(asdict(row) if row is not None else {})

    def _is_outside(self) -> bool:
        """Return whether this node knows no member, as before it is added and after its removal."""
        is_alone = all(node.is_local for node in self._source.view.topology.nodes())
        return is_alone and bool(self._source.node_metrics().total("outside_cluster"))

    def _repair(self) -> RepairRow | None:
        return next(iter(self._source.node_metrics().cluster.repairs), None)

    async def set_repair(self, words: Words) -> Answer:
        """Start or stop a repair. `start` returns the name of the run once it shows in `/repair`."""
        verb = words["verb"]
        if verb not in ("start", "stop"):
            return Answer.text("a comparison is told to 'start' or 'stop'\n", 400)
        if verb == "stop":
            return await self._set("repair", "stop")
        if self._is_outside():
            return NO_MEMBER
        row = self._repair()
        if row is not None and row.state == "running":
            return Answer.text("a comparison is under way; see /repair\n", 409)
        run = f"{self._source.now_ns():x}"
        answer = await self._set("repair", run)
        for _ in range(REPAIR_POLLS if answer is OK else 0):
            row = self._repair()
            if row is not None and row.run == run:
                return Answer.json({"run": run})
            await asyncio.sleep(STATE_POLL_S)
        return answer if answer is not OK else Answer.text("the replication process does not answer\n", 503)

    async def homes(self, words: Words) -> Answer:
        return Answer.json({"homes": [asdict(row) for row in self._source.node_metrics().cluster.homes]})

    async def move_home(self, words: Words) -> Answer:
        """A rule is named by its place in /homes, since a prefix can hold any character."""
        cluster = self._source.node_metrics().cluster
        rules = {str(number): row.rule for number, row in enumerate(cluster.homes)}
        names = sorted({member.dc for member in cluster.members})
        if words["verb"] not in ("move", "force"):
            return Answer.text("a home is told to 'move' or 'force'\n", 400)
        if words["rule"] not in rules:
            return Answer.text("no such rule; count from 0 in the list of /homes\n", 404)
        if words["datacenter"] not in names:
            return Answer.text(f"no such datacenter; known are {', '.join(names)}\n", 404)
        assert self._watch is not None
        for shard in (await self._watch.survey.get()).shards.get(words["datacenter"], ()):
            if all(row.role == "unreachable" for row in shard.replicas):
                where = f"shard {shard.name} answers in {words['datacenter']}"
                return Answer.text(f"no replica of {where}, so it cannot be a home; start its nodes first\n", 409)
        return await self._set("home", "\n".join((words["verb"], words["datacenter"], rules[words["rule"]])))

    async def topology(self, words: Words) -> Answer:
        verb = words.get("verb", "status")
        if self.ask_topology is None or verb not in (("plan", "apply") if "changes" in words else ("status", "abort")):
            return Answer.text("the topology takes abort, plan/CHANGES or apply/CHANGES\n", 400)
        status, body = await self.ask_topology(verb, words.get("changes", ""))
        return Answer(status, body.encode() + b"\n", JSON if status == 200 else TEXT)

    async def recovery(self, words: Words) -> Answer:
        assert self._watch is not None
        document = recovery_document(await self._watch.survey.get(), await self._topology_status())
        return NO_MEMBER if self._is_outside() and not any(document.values()) else Answer.json(document)

    async def _topology_status(self) -> dict[str, Any]:
        """Empty if this node takes no part in topology changes, or if its io worker does not answer."""
        status, body = await self.ask_topology("status", "") if self.ask_topology is not None else (409, "")
        return json.loads(body) if status == 200 else {}

    async def check_recovery(self, words: Words) -> Answer:
        return await self.recover(words, is_dry_run=True)

    async def recover(self, words: Words, *, is_dry_run: bool = False) -> Answer:
        assert self._watch is not None
        verb, survey, names = words["verb"], await self._watch.survey.get(), []
        if verb not in (("lost", "elect") if "nodes" in words else ("accept-loss",)):
            return Answer.text("recover takes lost/NODES, elect/NODE or accept-loss\n", 400)
        topology = await self._topology_status() if verb == "lost" else {}
        is_changing = topology.get("state", "stable") != "stable"
        if not (survey.has_log or is_changing):
            return Answer.text("this node has no replication log; see `replication:`\n", 409)
        nodes = {name: (node.name, node.host, node.address) for name, node in survey.nodes.items()}
        nodes_and_joining = joining_nodes(topology) | nodes
        for word in words["nodes"].split(",") if "nodes" in words else ():
            found = [name for name, own in nodes_and_joining.items() if word in own]
            if len(found) != 1:
                known = ", ".join(map(survey.address, nodes_and_joining))
                return Answer.text(f"{word} does not name one node; known are {known}\n", 400)
            names += found
        if names and (objection := objection_to(survey, verb, names, topology)):
            return Answer.text(f"{objection}\n", 409)
        done = Answer.json({"nodes": list(map(survey.address, names))})
        if is_changing and not is_dry_run:  # the map tells the replicas, because a switch renames them
            assert self.ask_topology is not None
            status, body = await self.ask_topology("lost", ",".join(map(survey.address, names)))
            return done if status == 200 else Answer.text(f"{body}\n", status)
        return done if is_dry_run else await self._set("recover", json.dumps([verb, names]), done)

    async def force_election(self, words: Words) -> Answer:
        if self.elect is None:
            return Answer.text("this node has no replication log; see `replication:`\n", 409)
        status, body = await self.elect()
        return OK if status == 200 else Answer.text(f"{body}\n", status)

    async def set_state(self, words: Words) -> Answer:
        wanted = words["state"].upper()
        if wanted not in ("STANDBY", "WRITES_ONLY", "RESUMING", "NORMAL"):
            return Answer.text("a node's state is set to 'standby', 'writes_only', 'resuming' or 'normal'\n", 400)
        answer = await self._set("node_state", wanted.lower())
        for _ in range(STATE_POLLS if answer is OK else 0):
            if health.node_state(self._source.node_metrics()) is NodeState[wanted]:
                break  # get_state reads from gossip, which learns of the change later
            await asyncio.sleep(STATE_POLL_S)
        return answer

    async def set_peer(self, words: Words) -> Answer:
        """Set a peer up or down, or reset it. `name` is a host, as in Netflix Dynomite, or host:port, or `all`."""
        verb, name = words["verb"], words["name"]
        if verb not in ("up", "down", "reset"):
            return Answer.text("a peer is set 'up', 'down' or 'reset'\n", 400)
        others = [node for node in self._source.view.topology.nodes() if not node.is_local]
        named = [node for node in others if name in (ALL_PEERS, node.name, node.address)]
        if not named and name != ALL_PEERS:
            known = ", ".join(node.name for node in others) or "none; this node is alone"
            return Answer.text(f"no peer is called {name}; known are {known}\n", 404)
        answer = OK
        for node in named:
            # A reset ends an earlier `down`; `up` and `down` are told to restarted processes again, a reset is not.
            answer = await self._set(f"peer/{node.address}", "down" if verb == "down" else "up")
            if verb == "reset" and answer is OK:
                answer = await self._set("peer_reset", node.address)
            if answer is not OK:
                break
        return answer

    # -- backups

    async def backup_node(self, words: Words) -> Answer:
        assert self._backups is not None
        usage = (await self._watch.datastore.usage.get())[0] if self._watch else None
        return Answer.json(self._backups.report(self._source.view, self._source.node_metrics(), usage))

    async def backup_positions(self, words: Words) -> Answer:
        assert self._watch is not None
        return Answer.json(await self._watch.positions())

    async def backup_datastore(self, words: Words) -> Answer:
        assert self._backups is not None
        try:
            return Answer(101, b"", take_over=await self._backups.open_datastore())
        except (OSError, DynomiteError) as error:
            return Answer.text(f"the datastore cannot be reached: {error}\n", 503)

    async def backup_progress(self, words: Words) -> Answer:
        assert self._backups is not None
        if not all(word.isascii() and word.isdigit() and len(word) <= 15 for word in words.values()):
            return Answer.text("the progress is two whole numbers of keys\n", 400)
        self._backups.record_progress(int(words["done"]), int(words["total"]))
        return Answer.json({})

    async def backup_completed(self, words: Words) -> Answer:
        assert self._backups is not None
        if not (words["time"].isascii() and words["time"].isdigit() and len(words["time"]) <= 12):
            return Answer.text("the time is a whole number of seconds since 1970\n", 400)
        self._backups.record_backup(int(words["time"]))
        return Answer.json({})


def _whole_number(text: str) -> int | None:
    return int(text) if text.isascii() and text.isdigit() and len(text) <= 9 else None


Handler = Callable[[RestService, Words], Awaitable[Answer]]


@dataclass(frozen=True, slots=True)
class Route:
    """A row of the table. `{word}` in the path is handed to the handler; `choices` is what help says for it."""

    path: str
    handler: Handler
    mutating: bool
    help: str
    choices: Mapping[str, str] | None = None
    methods: tuple[str, ...] = ("GET", "POST")
    is_for_backups: bool = False
    """The caller needs the right to read all keys, even on loopback."""
    names_keys: bool = False
    """The caller needs the right to read all keys and the slow log, even on loopback."""

    @property
    def is_audited(self) -> bool:
        return self.mutating or self.handler is RestService.backup_datastore

    @property
    def shown(self) -> str:
        path = self.path
        for word, choice in (self.choices or {}).items():
            path = path.replace("{" + word + "}", f"<{choice}>")
        return path


LEVELS: Final = "|".join(name.lower() for name in Consistency.__members__)
READ_ONLY: Final = False
MUTATING: Final = True
GET: Final = ("GET",)

ROUTES: Final[tuple[Route, ...]] = (
    Route("/", RestService.info, READ_ONLY, "the same as /info", methods=GET),
    Route("/info", RestService.info, READ_ONLY, "statistics of this node, as JSON"),
    Route("/help", RestService.help, READ_ONLY, "this list"),
    Route("/ping", RestService.ping, READ_ONLY, "OK while the admin process answers"),
    Route("/metrics", RestService.metrics, READ_ONLY, "metrics for Prometheus", methods=GET),
    Route("/health/live", RestService.health_live, READ_ONLY, "200 while the supervisor lives, or 503", methods=GET),
    Route("/health/ready", RestService.health_ready, READ_ONLY, "200 while clients are served, or 503", methods=GET),
    Route(
        "/health/synced",
        RestService.health_synced,
        READ_ONLY,
        "200 while the node is ready and has all writes, or 503",
        methods=GET,
    ),
    Route(
        "/health/settled",
        RestService.health_settled,
        READ_ONLY,
        "200 while a rolling restart may stop the next rack, or 503",
        methods=GET,
    ),
    Route("/health/cluster", RestService.health_cluster, READ_ONLY, "the verdict of `health`, as JSON", methods=GET),
    Route("/history", RestService.history, READ_ONLY, "events, and the last hour's traffic, as JSON", methods=GET),
    Route("/status", RestService.status, READ_ONLY, "what `status` shows of this node, as JSON", methods=GET),
    Route("/console", RestService.console, READ_ONLY, "the web console", methods=GET),
    Route("/console/{file}", RestService.console, READ_ONLY, "its script and styles", {"file": "file"}, methods=GET),
    Route(
        "/hotspots",
        RestService.hotspots,
        READ_ONLY,
        "hot keys, big keys and slow commands of the cluster, as JSON",
        methods=GET,
        names_keys=True,
    ),
    Route("/cluster_describe", RestService.cluster_describe, READ_ONLY, "datacenters, racks and nodes, as JSON"),
    Route(
        "/REST/v1/admin/cluster_describe",
        RestService.cluster_describe_flat,
        READ_ONLY,
        "the same in dynomite-manager's format, for Dyno",
    ),
    Route("/REST/v1/admin/get_seeds", RestService.get_seeds, READ_ONLY, "all nodes as a list of seeds"),
    Route("/get_consistency", RestService.get_consistency, READ_ONLY, "the read and write consistency levels"),
    Route(
        "/set_consistency/{operation}/{level}",
        RestService.set_consistency,
        MUTATING,
        "sets the consistency level of new connections",
        {"operation": "read|write", "level": LEVELS},
    ),
    Route("/get_timeout_factor", RestService.get_timeout_factor, READ_ONLY, "the factor applied to request timeouts"),
    Route(
        "/set_timeout_factor/{factor}",
        RestService.set_timeout_factor,
        MUTATING,
        "multiplies the timeouts of requests",
        {"factor": f"{TIMEOUT_FACTOR_MIN}-{TIMEOUT_FACTOR_MAX}"},
    ),
    Route("/state/get_state", RestService.get_state, READ_ONLY, "state of this node"),
    Route(
        "/state/{state}",
        RestService.set_state,
        MUTATING,
        "puts this node into a state",
        {"state": "standby|writes_only|resuming|normal"},
    ),
    Route(
        "/peer/{verb}/{name}",
        RestService.set_peer,
        MUTATING,
        "stops or resumes sending to a peer; reset reconnects",
        {"verb": "up|down|reset", "name": "host|host:port|all"},
    ),
    Route(
        "/read_repairs/{verb}",
        RestService.read_repairs,
        MUTATING,
        "accepts enable or disable, as Netflix Dynomite does, and has no effect",
        {"verb": "enable|disable"},
    ),
    Route("/repair", RestService.repair, READ_ONLY, "progress of the current or last repair, as JSON"),
    Route(
        "/repair/{verb}",
        RestService.set_repair,
        MUTATING,
        "starts or stops a repair of this node's keys",
        {"verb": "start|stop"},
    ),
    Route("/backup/node", RestService.backup_node, READ_ONLY, "what backup and restore need to know, as JSON"),
    Route("/backup/positions", RestService.backup_positions, READ_ONLY, "the log positions of all nodes, as JSON"),
    Route(
        "/backup/datastore",
        RestService.backup_datastore,
        READ_ONLY,
        "turns the connection into a read-only one to the datastore",
        methods=("POST",),
        is_for_backups=True,
    ),
    Route(
        "/backup/progress/{done}/{total}",
        RestService.backup_progress,
        READ_ONLY,
        "records the progress of a backup, for the console",
        {"done": "keys", "total": "keys"},
        methods=("POST",),
        is_for_backups=True,
    ),
    Route(
        "/backup/completed/{time}",
        RestService.backup_completed,
        READ_ONLY,
        "records the time of the newest backup, for the metrics",
        {"time": "unix_seconds"},
        methods=("POST",),
        is_for_backups=True,
    ),
    Route("/homes", RestService.homes, READ_ONLY, "the home datacenter of each rule of `homes`, as JSON"),
    Route(
        "/homes/{verb}/{rule}/{datacenter}",
        RestService.move_home,
        MUTATING,
        "moves a home; force does not ask the old one",
        {"verb": "move|force", "rule": "rule-number", "datacenter": "name"},
    ),
    Route("/topology", RestService.topology, READ_ONLY, "the cluster map and the progress of a change, as JSON"),
    Route(
        "/topology/{verb}/{changes}",
        RestService.topology,
        MUTATING,
        "shows or begins a change such as add=HOST:PORT,remove=HOST:PORT",
        {"verb": "plan|apply", "changes": "changes"},
    ),
    Route("/topology/{verb}", RestService.topology, MUTATING, "ends that change", {"verb": "abort"}),
    Route("/recover", RestService.recovery, READ_ONLY, "the shards that are stuck, and the choices, as JSON"),
    Route(
        "/recover/check/{verb}/{nodes}",
        RestService.check_recovery,
        READ_ONLY,
        "checks one of the next orders, and changes nothing",
        {"verb": "lost|elect", "nodes": "nodes"},
    ),
    Route(
        "/recover/{verb}/{nodes}",
        RestService.recover,
        MUTATING,
        "declares nodes lost, or names a leader; acknowledged writes may be lost",
        {"verb": "lost|elect", "nodes": "nodes"},
    ),
    Route("/recover/{verb}", RestService.recover, MUTATING, "ends the warning of a loss", {"verb": "accept-loss"}),
    Route(
        "/election/force",
        RestService.force_election,
        MUTATING,
        "makes this node lead its shards that have no leader, without a majority; acknowledged writes may be lost",
    ),
    Route(
        "/setloglevel/{level}",
        RestService.set_log_level,
        MUTATING,
        "sets the log level",
        {"level": f"{LEVEL_MIN}-{LEVEL_MAX}"},
    ),
    Route("/loglevelup", RestService.log_level_up, MUTATING, "raises the log level by one"),
    Route("/logleveldown", RestService.log_level_down, MUTATING, "lowers the log level by one"),
    Route("/historeset", RestService.reset_histograms, MUTATING, "resets the latency percentiles of /info"),
)


def help_text() -> str:
    """Return one path per line, as Netflix Dynomite does, each with its description."""
    width = max(len(route.shown) for route in ROUTES if len(route.shown) < 50)
    return "".join(f"{route.shown:<{width}}  {route.help}\n" for route in ROUTES)


def describe() -> str:
    """The table as text, for the docs."""
    rows = (f"{'|'.join(route.methods)} {route.shown}: {route.help}" for route in ROUTES)
    guarded = (
        " (loopback, admin_token or a user)" * route.mutating
        + " (admin_token or a user who may run PSYNC)" * route.is_for_backups
        + " (admin_token or a user who may run SLOWLOG GET)" * route.names_keys
        for route in ROUTES
    )
    return "\n".join(row + guard for row, guard in zip(rows, guarded, strict=True))
