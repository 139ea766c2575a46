"""MIGRATE in a cluster copies the keys, and then deletes them."""

import asyncio
from unittest.mock import AsyncMock, MagicMock

from dynomite_mp.protocol.redis.replies import OK_LINE, error_line
from dynomite_mp.workers.io.commands import administration


def test_a_refused_delete_after_the_copy_is_no_refusal_of_migrate(monkeypatch):
    monkeypatch.setattr(administration, "drain_outboxes", AsyncMock(return_value=True))
    context = MagicMock(is_alone=False)
    context.send_transaction = AsyncMock(return_value=OK_LINE)
    context.ask = AsyncMock(return_value=error_line("no_majority"))
    migrate = administration.Administration(context, MagicMock(), None, MagicMock()).handlers["migrate"]
    verdict = migrate(MagicMock(database=0), b"MIGRATE target 6379 key 0 1000".split())
    assert asyncio.run(verdict.task) == error_line("partly_executed")
