"""Executes transactions and scripts at the node that has their datastore, and works out what they wrote.

    plan(request) --> Rewrite: parts, gate, request --path.store_forms--> datastore --> finish(reply) --> Done

This module also records which nodes want a notification of a key's next write, for blocked clients (blocking).

A single node with one io worker needs no record of writes while no client is blocked or subscribed. It then sends
scripts unchanged.
"""

import secrets
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple

from dynomite_mp.errors import Fate
from dynomite_mp.protocol.dnode.questions import OWN_NODE
from dynomite_mp.protocol.redis import script_notes, script_rights, transactions
from dynomite_mp.protocol.redis.commands import COMMANDS
from dynomite_mp.protocol.redis.databases import named
from dynomite_mp.protocol.redis.local_scripts import writing_only_local_keys
from dynomite_mp.protocol.redis.refusals import BECAUSE, QUOTED, fate
from dynomite_mp.protocol.redis.replies import NULLS, OK_LINE, array_of, elements_of, error_line, is_error, no_array
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.script_guard import hiding_position
from dynomite_mp.protocol.redis.transaction_commands import note_write
from dynomite_mp.protocol.redis.transactions import Done
from dynomite_mp.workers.base import DatastoreAddress
from dynomite_mp.workers.io.commands.channels import Channels
from dynomite_mp.workers.io.commands.context import CommandContext
from dynomite_mp.workers.io.commands.watches import DirectWatches

MULTI, EXEC, PING = request(b"MULTI"), request(b"EXEC"), request(b"PING")
DISCARD: Final = b"DISCARD".ljust(len(EXEC) - 2) + b"\r\n"  # an inline command, padded to the length of EXEC
APPLIED: Final = Done(OK_LINE)
AWAITED_S: Final = 60.0  # a node that still waits has asked again by then

Opener = Callable[[bytes], None]


class Rewrite(NamedTuple):
    """The commands that a datastore is sent for one request."""

    request: bytes
    finish: Callable[[bytes, bytes | None], Done]
    """Computes the result from the request's reply and the first error among the replies to the parts."""
    parts: Sequence[bytes] = ()
    """The commands that are sent before the request."""
    gate: Callable[[Opener], None] | None = None
    """Called when the parts are answered. The request waits until the gate lets it through or replaces it."""


