from collections.abc import Callable, Iterable

from dynomite_mp.ipc.counters import SlabWriter
from dynomite_mp.membership.route import RouteTable
from dynomite_mp.workers.io.commands.sessions import Sessions
from dynomite_mp.workers.io.path.answers import Answers
from dynomite_mp.workers.io.path.budgets import Budgets
from dynomite_mp.workers.io.path.client_conn import ClientConn
from dynomite_mp.workers.io.path.command_path import CommandPath
from dynomite_mp.workers.io.path.log_path import LogPath
from dynomite_mp.workers.io.path.other_workers import OtherWorkers
from dynomite_mp.workers.io.path.owners import Owners
from dynomite_mp.workers.io.path.peer_in_conn import PeerInConn
from dynomite_mp.workers.io.path.peer_questions import PeerQuestions
from dynomite_mp.workers.io.path.placing import Placing
from dynomite_mp.workers.io.path.steps import Steps
from dynomite_mp.workers.io.path.store_forms import StoreForms
from dynomite_mp.workers.io.path.targets import Targets
from dynomite_mp.workers.links.hooks import DataPath
from dynomite_mp.workers.links.peer_cipher import NodeKey
from dynomite_mp.workers.links.peer_out_conn import PeerOutConn

class PathSteps(Steps): ...

class RequestPath(DataPath):
    """The data plane of one io worker."""

    owners: Owners
    answers: Answers
    forms: StoreForms
    command_path: CommandPath
    targets: Targets
    log: LogPath
    other_workers: OtherWorkers
    placing: Placing
    budgets: Budgets
    questions: PeerQuestions

    def __init__(
        self,
        schedule_turn: Callable[[], object],
        schedule_tick: Callable[[], object],
        slab: SlabWriter,
        sessions: Sessions,
        table: RouteTable,
        *,
        worker_index: int = 0,
        worker_count: int = 1,
        datastore_connections: int = 1,
        gather_bytes: int | None = None,
        data_store: int = 0,
    ) -> None: ...
    def configure(
        self,
        *,
        hash_name: str,
        hash_tag: bytes,
        timeout_ms: int,
        peer_timeout_ms: int,
        peer_silence_ms: int,
        client_soft_bytes: int,
        client_hard_bytes: int,
        datastore_bytes: int,
        peer_bytes: int,
        process_bytes: int,
        max_value_bytes: int = 512 << 20,
        owns_empty_tags: bool = False,
        distinct_errors: bool = False,
    ) -> None:
        """hash_tag is empty or has two bytes."""
    def set_gossip_text(self, on_gossip_text: Callable[[str, bytes], object] | None) -> None:
        """on_gossip_text(address of the peer, payload)."""
    def tick(self) -> bool:
        """Check the deadlines. Return True to be called again in 10 ms."""
    @property
    def peer_clients(self) -> int:
        """The number of open connections from other nodes."""
    def accept(self, fd: int, address: str) -> ClientConn:
        """Takes over the descriptor."""
    def accept_peer(self, fd: int, address: str, keys: NodeKey | None) -> PeerInConn: ...
    def set_table(self, table: RouteTable, peer_count: int, conns: Iterable[PeerOutConn]) -> None:
        """Switch to a route table with `peer_count` connections per node. `conns` are kept, with `node` updated."""
