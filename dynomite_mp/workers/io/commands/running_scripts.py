"""SCRIPT KILL, FUNCTION KILL and FUNCTION STATS.

In a cluster, a function that writes runs as a script (protocol.redis.function_scripts). Only the io worker that waits
for its reply knows that it is a function.

Invariant: one of the two KILL commands stops whatever runs, even if scripts and functions are queued behind each other.
"""

import re
from collections.abc import Callable
from typing import Final

from dynomite_mp.protocol.dnode.questions import OWN_DATACENTER, OWN_NODE
from dynomite_mp.protocol.redis.framer import frame_requests
from dynomite_mp.protocol.redis.replies import Reply, encode_reply
from dynomite_mp.protocol.redis.script_notes import as_called
from dynomite_mp.protocol.redis.transactions import words_of
from dynomite_mp.workers.io.commands.context import CommandContext, Handlers, Later
from dynomite_mp.workers.io.commands.functions import Functions
from dynomite_mp.workers.io.commands.sessions import Session

BUSY_WITH_FUNCTION: Final = (
    b"-BUSY Redis is busy running a script. You can only call FUNCTION KILL or SHUTDOWN NOSAVE.\r\n"
)
SCRIPTS: Final = (b"eval", b"eval_ro")
SEARCHED_BYTES: Final = 1 << 20  # of a transaction of the replication log
ANY_SCRIPT: Final = re.compile(rb"\*\d+\r\n\$\d+\r\n(?i:(?:eval|evalsha|fcall)(?:_ro)?)\r\n")
WHOLE_VALUE: Final = re.compile(rb"\*\d\r\n\$\d\r\n(?:DUMP|RESTORE)\r\n")

Running = tuple[list[bytes], int]
"""The FCALL (empty for a script), and how many milliseconds it has been unanswered."""


class RunningScripts:
    """Finds the running scripts and functions, for one io worker."""

    def __init__(self, context: CommandContext, functions: Functions, count: Callable[[str], None]) -> None:
        self._context = context
        self._functions = functions
        self._count = count
        self._counted_s = 0
        context.broadcasts.handlers["running_scripts"] = self._own
        self.handlers: Handlers = {
            "script|kill": lambda session, _: Later(self._kill_script(context.whom_to_ask(session))),
            "function|kill": lambda session, _: Later(self._kill_function(context.whom_to_ask(session))),
        }

    def on_slow(self) -> None:
        """Count this second if a script may be what blocks the datastore; see admin.datastore_pulse. A script that
        waits behind the copy of a large value does not count, because a restart would end that copy."""
        command_path, now_s = self._context.command_path, int(self._context.loop.time())
        if now_s == self._counted_s:
            return
        logged = [one[:SEARCHED_BYTES] for one, _ in command_path.log.unanswered()] if command_path.log else []
        shared = [] if any(map(WHOLE_VALUE.search, logged)) else [one for one, _, _ in command_path.unanswered()]
        if any(map(ANY_SCRIPT.search, logged + shared)):
            self._counted_s = now_s
            self._count("datastore_slow_script_seconds")

    async def refusal(self, said: bytes) -> bytes:
        """Return the datastore's BUSY error, changed if necessary to name the KILL command that works."""
        return BUSY_WITH_FUNCTION if _are_functions(await self._running(OWN_NODE)) else said

    async def stats(self, session: Session) -> bytes:
        """Return the reply to FUNCTION STATS if a function runs as a script in the local datastore, or else b""."""
        running = await self._running(OWN_NODE)
        if not _are_functions(running):
            return b""
        (words, owed_ms), (libraries, functions) = running[0], self._functions.counts()
        script: Reply = {"name": words[1], "command": words, "duration_ms": owed_ms}
        engines: Reply = {"LUA": {"libraries_count": libraries, "functions_count": functions}}
        return encode_reply({"running_script": script, "engines": engines}, session.protocol)

    async def _kill_script(self, whom: str) -> bytes:
        if _are_functions(await self._running(whom)):
            return BUSY_WITH_FUNCTION
        return await self._kill(whom, [])

    async def _kill_function(self, whom: str) -> bytes:
        is_script = any(words for words, _ in await self._running(whom))
        return await self._kill(whom, [] if is_script else [b"function"])

    async def _kill(self, whom: str, options: list[bytes]) -> bytes:
        word = "end_local_script" if whom == OWN_DATACENTER else "end_script"
        return await self._context.ask_all(word, 2, 0, options)

    async def _running(self, whom: str) -> list[Running]:
        return [one for own in await self._context.broadcasts.ask(whom, "running_scripts") for one in own]

    def _own(self) -> list[Running]:
        command_path = self._context.command_path
        if not command_path.is_store_slow():
            return []
        asked = [(words_of(one), owed_ns) for one, _, owed_ns in command_path.unanswered() if one.startswith(b"*")]
        for payload, owed_ns in command_path.log.unanswered() if command_path.log else ():
            asked += [(one.args, owed_ns) for one in frame_requests(payload[:SEARCHED_BYTES])[0]]
        return [(as_called(words), owed_ns // 1_000_000) for words, owed_ns in asked if words[0].lower() in SCRIPTS]


def _are_functions(running: list[Running]) -> bool:
    return bool(running) and all(words for words, _ in running)