class Execution:
    """Plans requests for one io worker. `woken(source, keys)` is called with the writer of awaited keys."""

    def __init__(
        self,
        context: CommandContext,
        channels: Channels,
        watches: DirectWatches,
        store: DatastoreAddress | None,
        woken: Callable[[object, Sequence[bytes]], None],
    ) -> None:
        self.woken = woken
        self._context = context
        self._channels = channels
        self._watches = watches
        user, password = (store.user, store.password) if store else (None, None)
        self._rights = script_rights.Rights(secrets.token_hex(16).encode(), user, password)
        self.awaited: dict[bytes, dict[str, float]] = {}  # key -> places of nodes, and when each has asked
        context.broadcasts.handlers["written"] = self.changed

    def plan(self, command_id: int, words: list[bytes], database: int, protocol: int, is_once: bool) -> Rewrite | None:
        """Return the plan for a request, or None to send it unchanged. `is_once`: no other replica executes it."""
        name = COMMANDS[command_id - 1].name
        if name == "eval" and (guarded := self._guarded(words, database)) is not words:
            return self._single(guarded, database, protocol)
        if name == "eval":
            return self._single(words, database, protocol) if is_once and self._needs_notes() else None
        if name == "dyno:await":
            self.awaited.setdefault(named(database, words[1]), {})[words[2].decode()] = self._context.loop.time()
            return Rewrite(request(b"TYPE", words[1]), _as_it_is)
        if name == "dyno:apply":
            return self._apply(words[2 + int(words[1]) :])
        if name == "dyno:unit":
            how, watch, *requests = words[2 + int(words[1]) :]
            if self._context.is_local(named(database, words[2])):
                requests = list(map(self._guarded_request, requests))
            return self._transaction([how, watch, *requests], database, protocol, is_once)
        return None

    def _guarded(self, words: list[bytes], database: int) -> list[bytes]:
        """Return a script that runs outside the replication log with its guard, and other requests unchanged."""
        context = self._context
        if not (_is_script(words) and words[3:] and words[2] != b"0" and context.is_local(named(database, words[3]))):
            return words
        text = writing_only_local_keys(words[1], context.config.hash_tag or b"")
        return [words[0], hiding_position(text, database, context.positions), *words[2:]]

    def _guarded_request(self, asked: bytes) -> bytes:
        rules, inner = script_rights.opened(asked)
        inner = request(*self._guarded(transactions.words_of(inner), 0))
        return script_rights.closed(rules, inner) if rules else inner

    def refusal(self, row: str) -> Rewrite:
        return _answer(error_line(row))

    def strayed(self, done: Done, key: bytes) -> None:
        if not (self._context.config.stray_script_keys or is_error(done.reply)):
            done.reply = error_line("stray_key", key)

    def publish(self, messages: Sequence[Sequence[bytes]]) -> None:
        for words in messages:
            self._channels.publish(words)

    def changed(self, key: bytes) -> None:
        for place in self.awaited.pop(key, ()):
            self._context.broadcasts.ask(place, "changed", key)

    def written(self, keys: Sequence[bytes]) -> bool:
        """Notify those who await keys that this node's datastore has written, in the order of the writes.

        Return whether there were any.
        """
        awaited = [key for key in keys if key in self.awaited] if self.awaited else ()
        for key in awaited:
            self.changed(key)
        return bool(awaited)

    def changed_elsewhere(self, key: bytes) -> None:
        """Notify this node's io workers of a write to a key that another worker serves."""
        self._context.broadcasts.ask(OWN_NODE, "written", key)

    def forget_old(self) -> None:
        oldest_s = self._context.loop.time() - AWAITED_S
        for key in [key for key, places in self.awaited.items() if max(places.values()) < oldest_s]:
            del self.awaited[key]
        self._watches.forget_old()

    def _needs_notes(self) -> bool:
        context = self._context
        if context.is_alone and context.config.io_workers == 1:
            return bool(self.awaited) or self._channels.has_subscribers
        return not context.command_path.has_older_nodes

    def _apply(self, writes: list[bytes]) -> Rewrite:
        for write in writes:
            if write.startswith(script_rights.HEAD):
                rules, requests = zip(*map(script_rights.opened, writes), strict=True)
                return Rewrite(EXEC, _applied, [MULTI, *self._rights.around(rules, requests)])
        return Rewrite(EXEC, _applied, [MULTI, *writes])

    def _transaction(self, words: list[bytes], database: int, protocol: int, is_once: bool) -> Rewrite:
        how, watch, *requests = words
        is_noted = is_once and (self._needs_notes() or not self._context.is_alone)
        if how == transactions.PLAIN:
            return Rewrite(EXEC, partial(_plain, requests if is_noted else (), database), [MULTI, *requests])
        if how == transactions.WATCH:
            return self._watch(watch, database, requests) if is_once else self.refusal("no_watch")
        if how == transactions.SINGLE and is_noted:
            return self._single(transactions.words_of(requests[0]), database, protocol)
        if how in (transactions.SINGLE, transactions.READ):
            return Rewrite(requests[0], _as_it_is)
        watching = self._watches.requests_of(watch) if watch else []
        if how == transactions.UNWATCH or (watch and not watching):
            self._watches.end(watch)
            return _answer(no_array(protocol))
        rules = [b""] * len(requests)
        for place, asked in enumerate(requests):
            rules[place], requests[place] = script_rights.opened(asked)
        commands = [transactions.words_of(one) for one in requests] if is_noted else []
        for place, command in enumerate(commands):
            if _is_script(command):
                requests[place] = request(*script_notes.noting_checked(command)) if rules[place] else _noting(command)

        def gate(let_through: Opener) -> None:
            self._watches.end(watch, lambda is_same: let_through(b"" if is_same else DISCARD))

        def finish(reply: bytes, refusal: bytes | None) -> Done:
            return _executed(commands, rules, database, protocol, script_rights.without_extras(rules, reply), refusal)

        return Rewrite(EXEC, finish, [*watching, MULTI, *self._rights.around(rules, requests)], gate if watch else None)

    def _single(self, words: list[bytes], database: int, protocol: int) -> Rewrite:
        def finish(reply: bytes, _refusal: bytes | None) -> Done:
            done = Done(reply, database)
            done.reply = _noted(done, words, reply, protocol)
            if done.has_returned and is_error(done.reply) and fate(done.reply):
                done.reply = QUOTED + done.reply
            return done

        return Rewrite(_noting(words) if _is_script(words) else request(*words), finish)

    def _watch(self, watch: bytes, database: int, requests: list[bytes]) -> Rewrite:
        """Plan a WATCH. It starts after all earlier writes, and is answered once the datastore is watching."""
        done = Done(b"")

        def replied(let_through: Opener, reply: bytes) -> None:
            done.reply = reply
            let_through(b"")

        def gate(let_through: Opener) -> None:
            self._watches.begin(watch, database, requests, partial(replied, let_through))

        return Rewrite(PING, lambda *_: done, [PING], gate)


