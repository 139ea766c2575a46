"""Dispatches, by command name, the client requests that do not simply go to the owner of their key.

    attend: allowed? -> busy? -> paused? -> has it woken a blocked client? -> logged, or no reply wanted? -> subscribed?
            -> within MULTI? -> handler -> watching?

The other modules of this package execute the commands. A GET from a client in none of these states never reaches the
dispatcher (path.command_path).
"""

from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any, Final

from dynomite_mp.config.reading import Config
from dynomite_mp.protocol.command_lookup import row_fields
from dynomite_mp.protocol.redis.commands import COMMAND_BY_NAME, COMMAND_IDS, COMMANDS, Command
from dynomite_mp.protocol.redis.key_specs import Described
from dynomite_mp.protocol.redis.replies import error_line
from dynomite_mp.protocol.redis.transactions import aborted
from dynomite_mp.workers.base import DatastoreAddress
from dynomite_mp.workers.io.commands import audit
from dynomite_mp.workers.io.commands.administration import Administration
from dynomite_mp.workers.io.commands.auth import Auth
from dynomite_mp.workers.io.commands.blocking import BlockedClients
from dynomite_mp.workers.io.commands.busy_store import BusyStore
from dynomite_mp.workers.io.commands.channels import Channels
from dynomite_mp.workers.io.commands.clients import Clients
from dynomite_mp.workers.io.commands.cluster_mode import ClusterCommands
from dynomite_mp.workers.io.commands.command_info import CommandInfo
from dynomite_mp.workers.io.commands.context import CommandContext, Handlers, Instead, Later, Verdict
from dynomite_mp.workers.io.commands.element_scans import ElementScans
from dynomite_mp.workers.io.commands.evictions import Evictions
from dynomite_mp.workers.io.commands.execution import Execution
from dynomite_mp.workers.io.commands.functions import Functions
from dynomite_mp.workers.io.commands.hyperloglogs import HyperLogLogs
from dynomite_mp.workers.io.commands.info import Info
from dynomite_mp.workers.io.commands.key_events import KeyEvents
from dynomite_mp.workers.io.commands.keyspace import Keyspace
from dynomite_mp.workers.io.commands.monitor_pause import MonitorPause
from dynomite_mp.workers.io.commands.newer_commands import NEWER_LENGTHS, NewerCommands
from dynomite_mp.workers.io.commands.outbox_barrier import serve_outboxes
from dynomite_mp.workers.io.commands.outside import Outside
from dynomite_mp.workers.io.commands.roles import Roles
from dynomite_mp.workers.io.commands.running_scripts import RunningScripts
from dynomite_mp.workers.io.commands.scripts import Scripts
from dynomite_mp.workers.io.commands.sentinel import Sentinel
from dynomite_mp.workers.io.commands.sentinel_port import SentinelPort
from dynomite_mp.workers.io.commands.sessions import Queued, Session, Sessions
from dynomite_mp.workers.io.commands.slow_log import SlowLog
from dynomite_mp.workers.io.commands.tracking import TrackedClients
from dynomite_mp.workers.io.commands.transactions import Transactions
from dynomite_mp.workers.io.commands.wait import Wait
from dynomite_mp.workers.io.commands.watches import DirectWatches
from dynomite_mp.workers.io.log.service import LogService
from dynomite_mp.workers.io.path.request_path import RequestPath
from dynomite_mp.workers.io.peers.broadcasts import Broadcasts
from dynomite_mp.workers.io.service_watch import ServiceWatch

WRONG_ARITY: Final = b"-ERR wrong number of arguments for '%b' command\r\n"
ALWAYS_ANSWERED: Final = frozenset({"client|reply", "reset"})
NEVER_QUEUED: Final = frozenset({"multi", "exec", "discard", "watch", "quit", "reset"})
REFUSED_IN_MULTI: Final = frozenset({"save", "shutdown", "sync", "psync"})


