from asyncio import Future
from typing import final

from dynomite_mp.workers.io.commands.dispatcher import Dispatcher
from dynomite_mp.workers.io.commands.memcache_dispatcher import MemcacheDispatcher
from dynomite_mp.workers.io.commands.sessions import Session
from dynomite_mp.workers.io.log.service import LogService
from dynomite_mp.workers.io.path.client_conn import ClientConn
from dynomite_mp.workers.io.path.source_conn import SourceConn

@final
class Conversations:
    """Requests of clients that do not simply go to the owner of their key."""

    dispatcher: Dispatcher | MemcacheDispatcher | None
    log: LogService | None
    """Only the first io worker has it."""
    has_older_nodes: bool
    """Some know no units and no databases."""
    attends_all: bool
    """Every request comes to the desk, which also hears when it is taken."""

    def follow(self, client: ClientConn) -> int:
        """After a change of its session by another hand than its own request's."""
    def follow_all(self) -> None:
        """After a change of that, or of sessions by another hand than their clients'."""
    def session_of(self, client: ClientConn) -> Session: ...
    def receive(self, client: ClientConn) -> None:
        """A new one, before its first request."""
    def open_sessions(self) -> list[Session]:
        """Of all clients, also of those that needed none."""
    def make_way(self) -> int:
        """Something waits in the event loop."""
    def ask(self, request: bytes, database: int, session: Session | None, future: Future[bytes]) -> None:
        """With that client's protocol and levels; the future gets the reply."""
    def push(self, client: ClientConn, message: bytes) -> None:
        """Behind the replies that it is owed."""
    def group_of(self, key: bytes) -> int:
        """Equal for keys that have the same owners everywhere, and the same io worker."""
    def leads(self, key: bytes) -> bool:
        """Of a key that this node has."""
    @property
    def is_logged(self) -> bool:
        """Whether the replication log serves the keys."""
    @property
    def is_first_worker(self) -> bool: ...
    def count_error(self) -> None: ...
    def lagging(self, ago_ns: int) -> set[bytes]:
        """Addresses of the nodes here that may lack a write which this io worker had for them that long ago."""
    def is_store_slow(self) -> bool:
        """Whether this node's datastore owes a reply, and has said nothing for a while."""
    def unanswered(self) -> list[tuple[bytes, Session | None, int]]:
        """The oldest requests that this node's datastore owes a reply to: as it got them, the client of this io worker
        that has asked, and nanoseconds since."""
    @property
    def reads_elsewhere(self) -> int:
        """How often another rack was asked for a read that needs one replica."""
    def is_whole(self) -> bool:
        """Whether this node's datastore may be read, and lacks nothing of its keys."""

@final
class Asker(SourceConn): ...

@final
class OwedReply:
    def give(self, reply: bytes) -> None: ...
