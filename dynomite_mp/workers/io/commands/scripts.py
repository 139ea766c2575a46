"""The script cache, and EVAL, EVALSHA and FCALL. A script travels as its text, so the executing node always has it.

    EVALSHA --> the text, from this io worker or any other of the cluster --> EVAL, to the leader of its keys

Texts are kept in memory, as in Redis, and the least recently used are evicted. execution.py finds out what a script has
written.

Invariant: if a client's words are replaced, its session keeps them, so that SLOWLOG can show them.
"""

from collections import OrderedDict
from functools import lru_cache
from typing import Final

from dynomite_mp.enums import ClusterMode, Consistency
from dynomite_mp.protocol.redis import script_rights, transactions
from dynomite_mp.protocol.redis.commands import COMMAND_IDS
from dynomite_mp.protocol.redis.databases import anchor
from dynomite_mp.protocol.redis.replies import elements_of, encode_reply, error_line, is_error
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.script_guard import (
    NAMES,
    flushes_by_key,
    flushing_by_database,
    flushing_by_key,
    guarded,
    hiding_position,
    may_flush,
    may_see_position,
    needs_guard,
)
from dynomite_mp.protocol.redis.script_notes import CACHED_BYTES, name_of, says_no_writes
from dynomite_mp.protocol.redis.shown_words import shortened
from dynomite_mp.workers.io.commands.context import CommandContext, Handlers, Instead, Later, Verdict
from dynomite_mp.workers.io.commands.functions import Functions
from dynomite_mp.workers.io.commands.outbox_barrier import drain_outboxes
from dynomite_mp.workers.io.commands.sessions import Session
from dynomite_mp.workers.io.service_watch import ServiceWatch
from dynomite_mp.workers.links.security import SECURITY

KEPT_BYTES: Final = 64 << 20
ENTRY_BYTES: Final = 300  # overhead per script, in addition to its text
CALLS_MOST: Final = 64  # different scripts of one session
NO_SCRIPT: Final = b"-NOSCRIPT No matching script. Please use EVAL.\r\n"
PLAIN_IDS: Final = {name.encode(): COMMAND_IDS[name] for name in ("eval", "evalsha")}
WITH_TEXT: Final = {b"evalsha": b"EVAL", b"evalsha_ro": b"EVAL_RO"}


