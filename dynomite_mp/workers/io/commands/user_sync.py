"""Brings changes of users to all nodes: at once by broadcast, and later by comparing digests.

The first io worker of a node that knows of changes sends their digest every few seconds. A node with another digest
answers with its own changes, and asks for the sender's in turn. A node that needs a login also asks just after it has
started, because it has forgotten the changes.
"""

import logging
from collections.abc import Callable
from typing import Any, Final

from dynomite_mp.config.values import AclScope
from dynomite_mp.errors import ConfigError
from dynomite_mp.node import user_file
from dynomite_mp.node.user_changes import Changes
from dynomite_mp.node.users_in_force import UsersInForce
from dynomite_mp.protocol.dnode.questions import ALL_NODES, OWN_NODE
from dynomite_mp.workers.io.commands.context import CommandContext
from dynomite_mp.workers.io.commands.sessions import Session

log = logging.getLogger("dynomite_mp.io")

COMPARE_TICKS: Final = 5
FIRST_TICKS: Final = 3

Answers = list[tuple[str, str]]  # of io workers: the node's place, and a problem or ""


class UserSync:
    """`load()` makes this io worker use the users in force, and returns a problem or ""."""

    def __init__(self, context: CommandContext, in_force: UsersInForce, load: Callable[[], str]) -> None:
        self._context = context
        self._in_force = in_force
        self._load = load
        self._ticks = 0
        self._is_behind = False
        context.broadcasts.handlers.update(
            change_users=self._on_change, save_users=self._on_save, compare_users=self._on_compare
        )

    @property
    def _is_shared(self) -> bool:
        return self._context.config.acl_scope is AclScope.CLUSTER

    def whom_to_tell(self, session: Session) -> str:
        """Return the audience of this client's change of users."""
        return self._context.whom_to_tell(session) if self._is_shared else OWN_NODE

    def whom_to_ask(self, session: Session) -> str:
        return self._context.whom_to_ask(session) if self._is_shared else OWN_NODE

    async def spread(self, session: Session, change: Changes) -> Answers:
        return await self._ask(self.whom_to_tell(session), "change_users", change.packed())

    async def save(self, session: Session) -> Answers:
        return await self._ask(self.whom_to_tell(session), "save_users")

    def tick(self, *, needs_login: bool) -> None:
        context = self._context
        if context.is_alone or not self._is_shared or not context.command_path.is_first_worker:
            return
        self._ticks += 1
        must_ask = self._is_behind or (needs_login and self._ticks <= FIRST_TICKS)
        if must_ask or (self._ticks % COMPARE_TICKS == 0 and self._in_force.digest()):
            self._is_behind = False
            context.spawn(self._compare())

    async def _compare(self) -> None:
        digest = self._in_force.digest()
        for packed in set(await self._context.broadcasts.ask(ALL_NODES, "compare_users", digest)):
            await self._ask(OWN_NODE, "change_users", packed)
        if self._in_force.digest() != digest:
            log.info("changes of users have come from other nodes")

    async def _ask(self, whom: str, verb: str, *args: Any) -> Answers:
        answers = await self._context.broadcasts.ask(whom, verb, self._context.broadcasts.place, *args)
        return [(place, problem) for place, problem in answers]

    def _hears(self, sender: str) -> bool:
        return self._is_shared or sender == self._context.broadcasts.place

    def _on_change(self, sender: str, packed: bytes) -> tuple[str, str] | None:
        if not self._hears(sender):
            return None
        try:
            problem = self._in_force.take(Changes.unpacked(packed))
        except (ConfigError, OSError) as failure:
            problem = str(failure)
        if problem:
            log.error("a change of users is not in force here: %s", problem)
        return self._context.broadcasts.place, self._load() or problem

    def _on_save(self, sender: str) -> tuple[str, str] | None:
        context = self._context
        if not self._hears(sender):
            return None
        try:
            if context.command_path.is_first_worker:
                with self._in_force.locked() as users:
                    user_file.save(context.config, users)
        except (ConfigError, OSError) as failure:
            return context.broadcasts.place, str(failure)
        return context.broadcasts.place, ""

    def _on_compare(self, digest: bytes) -> bytes | None:
        if not self._is_shared or not self._context.command_path.is_first_worker:
            return None
        if self._in_force.digest() == digest:
            return None
        self._is_behind = bool(digest)
        return self._in_force.changes().packed()
