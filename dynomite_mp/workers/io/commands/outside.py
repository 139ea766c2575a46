"""What a node tells its clients if it is no member of the cluster map, or objects to its settings or its datastore.

The data path refuses requests with keys at such a node. This module covers the requests that would seem to succeed.

Invariant: no client waits for a message, an element or an invalidation at a node that gets none.
"""

from typing import Final

from dynomite_mp.config.values import AclScope
from dynomite_mp.protocol.redis.commands import Command
from dynomite_mp.protocol.redis.framer import frame_keys
from dynomite_mp.protocol.redis.replies import error_line
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.workers.io.commands.blocking import BlockedClients
from dynomite_mp.workers.io.commands.cluster_mode import ClusterCommands
from dynomite_mp.workers.io.commands.context import CommandContext
from dynomite_mp.workers.io.commands.sessions import Session

WITH_CHANNEL: Final = frozenset({"publish", "spublish", "ssubscribe"})
REFUSED: Final = WITH_CHANNEL.union(
    ("subscribe", "psubscribe", "flushdb", "flushall", "swapdb", "dbsize", "keys", "scan", "randomkey"),
    ("function|load", "function|delete", "function|flush", "function|restore", "script|load", "script|flush"),
    ("monitor", "client|tracking"),
)
OF_USERS: Final = frozenset({"acl|setuser", "acl|deluser", "acl|load"})
OF_DATASTORE: Final = ("script|", "function|", "config|set", "config|resetstat", "monitor")


class Outside:
    def __init__(self, context: CommandContext, cluster: ClusterCommands, blocked: BlockedClients) -> None:
        self._context = context
        self._cluster = cluster
        self._blocked = blocked

    def refusal(self, session: Session, row: Command, words: list[bytes]) -> bytes:
        """Return MOVED or an error, or empty bytes if the request takes its usual way."""
        if self._context.has_objection() and (row.access != "none" or row.name.startswith(OF_DATASTORE)):
            return error_line("other_placement")
        if not self._context.successors:
            return b""
        keys = words[1:2] if row.name in WITH_CHANNEL else ()
        if not keys and row.key_spec != "none":
            keys = frame_keys(request(*words)).keys
        moved = self._cluster.moved(session, keys[0]) if keys else b""
        is_shared = row.name in OF_USERS and self._context.config.acl_scope is AclScope.CLUSTER
        is_refused = is_shared or row.name in REFUSED
        if session.unanswered and (keys or is_refused):  # after CLIENT REPLY OFF, only the close tells the client
            session.is_closing = is_refused = True
        return moved or (error_line("no_member") if is_refused else b"")

    def close_waiting_clients(self) -> None:
        """Call it when the node has been removed. A blocked client still gets an element that is on its way."""
        command_path = self._context.command_path
        for session in command_path.open_sessions():
            if session.queued and any(row.name in REFUSED for row, _ in session.queued.commands):
                session.note_refusal()
            is_waiting = session.subscriptions or session.is_monitor or session.tracking
            is_blocked = self._blocked.dismiss(session)
            if session.conn is not None and not session.is_at_sentinel and (is_waiting or is_blocked):
                session.is_closing = True
                if not is_blocked:
                    command_path.follow(session.conn)