class Dispatcher:
    """The command dispatcher of one io worker. It registers itself with the path and the sessions."""

    def __init__(
        self,
        path: RequestPath,
        sessions: Sessions,
        broadcasts: Broadcasts,
        config: Config,
        store: DatastoreAddress | None,
        watch: ServiceWatch,
        data_dir: Path | None = None,
        count: Callable[[str], None] = lambda _counter: None,
    ) -> None:
        self.context = context = CommandContext(path.command_path, broadcasts, config)
        context.not_current = lambda: [peer.place for peer in watch.outlook.peers if not peer.is_reader]
        self._sessions, self._auth = sessions, Auth(context, sessions)
        self._channels = Channels(context)
        self._blocked = BlockedClients(context, path.log)
        watches = DirectWatches(context, path, store)
        self._execution = Execution(context, self._channels, watches, store, self._blocked.woken)
        self._events = KeyEvents(context, store)
        self._evictions = Evictions(context, path.log, self._events, store)
        self._functions = Functions(context, watch, data_dir)
        self._newer = NewerCommands(context)
        self._replicas = Wait(context)
        self._tracked = TrackedClients(context, sessions, store)
        self._slow = SlowLog(context, path.log, watch, self._follow)
        self._administration = Administration(context, self._events, store, self._configured)
        self._cluster = ClusterCommands(context, sessions, watch, data_dir)
        self._outside = Outside(context, self._cluster, self._blocked)
        self._sentinel = Sentinel(context, watch, self._channels, self._blocked, self._cluster.has_client, data_dir)
        self._sentinel_port = SentinelPort(sessions, watch, self._sentinel, self._judge)
        roles, scripts = Roles(watch, self._sentinel), Scripts(context, self._functions, watch)
        running = RunningScripts(context, self._functions, count)
        self._busy = BusyStore(context, path, store, running, self._follow)
        self._monitor_pause = MonitorPause(context, scripts, store, self._follow)
        self._transactions = Transactions(context, sessions, scripts, self._channels, self._reply_to)
        self._handlers: Handlers = {
            **self._auth.handlers,
            **self._monitor_pause.handlers,
            **self._busy.handlers,
            **running.handlers,
            **self._slow.handlers,
            **self._cluster.handlers,
            **CommandInfo(context, self._newer, self._by_table).handlers,
            **self._replicas.handlers,
            **self._tracked.handlers,
            **Info(context, self._tracked.statistics, roles).handlers,
            **roles.handlers,
            **self._sentinel.handlers,
            **self._channels.handlers,
            **self._blocked.handlers,
            **self._functions.handlers,
            **scripts.handlers,
            **self._transactions.handlers,
            **Keyspace(context, sessions, watch).handlers,
            **(ElementScans(context).handlers | HyperLogLogs(context).handlers),
            **Clients(context, sessions).handlers,
            **self._administration.handlers,
            "reset": self._reset,
        }
        self._register(path)

    def _register(self, path: RequestPath) -> None:
        self._sessions.on_leaving, self._sessions.on_closed = self._blocked.leave, self._closed
        path.command_path.dispatcher = self
        self._sessions.withholds = lambda *reply: self._sentinel.withholds(*reply) or self._cluster.withholds(*reply)
        path.forms.connect(self._execution)

    def serve_log(self, service: LogService) -> None:
        service.tell_written, service.publish = self._execution.written, self._execution.publish
        service.wanted_keys = self._execution.awaited
        serve_outboxes(self.context, service)
        self._transactions.note_many = service.note_many
        self._evictions.check()
        self._slow.on_new_datastore()

    def attend(self, session: Session, command_id: int, words: list[bytes]) -> Verdict:
        return self._attend(session, COMMANDS[command_id - 1], words)

    def attend_unknown(self, session: Session, words: list[bytes], refusal: bytes) -> Verdict:
        """Dispatch a request that fits no row of the command table. `refusal` is the table's error for it."""
        name = words[0].lower()
        row = self._newer.rows.get(name)
        if row is None and self._newer.is_due and session.user and name.decode("latin-1") not in COMMAND_BY_NAME:
            return Later(self._after_learning(session, words, refusal))
        if row is not None and not row.refusal and row.takes(words):
            return self._attend(session, row, words)
        if row is not None:
            refusal = error_line(row.refusal) if row.refusal else WRONG_ARITY % name
        self.context.command_path.count_error()
        return self._refuse(session, refusal)

    async def _after_learning(self, session: Session, words: list[bytes], refusal: bytes) -> bytes:
        await self._newer.learn()
        self.taken(session, 0, words)
        verdict = self.attend_unknown(session, words, refusal)
        assert verdict is not None
        return await self.context.reply_by(session, verdict)

    def _attend(self, session: Session, row: Command, words: list[bytes]) -> Verdict:
        if session.is_at_sentinel:
            return self._sentinel_port.attend(session, row, words)
        refusal = self._auth.refusal(session, row, words) or self._busy.refusal(session, row.name)
        if refusal := refusal or self._outside.refusal(session, row, words) or self._sentinel.refusal(session, row):
            if row.name == "exec":
                self._transactions.forget(session)
                refusal = aborted(refusal)
            return self._refuse(session, refusal)
        if self.context.command_path.attends_all and self._monitor_pause.may_hold(session, row, words):
            return Later(self._after_pause(session, row, words))
        if session.has_woken and self._blocked.would_overtake(session, row):
            return Later(self._after_woken(session, row, words))
        if self._slow.logs_all or (session.unanswered and row.name not in ALWAYS_ANSWERED):
            return Later(self._late_reply(session, row, words))
        return self._judge(session, row, words)

    def taken(self, session: Session, command_id: int, words: list[bytes]) -> None:
        """Report an accepted request to client tracking and MONITOR. `command_id` is 0 if the table has no row."""
        row = COMMANDS[command_id - 1] if command_id else self._newer.rows.get(words[0].lower())
        if row is not None and self.context.command_path.attends_all:
            self._monitor_pause.show(session, row, words)
        if row is not None and session.tracking:
            self._tracked.taken(session, session.tracking, row, words)

    def start(self, task: Coroutine[Any, Any, bytes], give: Callable[[bytes], None]) -> None:
        self.context.start(task, give)

    def tick(self) -> None:
        """Do the periodic work of all parts. Called once a second."""
        self._blocked.look_again()
        self._execution.forget_old()
        self.context.command_path.plain_scripts.clear()  # their next calls mark them as recently used
        self._events.tick()
        self._evictions.tick()
        self._auth.tick()
        self._tracked.tick()
        self._monitor_pause.tick()
        self._functions.tick()
        self._busy.tick()
        self._sentinel.tick()
        self._cluster.tick()
        self._slow.tick()

    def set_member(self, is_member: bool) -> None:
        if self.context.is_member and not is_member:
            self._outside.close_waiting_clients()
        self.context.is_member = is_member
        self._follow()

    def on_slow_store(self) -> None:
        self._busy.on_slow()
        self._slow.on_slow()

    def on_new_datastore(self) -> None:
        self._evictions.check()
        self._functions.on_new_datastore()
        self._newer.on_new_datastore()
        self._slow.on_new_datastore()

    def drain(self) -> None:
        self._replicas.drain()
        self._blocked.drain()
        self._monitor_pause.unpause()

    def _configured(self, settings: dict[bytes, bytes]) -> None:
        self._tracked.configured(settings)
        self._slow.configured(settings)

    def _follow(self) -> None:
        command_path = self.context.command_path
        is_special = self._monitor_pause.is_on or self._busy.is_busy or self._slow.logs_all
        if command_path.attends_all != (is_special or bool(self.context.successors)):
            command_path.attends_all = not command_path.attends_all
            command_path.follow_all()

    def _refuse(self, session: Session, refusal: bytes) -> bytes:
        session.note_refusal()
        if session.unanswered:
            session.unanswered -= 1
            return b""
        return refusal

    async def _after_pause(self, session: Session, row: Command, words: list[bytes]) -> bytes:
        await self._monitor_pause.wait(session, row, words)
        if session.conn is None or session.is_leaving:  # the client has given up, and may have asked another node
            session.close()
            return b""
        return await self._late_reply(session, row, words)

    async def _after_woken(self, session: Session, row: Command, words: list[bytes]) -> bytes:
        await self._blocked.until_served(session)
        return await self._late_reply(session, row, words)

    async def _late_reply(self, session: Session, row: Command, words: list[bytes]) -> bytes:
        is_silent = session.unanswered and row.name not in ALWAYS_ANSWERED
        reply = (self._without_reply if is_silent else self._reply_to)(session, row, words)
        return await (self._slow.timed(session, row, words, reply) if self._slow.logs_all else reply)

    def _judge(self, session: Session, row: Command, words: list[bytes]) -> Verdict:
        if row.tested_by == "between_nodes":
            session.note_refusal()
            return b"-ERR unknown command '%b'\r\n" % words[0]
        if session.queued and row.name in REFUSED_IN_MULTI:
            session.note_refusal()
            return b"-ERR Command not allowed inside a transaction\r\n"
        if row.refusal and not (self._administration.serves(row.name, words) or self._cluster.serves(row.name)):
            session.note_refusal()
            return None
        if session.subscriptions and (reply := self._channels.to_subscriber(session, row.name, words)):
            return reply
        if row.name in audit.AUDITED:
            return audit.logged(self.context, session, row.name, words, lambda: self._dispatch(session, row, words))
        return self._dispatch(session, row, words)

    def _dispatch(self, session: Session, row: Command, words: list[bytes]) -> Verdict:
        if session.queued and row.name not in NEVER_QUEUED:
            if len(words) in NEWER_LENGTHS.get(row.name, ()):
                return Later(self._queue_newer(session, session.queued, row, words))
            return self._transactions.queue(session.queued, row, words)
        if isinstance(row, Described):
            return self._newer.carry_out(row, words)
        verdict = self._handlers[row.name](session, words) if row.name in self._handlers else None
        if verdict is None and row.routing == "local_node" and self.context.command_path.is_logged:
            return Later(self.context.ask_datastore(session, *words), may_overlap=True)
        if session.is_watching and row.access == "read" and row.key_spec != "none":
            if verdict is None:
                return Later(self._transactions.read(session, row, words))
            if isinstance(verdict, Instead):
                return Later(self.context.at_leader(session, verdict.request))
        return verdict

    async def _queue_newer(self, session: Session, queued: Queued, row: Command, words: list[bytes]) -> bytes:
        """Redis checks a command's arity when it queues the command, and not at EXEC."""
        if await self._newer.has_older_arity(row):
            session.note_refusal()
            return WRONG_ARITY % row.name.encode()
        return self._transactions.queue(queued, row, words)

    async def _reply_to(self, session: Session, row: Command, words: list[bytes]) -> bytes:
        """Execute a command as if the client had just sent it, and return the reply."""
        verdict = self._judge(session, row, words)
        if verdict is not None:
            return await self.context.reply_by(session, verdict)
        if row.refusal:
            return error_line(row.refusal)
        if row.routing == "answered" and row.session != "handler":
            return self._by_table(session, row, words)
        return await self.context.ask(session, *words)

    def _by_table(self, session: Session, row: Command, words: list[bytes]) -> bytes:
        fields: Any = row_fields(COMMAND_IDS[row.name])
        return self._sessions.answer(session, fields["local_code"], words)

    async def _without_reply(self, session: Session, row: Command, words: list[bytes]) -> bytes:
        session.unanswered -= 1
        reply = await self._reply_to(session, row, words)
        return reply if row.name.endswith("subscribe") else b""  # confirmations are messages, not replies

    def _reset(self, session: Session, _words: list[bytes]) -> None:
        """Clear the client's subscriptions, tracking, monitor and transaction. The session then answers RESET."""
        self._channels.forget(session)
        self._tracked.forget(session)
        self._monitor_pause.forget(session)
        self._transactions.forget(session)

    def _closed(self, session: Session) -> None:
        self._blocked.leave(session)
        self._reset(session, [])
