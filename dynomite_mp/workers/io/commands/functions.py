"""Function libraries. One datastore executes a client's change, and all other datastores get the result.

Libraries travel as source code, which datastores of any version can load (cluster_values). In a cluster, a function
that writes runs as a script (protocol.redis.function_scripts). The script is built from a listing of the local
datastore's functions that is at most a second old. If that datastore is missing the cluster's code, a leader's is
listed. If both have refused a client's code, the listing gives only the function's library and flags.

A datastore may have libraries that no client has loaded through the cluster. Its node shares those too, because a full
sync copies only the libraries of its source, which may be missing them. The source's code may also be outdated, so the
node loads the cluster's code again after each sync. A foreign datastore neither gets libraries nor shares them.
"""

import asyncio
import logging
from pathlib import Path
from typing import Final

from dynomite_mp.errors import Fate
from dynomite_mp.node.paths import LIBRARIES_FILE
from dynomite_mp.protocol.dnode.questions import OWN_NODE
from dynomite_mp.protocol.redis.databases import anchor
from dynomite_mp.protocol.redis.function_scripts import Function, functions_in, libraries_in, script_of
from dynomite_mp.protocol.redis.refusals import fate
from dynomite_mp.protocol.redis.replies import is_error, text_of
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.workers.io.commands.cluster_values import ClusterValues
from dynomite_mp.workers.io.commands.context import CommandContext, Handlers, Instead, Later, Verdict
from dynomite_mp.workers.io.commands.sessions import Session
from dynomite_mp.workers.io.service_watch import ServiceWatch

log = logging.getLogger("dynomite_mp.io")

LISTING: Final = b"FUNCTION", b"LIST", b"WITHCODE"