class Scripts:
    """The script cache of one io worker."""

    def __init__(self, context: CommandContext, functions: Functions, watch: ServiceWatch) -> None:
        self._watch = watch
        self._functions = functions
        self._context = context
        self._texts: OrderedDict[bytes, bytes] = OrderedDict()
        self._size_bytes = 0
        context.broadcasts.handlers |= {"script": self._texts.get, "keep_script": self.keep, "no_scripts": self._forget}
        self.handlers: Handlers = {
            **dict.fromkeys(("eval", "eval_ro"), self._by_text),
            **dict.fromkeys(("evalsha", "evalsha_ro"), self._by_name),
            **dict.fromkeys(("fcall", "fcall_ro"), self._call),
            "script|load": lambda session, words: Later(self._everywhere(session, words, "keep_script", words[2])),
            "script|flush": lambda session, words: Later(self._everywhere(session, words, "no_scripts")),
            "script|exists": lambda session, words: Later(self._exist(session, words[2:])),
        }

    def keep(self, text: bytes) -> None:
        name = name_of(text)
        if name not in self._texts:
            while self._size_bytes > KEPT_BYTES:
                self._size_bytes -= len(self._texts.popitem(last=False)[1]) + ENTRY_BYTES
            self._texts[name] = text
            self._size_bytes += len(text) + ENTRY_BYTES

    async def with_text(self, words: list[bytes]) -> list[bytes]:
        """Replace a script's hash or a function's name with its text. Other requests and unknown hashes are kept."""
        if words[0].lower() in (b"fcall", b"fcall_ro"):
            await self._functions.learn()
            return self._functions.as_script(words)
        command = WITH_TEXT.get(words[0].lower())
        text = await self._text_of(words[1].lower()) if command else None
        return words if command is None or text is None else [command, text, *words[2:]]

    def with_known_text(self, words: list[bytes]) -> list[bytes] | None:
        """Do the same for a script or function without waiting. Return None if another node would have to be asked."""
        name = words[0].lower()
        if name.startswith(b"fcall"):
            return self._functions.as_script(words) if self._functions.is_known else None
        if name not in WITH_TEXT:
            self.keep(words[1])
            return words
        text = self._texts.get(words[1].lower())
        return None if text is None else [WITH_TEXT[name], text, *words[2:]]

    async def says_no_writes(self, words: list[bytes]) -> bool:
        """Return whether a request is a script or a function with the flag no-writes."""
        if words[0].lower() == b"fcall":
            return await self._functions.says_no_writes(words[1])
        words = await self.with_text(words)
        return words[0].lower() == b"eval" and says_no_writes(words[1])

    def for_transaction(self, session: Session, sent: list[bytes], words: list[bytes], database: int) -> bytes:
        """Return the request for a script in a transaction, or an error. `words` are `sent` with the script's text."""
        return self._with_rights(session, self._replacing(session, sent, words, database))

    def _replacing(self, session: Session, sent: list[bytes], words: list[bytes], database: int) -> list[bytes]:
        """Return the words to send on in place of the client's."""
        words, calls = self._guarded(words, database), session.script_calls
        if calls:
            calls.pop(hash(words[1]), None)
        if words is not sent:
            calls[hash(words[1])] = shortened(sent[:2])
            if len(calls) > CALLS_MOST:
                del calls[next(iter(calls))]
        return words

    def _guarded(self, words: list[bytes], database: int) -> list[bytes]:
        """Add the guard (protocol.redis.script_guard) to a script or function that needs it. Otherwise return
        `words`."""
        context, config = self._context, self._context.config
        # With slots, KEYS and SCAN are about one node outside scripts too, as in Redis Cluster.
        is_sharded = not (context.has_one_owner or config.cluster_mode is ClusterMode.SLOTS)
        is_logged = context.command_path.is_logged
        has_remote = bool(context.compat.log_receivers(context.remote))
        flushed = SECURITY.first_foreign_database or (config.databases if config.leaves_databases else 0)
        if not (is_sharded or is_logged or flushed):
            return words
        name = words[0].lower()
        if name == b"eval" and not (is_sharded or has_remote or flushed):
            return words
        script = self._functions.as_any_script(words) if name.startswith(b"fcall") else words
        if script[0].lower() not in (b"eval", b"eval_ro"):
            return words
        text = script[1]
        if is_sharded and needs_guard(text, script[3:], database):
            text = guarded(text, database, config.hash_tag or b"")
        if flushed:
            text = flushing_by_database(text, script[3:], database, flushed)
        if has_remote and may_flush(script[1], script[3:]):
            text = flushing_by_key(text, database)
        if is_logged and name != b"eval" and may_see_position(script[1], script[3:]):
            if script[0].lower() == b"eval_ro":  # the leader hides it from an EVAL, which an FCALL has now become
                text = hiding_position(text, database, context.positions)
            return [script[0], text, *script[2:]]
        return words if text is script[1] else [script[0], text, *script[2:]]

    def _with_rights(self, session: Session, words: list[bytes]) -> bytes:
        """Return the request for a script, limited to the client's permissions, or an error."""
        if session.user is None:  # it was deleted meanwhile
            return error_line("no_auth")
        if not self._is_limited(session):
            return request(*words)
        if words[0].lower() == b"evalsha":  # no node has its text; a datastore may
            return NO_SCRIPT
        return script_rights.limited(session.user, words)

    def _is_limited(self, session: Session) -> bool:
        return not ((session.user and session.user.may_all) or self._context.config.acl_unchecked_scripts)

    async def _run_limited(self, session: Session, words: list[bytes]) -> bytes:
        asked = self._with_rights(session, words)
        if is_error(asked):
            return asked
        keys = self._context.keys_of(session, request(*words))
        reply = await self._context.send_transaction(session, keys, transactions.TOGETHER, [asked])
        return reply if is_error(reply) else elements_of(reply)[0]

    async def _text_of(self, name: bytes, session: Session | None = None) -> bytes | None:
        if name not in self._texts:
            for text in (await self._context.broadcasts.ask(self._context.whom_to_ask(session), "script", name))[:1]:
                self.keep(text)
        return self._texts.get(name)

    def _forget(self) -> None:
        self._texts.clear()
        self._context.command_path.plain_scripts.clear()
        self._size_bytes = 0

    def _by_text(self, session: Session, words: list[bytes]) -> Verdict:
        self.keep(words[1])
        checked = self._replacing(session, words, words, session.database)
        self._note_if_plain(session, words, words[1])
        return self._run(session, checked) or (None if checked is words else Instead(request(*checked)))

    def _note_if_plain(self, session: Session, sent: list[bytes], text: bytes) -> None:
        """Let this client's next calls bypass the dispatcher, if no argument can make them need a guard."""
        command_path, name, worst = self._context.command_path, sent[0].lower(), [b"EVAL", text, b"0", *NAMES]
        if name not in PLAIN_IDS or len(text) > CACHED_BYTES or session.is_attended or not command_path.is_logged:
            return
        known = command_path.plain_scripts.setdefault(session.conn, {})
        if name == b"eval":  # SLOWLOG shows the form that was used last
            known.pop((session.database, PLAIN_IDS[b"evalsha"], name_of(text)), None)
        known.pop((session.database, PLAIN_IDS[b"eval"], text), None)
        if len(known) < CALLS_MOST and self._guarded(worst, session.database) is worst:
            known[session.database, PLAIN_IDS[name], sent[1]] = b"" if name == b"eval" else _first_words(text)

    def _call(self, session: Session, words: list[bytes]) -> Verdict:
        if not self._functions.is_known:
            return Later(self._find_and_run(session, words))
        words = self._replacing(session, words, self._functions.as_script(words), session.database)
        return self._run(session, words) or Instead(request(*words))

    def _by_name(self, session: Session, words: list[bytes]) -> Verdict:
        name = words[1].lower()
        if name not in self._texts:
            return Later(self._find_and_run(session, words))
        self._texts.move_to_end(name)
        whole = [WITH_TEXT[words[0].lower()], self._texts[name], *words[2:]]
        self._note_if_plain(session, words, whole[1])
        words = self._replacing(session, words, whole, session.database)
        return self._run(session, words) or Instead(request(*words))

    async def _find_and_run(self, session: Session, words: list[bytes]) -> bytes:
        words = self._replacing(session, words, await self.with_text(words), session.database)
        return await self._context.reply_by(session, self._run(session, words) or Instead(request(*words)))

    def needs_outboxes(self, text: bytes) -> bool:
        """Return whether a guarded script or its request may flush key by key, which misses a new key in an outbox."""
        return bool(self._context.remote) and flushes_by_key(text)

    async def await_outboxes(self, database: int) -> bytes:
        """Return an error, or empty bytes on success."""
        is_drained = await drain_outboxes(self._context, anchor(database) if database else None)
        return b"" if is_drained else error_line("outboxes_pending")

    def _run(self, session: Session, words: list[bytes]) -> Later | Instead | None:
        if self.needs_outboxes(words[1]):
            return Later(self._run_after_outboxes(session, words))
        return self._route(session, words)

    async def _run_after_outboxes(self, session: Session, words: list[bytes]) -> bytes:
        if refusal := await self.await_outboxes(session.database):
            return refusal
        return await self._context.reply_by(session, self._route(session, words) or Instead(request(*words)))

    def _route(self, session: Session, words: list[bytes]) -> Later | Instead | None:
        """Return a verdict that runs the script as a transaction, or None if it can be sent as it is.

        A transaction is needed if the script carries its user's permissions, or if its keys cannot route it. That is so
        if it has no keys, or if they may belong to several io workers of a single node.
        """
        context = self._context
        if self._is_limited(session):
            return Later(self._run_limited(session, words))
        if words[2] == b"0":
            is_transaction = bool(session.database) or not (context.is_alone or context.command_path.has_older_nodes)
            if is_transaction and context.command_path.is_logged and words[0].lower() == b"eval":
                return Instead(transactions.wrap([anchor(0)], transactions.SINGLE, [request(*words)]), is_script=True)
        else:
            is_transaction = context.is_alone and context.config.io_workers > 1 and words[2] != b"1"
        return Later(context.at_leader(session, request(*words))) if is_transaction else None

    async def _everywhere(self, session: Session, words: list[bytes], verb: str, *args: bytes) -> bytes:
        """Run a SCRIPT command, and broadcast it if it succeeds. Datastores get it for clients of older nodes.

        At a quorum level it fails at a partitioned node, because the client would get NOSCRIPT at its next node.
        """
        context = self._context
        if self._has_no_majority(session):
            return error_line("no_majority")
        if is_error(reply := await context.ask_datastore(session, *words)):
            return reply
        await context.broadcasts.ask(context.whom_to_tell(session), verb, *args)
        return error_line("outcome_unknown") if self._has_no_majority(session) else reply

    def _has_no_majority(self, session: Session) -> bool:
        if not self._context.command_path.is_logged or session.write_consistency == Consistency.DC_ONE:
            return False
        peers = self._watch.look().peers
        return 2 * sum(peer.is_reachable for peer in peers) < len(peers)

    async def _exist(self, session: Session, names: list[bytes]) -> bytes:
        return encode_reply([int(await self._text_of(name.lower(), session) is not None) for name in names], 2)


@lru_cache(256)
def _first_words(text: bytes) -> bytes:
    """Encode EVAL and the text once for all clients."""
    return request(b"EVAL", text).partition(b"\n")[2]
