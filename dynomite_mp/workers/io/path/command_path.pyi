from asyncio import Future
from typing import final

from dynomite_mp.workers.io.commands.dispatcher import Dispatcher
from dynomite_mp.workers.io.commands.memcache_dispatcher import MemcacheDispatcher
from dynomite_mp.workers.io.commands.sessions import Session
from dynomite_mp.workers.io.log.service import LogService
from dynomite_mp.workers.io.path.client_conn import ClientConn
from dynomite_mp.workers.io.path.source_conn import SourceConn

@final
class CommandPath:
    """Connects the request path to the dispatcher, for requests that do not simply go to their key's owner."""

    dispatcher: Dispatcher | MemcacheDispatcher | None
    log: LogService | None
    """Only the first io worker has it."""
    plain_scripts: dict[object, dict[tuple[int, int, bytes], bytes]]
    """By client: the scripts that need nothing of the dispatcher when they have keys. Each is named by its database,
    its command's id and the first argument. Its value replaces the first two words, unless it is empty."""
    has_older_nodes: bool
    """Some nodes support neither transactions nor databases."""
    attends_all: bool
    """The dispatcher sees every request, and is told when each is accepted."""

    def follow(self, client: ClientConn) -> int:
        """Update the connection after its session was changed by something other than its own request."""
    def follow_all(self) -> None:
        """Update all connections after `attends_all` has changed, or after sessions were changed from outside."""
    def session_of(self, client: ClientConn) -> Session: ...
    def receive(self, client: ClientConn) -> None:
        """Prepare a new client before its first request."""
    def open_sessions(self) -> list[Session]:
        """Return the sessions of all clients, and create those that do not exist yet."""
    def make_way(self) -> int:
        """Stop lingering for a few turns, because work is waiting in the event loop."""
    def ask(self, request: bytes, database: int, session: Session | None, future: Future[bytes]) -> None:
        """Send a request with the session's protocol and consistency levels. The future gets the reply."""
    def push(self, client: ClientConn, message: bytes) -> None:
        """Queue a message behind the client's pending replies."""
    def group_of(self, key: bytes) -> int:
        """Return a number that is equal for keys with the same io worker and the same owners in every rack."""
    def leads(self, key: bytes) -> bool:
        """Return whether this node is the leader of a key that it owns."""
    @property
    def is_logged(self) -> bool:
        """Whether the replication log serves the keys."""
    @property
    def is_first_worker(self) -> bool: ...
    def count_error(self) -> None: ...
    def lagging(self, ago_ns: int) -> set[bytes]:
        """Return the addresses of this datacenter's nodes that may be missing this worker's writes of `ago_ns` ago."""
    def is_store_slow(self) -> bool:
        """Return whether this node's datastore owes a reply and has sent nothing for a while."""
    def unanswered(self) -> list[tuple[bytes, Session | None, int]]:
        """Return the oldest requests that the local datastore has not answered.

        Each comes with its bytes as sent, its session if the client is in this io worker, and its age in nanoseconds.
        """
    def session_behind(self, source: object) -> Session | None:
        """Return the session of the client for which a source has sent a request."""
    @property
    def reads_elsewhere(self) -> int:
        """How often another rack was asked for a read that needs one replica."""
    def is_whole(self) -> bool:
        """Return whether this node's datastore may be read and is missing no writes."""

@final
class Asker(SourceConn):
    @property
    def asking(self) -> Session | None: ...

@final
class OwedReply:
    def give(self, reply: bytes) -> None: ...