class Functions:
    def __init__(self, context: CommandContext, watch: ServiceWatch, data_dir: Path | None) -> None:
        self._context = context
        self._watch = watch
        self._libraries = ClusterValues(context, "libraries", self._load, data_dir and data_dir / LIBRARIES_FILE)
        self._turn = asyncio.Lock()
        self._unloaded = set(self._libraries.names)  # libraries whose last change the datastore may have missed
        self._refused: set[bytes] = set()  # another library may have their functions until its own change arrives
        self._has_shared = self._is_in_doubt = False
        self._copies = 0  # of libraries, by syncs
        self._listing: asyncio.Task[None] | None = None
        self._functions: dict[bytes, Function] = {}
        self._outdated: dict[bytes, bytes] = {}  # the names of listed libraries without the cluster's code, by code
        context.broadcasts.handlers["other_functions"] = self._outdate
        self.handlers: Handlers = {f"function|{verb}": self._change for verb in ("load", "delete", "flush", "restore")}

    def tick(self) -> None:
        self._libraries.tick()
        if not self._has_shared and self._may_share:
            self._context.spawn(self._share())
        if (copies := sum(one.library_copies for one in self._watch.replicas)) != self._copies:
            self._copies = copies
            self._unloaded.update(self._libraries.names)
        if self.is_known:
            self._outdate()
        if self._is_in_doubt and not self._may_be_foreign:
            self._context.spawn(self._reconcile())
        self._load_missed()

    @property
    def _may_share(self) -> bool:
        """A datastore that has not caught up may be foreign, or have outdated libraries."""
        context, path = self._context, self._context.command_path
        is_current = context.has_moved or (path.is_logged and not self._watch.outlook.is_behind)
        return is_current and path.is_first_worker and not self._may_be_foreign

    @property
    def _may_be_foreign(self) -> bool:
        return any(one.may_be_foreign for one in self._watch.replicas)

    async def _share(self) -> None:
        """Only the datastores know the libraries that no client has loaded through a cluster."""
        self._has_shared = True
        listed = await self._context.send(None, request(*LISTING))
        self._has_shared = not fate(listed) & Fate.OPEN
        if not is_error(listed):
            await self._libraries.tell(libraries_in(listed), is_found=True)

    def on_new_datastore(self) -> None:
        self._unloaded.update(self._libraries.names)
        self._load_missed()

    def _load_missed(self) -> None:
        names, self._unloaded = self._unloaded, set()
        if names and self._context.command_path.is_first_worker and not self._context.is_alone:
            codes = self._libraries.values
            for name in sorted(names, key=codes.__contains__):  # a deleted library may have the same functions
                self._load(name, codes.get(name, b""))

    @property
    def is_known(self) -> bool:
        return self._context.is_alone or (self._listing is not None and self._listing.done())

    async def learn(self) -> None:
        if not self.is_known:
            self._listing = self._listing or self._context.spawn(self._look())
            await self._listing

    def _function(self, name: bytes) -> Function | None:
        function = self._functions.get(name.lower())
        if function is None or function.code not in self._outdated:
            return function
        return function._replace(code=self._libraries.set_by_client(self._outdated[function.code]) or function.code)

    def as_script(self, words: list[bytes]) -> list[bytes]:
        """Turn FCALL into a script. Return it unchanged if its writes cannot be replicated, or need not be."""
        if self._context.is_alone or self._context.command_path.has_older_nodes or words[0].lower() == b"fcall_ro":
            return words
        function = self._function(words[1])
        text = script_of(*function) if function and words[2].isdigit() and b"no-writes" not in function.flags else b""
        return [b"EVAL", text, *words[2:]] if text else words

    def as_any_script(self, words: list[bytes]) -> list[bytes]:
        """Turn FCALL or FCALL_RO into a script even if it only reads. A call that the datastore will refuse is kept."""
        function, is_read_only = self._function(words[1]), words[0].lower() == b"fcall_ro"
        if function is None or not words[2].isdigit() or (is_read_only and b"no-writes" not in function.flags):
            return words
        text = script_of(*function)
        return [b"EVAL_RO" if is_read_only else b"EVAL", text, *words[2:]] if text else words

    async def says_no_writes(self, name: bytes) -> bool:
        """Return whether the function currently has the flag no-writes in the local datastore."""
        listed = await self._listed()
        function = None if is_error(listed) else functions_in(listed).get(name.lower())
        return function is not None and b"no-writes" in function.flags

    def counts(self) -> tuple[int, int]:
        """Return the numbers of libraries and of functions in the last listing."""
        return len({code for code, _, _ in self._functions.values()}), len(self._functions)

    def _outdate(self) -> None:
        self._listing = None

    async def _look(self) -> None:
        listed, is_logged = await self._listed(), self._context.command_path.is_logged
        if is_error(listed):
            return
        listings = [listed]
        if is_logged and (self._may_be_foreign or not self._has_cluster_code(listed)):
            at_leader = await self._context.read_at_leader(None, [anchor(0)], request(*LISTING))
            if not is_error(at_leader):
                is_enough = self._may_be_foreign or self._has_cluster_code(at_leader)
                listings = [at_leader] if is_enough else [at_leader, listed]
        self._functions = {name: function for one in listings for name, function in functions_in(one).items()}
        codes, found = self._libraries.values, (pair for one in listings for pair in libraries_in(one).items())
        self._outdated = {code: name for name, code in found if code != codes.get(name, code)}
        if not (is_logged or self._has_shared):
            self._context.spawn(self._share())

    def _has_cluster_code(self, listed: bytes) -> bool:
        found, codes = libraries_in(listed), self._libraries.values
        return all(found.get(name) == codes.get(name) for name in self._libraries.names)

    async def _listed(self) -> bytes:
        return await self._context.ask_datastore(None, *LISTING)

    def _change(self, session: Session, words: list[bytes]) -> Verdict:
        return Instead(request(*words)) if self._context.is_alone else Later(self._everywhere(session, words))

    async def _everywhere(self, session: Session, words: list[bytes]) -> bytes:
        if refusal := await self._libraries.refusal(session):
            return refusal
        async with self._turn:
            reply, changes = await (self._restore if words[1].lower() == b"restore" else self._execute)(words)
            if is_error(reply):
                self._is_in_doubt |= bool(fate(reply) & Fate.OPEN) and not fate(reply) & Fate.UNDONE
                return reply
            await self._context.broadcasts.ask(OWN_NODE, "other_functions")
            return await self._libraries.change(changes, session) or reply

    async def _reconcile(self) -> None:
        """The datastore may have executed a change whose reply never came, and that no other node knows of. A new
        library is broadcast, and every other one is reset to the cluster's code."""
        listed = await self._context.send(None, request(*LISTING))
        if self._is_in_doubt and not is_error(listed):
            self._is_in_doubt, codes = False, self._libraries.values
            for name in sorted(self._libraries.names, key=codes.__contains__):
                self._load(name, codes.get(name, b""))
            await self._libraries.tell(libraries_in(listed), is_found=True)

    async def _execute(self, words: list[bytes]) -> tuple[bytes, dict[bytes, bytes]]:
        """Return the reply to LOAD, DELETE or FLUSH, and the new code of each library that the command names."""
        verb, names = words[1].lower(), words[2:]
        if verb == b"flush":
            if is_error(listed := await self._listed()):
                return listed, {}
            names = [*libraries_in(listed), *self._libraries.values]
        reply = await self._context.change_datastore(request(*words))
        is_loaded = verb == b"load" and not is_error(reply)
        return reply, {text_of(reply): words[-1]} if is_loaded else dict.fromkeys(names, b"")

    async def _restore(self, words: list[bytes]) -> tuple[bytes, dict[bytes, bytes]]:
        """Only two listings of one datastore show what a payload has changed, so this needs the node's own."""
        if self._is_in_doubt:
            await self._reconcile()
        replies = await asyncio.gather(*(self._context.send(None, request(*one)) for one in (LISTING, words, LISTING)))
        if refusal := next(filter(is_error, (replies[1], *replies)), None):
            return refusal, {}
        before, after = libraries_in(replies[0]), libraries_in(replies[2])
        return replies[1], dict.fromkeys(before.keys() - after.keys(), b"") | dict(after.items() - before.items())

    def _load(self, name: bytes, code: bytes) -> None:
        def loaded(answer: asyncio.Future[bytes]) -> None:
            self._context.broadcasts.ask(OWN_NODE, "other_functions")
            if fate(answer.result()) & Fate.OPEN:
                self._unloaded.add(name)
            elif not is_error(answer.result()):
                self._unloaded, self._refused = self._unloaded | self._refused - {name}, set()
            elif code:
                self._refused.add(name)
                log.error("the datastore does not take the library %r: %r", name, answer.result())

        words = (b"LOAD", b"REPLACE", code) if code else (b"DELETE", name)
        self._outdate()
        if self._may_be_foreign:
            self._unloaded.add(name)
        else:
            self._context.send(None, request(b"FUNCTION", *words)).add_done_callback(loaded)
