"""HSCAN, SSCAN and ZSCAN in a cluster.

The first page is an ordinary read, which completes the scan of a small key. The reply does not say which replica sent
it, so a longer scan starts again in the replication process (cluster_scan). That process reads every page from
one datastore and returns cursors that name it (protocol.redis.element_cursors).

Behind unanswered writes, the first page travels with them, and the leader's datastore says in the same step who it is.
"""

from typing import Final

from dynomite_mp.enums import Consistency
from dynomite_mp.protocol.redis import transactions
from dynomite_mp.protocol.redis.databases import named
from dynomite_mp.protocol.redis.element_cursors import ELEMENT_SCANS, cursor_of, is_last_page, mark_of, marked
from dynomite_mp.protocol.redis.replies import is_error
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.workers.io.commands.context import CommandContext, Handlers, Instead, Later, Verdict
from dynomite_mp.workers.io.commands.sessions import Session

SERVER_INFO: Final = request(b"INFO", b"server")


class ElementScans:
    def __init__(self, context: CommandContext) -> None:
        self._context = context
        self.handlers: Handlers = dict.fromkeys(ELEMENT_SCANS, self._scan)

    def _scan(self, session: Session, words: list[bytes]) -> Verdict:
        if not self._context.marks_cursors:
            return None
        if words[2] == b"0" and self._follows_writes(session):
            asked = [request(*words), SERVER_INFO]
            return Instead(transactions.wrap(words[1:2], transactions.READ, asked, transactions.ORDERED), then=_marked)
        return Later(self._page(session, words, cursor_of(words[2])))

    def _follows_writes(self, session: Session) -> bool:
        """Return whether a scan may travel as a write: at the level of writes, and to its key's home if it has one."""
        context = self._context
        if session.conn is None or not session.conn.awaits_leader or session.is_watching:
            return False
        is_local = not (context.config.homes or session.write_consistency is Consistency.DC_EACH_SAFE_QUORUM)
        return context.command_path.is_logged and is_local and session.read_consistency <= session.write_consistency

    async def _page(self, session: Session, words: list[bytes], cursor: int) -> bytes:
        context, name = self._context, named(session.database, words[1])
        if not cursor:
            asked = request(*words)
            reply = await (context.at_leader(session, asked) if session.is_watching else context.ask(session, *words))
            if is_last_page(reply):
                return reply
        elif refusal := await context.confirm_reads(session, words[1:2]):
            return refusal
        if not cursor and session.is_watching:  # a follower may be missing a write that came before the WATCH
            info = await context.read_at_leader(session, [name], SERVER_INFO)
            if is_error(info):
                return info
            cursor = mark_of(info)
        options = [words[0], name, b"%d" % cursor, *words[3:]]
        return await context.ask_all("elements", session.protocol, session.database, options, name)


async def _marked(reply: bytes) -> bytes:
    return marked(reply)
