"""Logs destructive and administrative commands with their user and address, at the node that the client has asked."""

import logging
from collections.abc import Callable
from typing import Final

from dynomite_mp.log import NOTICE
from dynomite_mp.protocol.redis.shown_words import redacted, shortened
from dynomite_mp.workers.io.commands.context import CommandContext, Instead, Later, Verdict
from dynomite_mp.workers.io.commands.sessions import Session

log = logging.getLogger("dynomite_mp.io")

AUDITED: Final = frozenset({
    "flushall", "flushdb", "swapdb", "script|flush", "function|flush", "function|delete", "function|restore",
    "acl|setuser", "acl|deluser", "acl|load", "acl|save", "client|kill", "client|pause",
    "config|set", "config|rewrite", "debug", "migrate", "replicaof", "slaveof", "sync",
})  # fmt: skip
WORDS_SHOWN: Final = {"acl|setuser": 3, "function|restore": 2}  # the rest is a secret, or a payload


def write(session: Session, name: str, words: list[bytes]) -> None:
    shown = shortened(words[: WORDS_SHOWN[name]] if name in WORDS_SHOWN else redacted(name, words))
    fields = {"user": session.user_name.decode(errors="backslashreplace"), "address": session.address}
    text = b" ".join(shown).decode(errors="backslashreplace") + (" (queued in MULTI)" if session.queued else "")
    log.log(NOTICE, "audit: %s", text, extra={"fields": fields})


def logged(
    context: CommandContext, session: Session, name: str, words: list[bytes], judge: Callable[[], Verdict]
) -> Verdict:
    """Return the verdict of `judge`, changed so that it logs the command once, when the command is carried out.

    A request that has to wait is judged again, so logging at the verdict would repeat the line.
    """

    async def run() -> bytes:
        write(session, name, words)
        again = judge()
        return await (context.ask(session, *words) if again is None else context.reply_by(session, again))

    verdict = judge()
    if isinstance(verdict, bytes):
        write(session, name, words)
        return verdict
    if isinstance(verdict, Later):
        verdict.task.close()
        return verdict._replace(task=run())
    if isinstance(verdict, Instead) and verdict.when_taken is None:
        return verdict._replace(when_taken=lambda: write(session, name, words))
    return Later(run())
