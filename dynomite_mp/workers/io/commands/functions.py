"""Libraries of functions: the own datastore judges what a client asks for, and all others get what came of it.

They travel as their code, which datastores of any version read (standing). FCALL runs at the lead, and again at each
replica.
"""

import asyncio
import logging

from dynomite_mp.errors import Fate
from dynomite_mp.proto.redis.refusals import fate
from dynomite_mp.proto.redis.replies import elements_of, is_error, text_of
from dynomite_mp.proto.redis.requests import request
from dynomite_mp.workers.io.commands.connection import Session
from dynomite_mp.workers.io.commands.reach import Handlers, Instead, Later, Reach, Verdict
from dynomite_mp.workers.io.commands.standing import Standing

log = logging.getLogger("dynomite_mp.io")


class Functions:
    def __init__(self, reach: Reach) -> None:
        self._reach = reach
        self._libraries = Standing(reach, "libraries", self._load)
        self._turn = asyncio.Lock()
        self._unloaded: set[bytes] = set()  # the datastore was not there for them
        self._has_looked = False
        self.handlers: Handlers = {f"function|{verb}": self._change for verb in ("load", "delete", "flush", "restore")}

    def tick(self) -> None:
        self._libraries.tick()
        while self._unloaded:
            name = self._unloaded.pop()
            self._load(name, self._libraries.values.get(name, b""))

    def on_new_datastore(self) -> None:
        if self._reach.conversations.is_first_worker:
            for name, code in self._libraries.values.items():
                self._load(name, code)

    def on_call(self) -> None:
        """After a restart of all nodes only their datastores know the libraries."""
        if not (self._has_looked or self._reach.is_alone):
            self._has_looked = True
            self._reach.spawn(self._tell_found())

    async def _tell_found(self) -> None:
        await self._libraries.tell(_codes(await self._listed()), is_found=True)

    def _listed(self) -> asyncio.Future[bytes]:
        return self._reach.send(None, request(b"FUNCTION", b"LIST", b"WITHCODE"))

    def _change(self, session: Session, words: list[bytes]) -> Verdict:
        return Instead(request(*words)) if self._reach.is_alone else Later(self._everywhere(words))

    async def _everywhere(self, words: list[bytes]) -> bytes:
        async with self._turn:
            replies = await asyncio.gather(self._listed(), self._reach.send(None, request(*words)), self._listed())
            if refusal := next(filter(is_error, (replies[1], *replies)), None):
                return refusal
            before, after = _codes(replies[0]), _codes(replies[2])
            gone = dict.fromkeys(before.keys() - after.keys(), b"")
            await self._libraries.tell(gone | dict(after.items() - before.items()))
            return replies[1]

    def _load(self, name: bytes, code: bytes) -> None:
        def loaded(answer: asyncio.Future[bytes]) -> None:
            if fate(answer.result()) & Fate.OPEN:
                self._unloaded.add(name)
            elif code and is_error(answer.result()):
                log.error("the datastore does not take the library %r: %r", name, answer.result())

        words = (b"LOAD", b"REPLACE", code) if code else (b"DELETE", name)
        self._reach.send(None, request(b"FUNCTION", *words)).add_done_callback(loaded)


def _codes(listed: bytes) -> dict[bytes, bytes]:
    rows = [] if is_error(listed) else map(elements_of, elements_of(listed))
    libraries = [dict(zip(map(text_of, row[::2]), map(text_of, row[1::2]), strict=True)) for row in rows]
    return {library[b"library_name"]: library[b"library_code"] for library in libraries}
