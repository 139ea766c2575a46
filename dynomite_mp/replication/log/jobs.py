"""The part of a replica that every entry passes: its role gets the messages, and runs jobs on the datastore connection.

This part is compiled. Replica derives from it, and adds elections and recovery in Python.

Invariants:
- one job runs at a time. A role that ends lets its job finish, because the datastore executes it anyway;
- a replica that cannot write its files changes nothing in its datastore, which may hold the last copy of a write.
"""

from collections import deque
from typing import Any, Final

from dynomite_mp.datastore.interface import BeforeMany, DatastoreTrouble, Job
from dynomite_mp.datastore.work import resume
from dynomite_mp.protocol.log.messages import Ack, Append, Contents, Held, Replies, Requests
from dynomite_mp.replication.log.environment import LARGE_BYTES, Environment
from dynomite_mp.replication.log.follower import Follower
from dynomite_mp.replication.log.leader import Leader
from dynomite_mp.replication.log.local_copy import LocalCopy
from dynomite_mp.replication.log.shards import Shard

CHECK_MS: Final = 1000


class Jobs:
    def __init__(self, env: Environment, shard: Shard, copy: LocalCopy) -> None:
        self._env, self._host, self.shard, self.copy = env, env.host, shard, copy
        self._as_leader: Leader | None = None
        self._as_follower: Follower | None = None
        self.is_resting = False  # by an operator's order
        self.is_frozen = False  # see LogNode.freeze; it runs only tasks
        self._is_connected = self._is_open = False
        self._job: Job[None] | None = None
        self._job_commands = 0  # see BeforeMany
        self._job_ms = self._open_ms = self._check_ms = 0.0
        self._tasks: deque[Job[None]] = deque()
        self.siblings: list[Jobs] = []  # the other replicas in this datastore; see strays.py
        self.stray_keys: list[bytes] = []  # written by their scripts, and not yet stored as dirty
        self.began_at: dict[Jobs, int] = {}  # the ends of their logs when the job began, if it is a leader's

    @property
    def is_open(self) -> bool:
        return self._is_open

    @property
    def job(self) -> Job[None] | None:
        return self._job

    @property
    def leading_job(self) -> Job[None] | None:
        """The running job, if it may execute a script beside other replicas."""
        return self._job if self.began_at else None

    @property
    def role(self) -> Leader | Follower | None:
        return self._as_follower if self._as_leader is None else self._as_leader

    @role.setter
    def role(self, role: Leader | Follower | None) -> None:
        self._as_leader = role if isinstance(role, Leader) else None
        self._as_follower = role if isinstance(role, Follower) else None

    @property
    def is_busy(self) -> bool:
        """Whether it needs ticks every few milliseconds."""
        return self._as_follower is None and (self._as_leader is None or self._as_leader.is_busy)

    def on_message(self, sender: str, message: Any) -> None:
        kind, leader, follower = type(message), self._as_leader, self._as_follower
        try:
            if kind is Requests:
                if leader is not None:
                    leader.on_requests(sender, message)
            elif kind is Replies or kind is Held:
                if follower is not None and self._is_member(sender):
                    follower.on_replies(message)
            elif (kind is not Ack and kind is not Append) or message.epoch != self.copy.ballot.epoch:
                self._on_message(sender, message)
            elif kind is Ack:
                if leader is not None and leader.term == message.epoch and self._is_member(sender):
                    leader.on_ack(sender, message)
            elif follower is not None and follower.leader == sender and self._is_member(sender):
                follower.on_append(message)
        except OSError as failure:
            self._on_failed_action(failure)

    def _is_member(self, node: str) -> bool:
        return node in self.shard.members and node not in self.copy.ballot.decision.lost

    def on_replies(self, replies: list[bytes]) -> None:
        if self._job_commands:
            self._env.note_many(self._job_commands)
        self._step(replies)

    def pump(self) -> None:
        """Start the next job, if the connection is free."""
        while self._job is None and self._is_connected and not self.is_resting:
            now_ms = self._env.now_ms
            if self.is_frozen and not (self._is_open and self._tasks):
                return
            if not self._is_open:
                self._job = self._open() if now_ms >= self._open_ms else None
            elif self.stray_keys and self.copy.contents is not Contents.UNKNOWN:
                self._job = self._mark_strays()
            elif self._tasks and self.copy.contents is not Contents.UNKNOWN:
                self._job = self._tasks.popleft()
            else:
                self._job = self._job_of_role()
                if self._job is None and self._is_open and now_ms > self._check_ms + CHECK_MS:
                    self._check_ms, self._job = now_ms, self._check()
            if self._job is None:
                return
            self._job_ms, self._job_commands = now_ms, 0
            if self.siblings:
                self.began_at = {} if self._as_leader is None else {one: one.copy.log.last for one in self.siblings}
            self._step(None)

    def _job_of_role(self) -> Job[None] | None:
        leader, follower = self._as_leader, self._as_follower
        try:
            if leader is not None:
                return leader.next_job()
            return None if follower is None else follower.next_job()
        except OSError as failure:
            self._on_failed_action(failure)
            return None

    def _step(self, replies: list[bytes] | None) -> None:
        assert self._job is not None
        try:
            if replies is None:  # a job begins only if its entries can be logged
                self.copy.log.check_room()
            exchange = resume(self._job, replies)
        except DatastoreTrouble as trouble:
            self._close(str(trouble))
            return
        except OSError as failure:
            self._job = None
            self._on_disk_failure(failure)
            return
        except Exception as defect:  # otherwise the replica would wait for this job for ever
            if self._as_leader is not None:
                self._as_leader.report_interrupted()
            self._close(f"an internal error has ended a transaction: {defect!r:.200}; report it with this node's log")
            raise
        if exchange is None:
            self._job = None
            self._env.has_update |= self._as_leader is None and self._as_follower is None
            return
        self._job_ms = self._env.now_ms
        if self._as_leader is not None:
            self._as_leader.step_ms = self._job_ms
        if type(exchange) is BeforeMany:
            self._job_commands = exchange.commands
        elif len(exchange.payload) > LARGE_BYTES:
            self._env.note_large(len(exchange.payload))
        self._env.datastore_busy_until_ms = self._env.busy_until_ms
        self._host.exchange(self.shard, exchange)

    # ---- Replica implements these

    def _mark_strays(self) -> Job[None]:
        raise NotImplementedError

    def _open(self) -> Job[None]:
        raise NotImplementedError

    def _check(self) -> Job[None]:
        raise NotImplementedError

    def _close(self, trouble: str) -> None:
        raise NotImplementedError

    def _on_message(self, sender: str, message: Any) -> None:
        raise NotImplementedError

    def _on_disk_failure(self, failure: OSError) -> None:
        raise NotImplementedError

    def _on_failed_action(self, failure: OSError) -> None:
        raise NotImplementedError
