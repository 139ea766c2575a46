"""Commands that the local datastore has but the command table does not (protocol.redis.key_specs).

The datastore is asked for its commands when the first unknown one arrives. Each such command travels as a transaction
to the leader of its keys. A write runs again at the other replicas. It may not be deterministic, so its keys are
repaired afterwards (transactions.Done).
"""

import asyncio
import math
import sys
from typing import Final

from dynomite_mp.datastore.dialect import DIALECTS
from dynomite_mp.protocol.redis import transactions
from dynomite_mp.protocol.redis.commands import Command
from dynomite_mp.protocol.redis.key_specs import Described, described
from dynomite_mp.protocol.redis.replies import elements_of, error_line, is_error
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.workers.io.commands.context import CommandContext, Instead, Verdict

KNOWN_S: Final = 60.0  # a module may have been loaded by then
REFUSED_S: Final = 1.0
NEWER_LENGTHS: Final = {
    **dict.fromkeys(("zrank", "zrevrank"), range(4, sys.maxsize)),
    **dict.fromkeys(("command|getkeys", "command|getkeysandflags"), range(3, 4)),
}
"""The numbers of words that the command table allows, and Redis 7.0 does not."""


class NewerCommands:
    """The additional commands that one io worker has learned from the datastore."""

    def __init__(self, context: CommandContext) -> None:
        self._context = context
        self.rows: dict[bytes, Described] = {}
        self._good_until_s = -math.inf
        self._turn = asyncio.Lock()

    @property
    def is_due(self) -> bool:
        return self._context.loop.time() > self._good_until_s

    def on_new_datastore(self) -> None:
        self._good_until_s = -math.inf

    async def learn(self) -> None:
        """Refresh the commands from the datastore if that is due. After an error, the old ones stay in use."""
        context = self._context
        async with self._turn:
            if not self.is_due:
                return
            reply = await context.ask_datastore(None, b"COMMAND")
            self._good_until_s = context.loop.time() + (REFUSED_S if is_error(reply) else KNOWN_S)
            if not is_error(reply):
                parser = DIALECTS[context.config.data_store].replies()
                parser.feed(reply)
                self.rows = described(parser.gets())

    async def has_older_arity(self, row: Command) -> bool:
        """If the datastore does not tell, the table counts."""
        reply = await self._context.ask_datastore(None, b"COMMAND", b"INFO", row.name)
        description = [] if is_error(reply) else [one for found in elements_of(reply) for one in elements_of(found)]
        return len(description) > 1 and description[1] != b":%d\r\n" % row.arity

    def carry_out(self, row: Described, words: list[bytes]) -> Verdict:
        if self._context.command_path.has_older_nodes:
            return error_line("older_nodes")
        keys = row.keys_of(words) or [b"*"]  # malformed: any datastore will refuse it
        how = transactions.SINGLE if row.access == "write" else transactions.READ
        return Instead(transactions.wrap(keys[:1] if self._context.is_alone else keys, how, [request(*words)]))