def _answer(reply: bytes) -> Rewrite:
    return Rewrite(PING, lambda *_: Done(reply))


def _as_it_is(reply: bytes, _refusal: bytes | None) -> Done:
    return Done(reply)


def _is_script(words: list[bytes]) -> bool:
    return words[0].lower() == b"eval"


def _noting(words: list[bytes]) -> bytes:
    return request(b"EVAL", script_notes.noting(words[1]), *words[2:])


def _noted(done: Done, words: list[bytes], reply: bytes, protocol: int, rules: bytes = b"") -> bytes:
    """Record one command's writes in `done`, and return the client's reply. Replicas enforce the same `rules`."""
    now_ms = int(time.time() * 1000)
    if not _is_script(words):
        before = len(done.writes)
        done.note(words, reply, now_ms)
        if rules:
            done.writes[before:] = [script_rights.closed(rules, write) for write in done.writes[before:]]
            done.is_plain = False
        return reply
    return script_notes.opened(done, words[1], reply, protocol, now_ms)


def _why_not(reply: bytes, refusal: bytes | None) -> bytes:
    """Return the error for a transaction that was not executed.

    If a retry may succeed, the datastore's own error is kept, because nodes recognise it by its text.
    """
    why = refusal or reply.replace(BECAUSE, b"-", 1)
    return why if fate(why) & Fate.UNDONE else BECAUSE + why[1:]


def _executed(
    commands: list[list[bytes]], rules: list[bytes], database: int, protocol: int, reply: bytes, refusal: bytes | None
) -> Done:
    if is_error(reply):
        return Done(_why_not(reply, refusal))
    if reply == OK_LINE or reply in NULLS:
        return Done(no_array(protocol))
    done = Done(reply, database)
    if commands:
        replies = zip(commands, elements_of(reply), rules, strict=True)
        done.reply = array_of([_noted(done, words, one, protocol, own) for words, one, own in replies])
    return done


def _plain(requests: Sequence[bytes], database: int, reply: bytes, refusal: bytes | None) -> Done:
    if is_error(reply):
        return Done(transactions.aborted(_why_not(reply, refusal)))
    done = Done(reply, database)
    if requests:
        now_ms = int(time.time() * 1000)
        for asked, answer in zip(requests, elements_of(reply), strict=True):
            # A blocking pop that found nothing is no write. If it counted as one, it would wake its own client.
            if answer in NULLS or not (is_error(answer) or note_write(done, database, asked, answer, now_ms)):
                done.note(transactions.words_of(asked), answer, now_ms)
    return done


def _applied(reply: bytes, refusal: bytes | None) -> Done:
    """Return the result of applying a leader's writes at a replica.

    None of the writes failed at the leader, so an error here means that the keys differ. The other writes were
    executed, so the error must not claim that nothing was.
    """
    if is_error(reply):
        return Done(_why_not(reply, refusal))
    failed = next(filter(is_error, elements_of(reply)), None) if b"\n-" in reply else None
    return APPLIED if failed is None else Done(b"-ERR within a unit: " + failed[1:])
