"""Units, databases, waiting clients and subscribers before a datastore whose replies the test gives."""

import pytest
import pytest_asyncio

from dynomite_mp.workers.io.commands import context
from tests.unit.workers.io.io_stage import Stage

pytestmark = pytest.mark.asyncio

OK, QUEUED, NIL = b"+OK\r\n", b"+QUEUED\r\n", b"$-1\r\n"


@pytest_asyncio.fixture
async def stage(tmp_path):
    async with Stage.open(tmp_path) as opened:
        for conn in opened.path.connections():
            if hasattr(conn, "has_databases"):
                conn.has_databases = True
        yield opened


async def serve(stage, *exchanges):
    """Each a request, and its reply or None."""
    for line, reply in exchanges:
        assert (await stage.store.request())[1] == line.encode().split()
        if reply:
            stage.store.reply(reply)


async def blocked(stage):
    client = await stage.client()
    client.send("BRPOP", "l", 0)
    await serve(stage, ("RPOP l", NIL), ("TYPE l", b"+none\r\n"))
    return client


async def test_each_request_finds_its_database_selected(stage):
    first, second = await stage.client(), await stage.client()
    await first.call("SELECT", 12)
    first.send("MGET", "a", "b")
    first.send("GET", "c")
    await serve(stage, ("SELECT 12", OK), ("MGET a b", b"*0\r\n"), ("GET c", NIL))
    second.send("GET", "c")
    await serve(stage, ("SELECT 0", OK), ("GET c", b":1\r\n"))
    assert [await first.reply(), await first.reply(), await second.reply()] == [[], None, 1]


async def test_no_reply_of_another_database_is_taken(stage):
    client = await stage.client()
    await client.call("SELECT", 1)
    client.send("SET", "k", "v")
    await serve(stage, ("SELECT 1", b"-BUSY Redis is busy\r\n" + OK))
    assert "outcome unknown" in str(await client.reply())


async def test_older_nodes_are_sent_no_unit_and_no_database(stage):
    stage.path.command_path.has_older_nodes = True
    client = await stage.client()
    for lines in (("MULTI", "INCR a", "EXEC"), ("SELECT 1", "INCR a")):
        assert "older release" in [str(await client.call(*line.split())) for line in lines][-1]
    assert stage.store.waiting.empty()


async def test_a_full_datastore_says_so_of_a_transaction(stage):
    client = await stage.client()
    assert [await client.call("MULTI"), await client.call("INCR", "a")] == [b"OK", b"QUEUED"]
    client.send("EXEC")
    await serve(stage, ("MULTI", OK), ("INCR a", b"-OOM no room\r\n"), ("EXEC", b"-EXECABORT errors\r\n"))
    assert str(await client.reply()) == "EXECABORT Transaction discarded because of: OOM no room"


async def test_a_write_wakes_the_first_who_waits_without_a_look(stage):
    first, second, writer = await blocked(stage), await blocked(stage), await stage.client()
    writer.send("LPUSH", "l", "x")
    await serve(stage, ("LPUSH l x", b":1\r\n"), ("RPOP l", b"$1\r\nx\r\n"), ("RPOP l", NIL), ("TYPE l", b"+none\r\n"))
    assert await first.reply() == [b"l", b"x"]
    stage.dispatcher.tick()  # what has passed no node
    await serve(stage, ("TYPE l", b"+list\r\n"), ("RPOP l", b"$1\r\ny\r\n"))
    assert await second.reply() == [b"l", b"y"]


async def test_what_is_on_its_way_to_a_client_that_leaves_is_put_back(stage):
    client = await blocked(stage)
    stage.dispatcher.tick()
    await serve(stage, ("TYPE l", b"+list\r\n"), ("RPOP l", None))
    client.close()
    await stage.until(lambda: stage.cell("client_eof"))
    stage.store.reply(b"$1\r\nx\r\n")
    await serve(stage, ("RPUSH l x", b":1\r\n"))
    await stage.until(lambda: stage.path.clients == 0)


async def test_a_node_that_ends_closes_who_waits(stage):
    client = await blocked(stage)
    stage.dispatcher.drain()
    assert await client.at_eof()


async def test_a_subscriber_that_does_not_read_is_closed(stage, monkeypatch):
    monkeypatch.setattr(context, "UNREAD_BYTES", 100_000)
    slow, quick, publisher = [await stage.client() for _ in range(3)]
    for client in (slow, quick):
        await client.call("SUBSCRIBE", "news")
    for _ in range(1000):
        receivers = await publisher.call("PUBLISH", "news", b"x" * 60_000)
        assert len((await quick.reply())[2]) == 60_000
        if receivers == 1:
            break
    assert receivers == 1


async def test_replies_may_be_left_out(stage):
    client = await stage.client()
    for line in ("CLIENT REPLY SKIP", "ECHO a", "ECHO b", "CLIENT REPLY OFF", "INCR n", "CLIENT REPLY ON"):
        client.send(*line.split())
    await serve(stage, ("INCR n", b":1\r\n"))
    assert [await client.reply(), await client.reply()] == [b"b", b"OK"]


async def test_the_key_that_has_changed_first_serves_all_its_waiters_first(stage):
    waiters, writer = [await stage.client(), await stage.client()], await stage.client()
    for waiter in waiters:
        waiter.send("BLPOP", "a", "b", 0)
        await serve(stage, ("MULTI", OK), ("BLPOP a b 0", QUEUED), ("EXEC", b"*1\r\n*-1\r\n"))
        await serve(stage, ("TYPE a", b"+none\r\n"), ("TYPE b", b"+none\r\n"))
    writer.send("RPUSH", "a", 1, 2)
    writer.send("RPUSH", "b", 3)
    await serve(stage, ("RPUSH a 1 2", None), ("RPUSH b 3", b":2\r\n:1\r\n"))
    for element in (b"1", b"2"):
        popped = b"*1\r\n*2\r\n$1\r\na\r\n$1\r\n%b\r\n" % element
        await serve(stage, ("MULTI", OK), ("BLPOP a b 0", QUEUED), ("EXEC", popped))
    assert [await waiter.reply() for waiter in waiters] == [[b"a", b"1"], [b"a", b"2"]]


@pytest.mark.parametrize(("line", "times"), [("DBSIZE", 4), ("EVAL x 0", 1)])
async def test_only_a_read_is_sent_again_after_a_lost_lead_and_as_often_as_it_takes(stage, monkeypatch, line, times):
    replies = [b":7\r\n", *[context.LEADER_LOST] * 3]

    async def send_transaction(*_):
        return replies.pop()

    monkeypatch.setattr(context.CommandContext, "send_transaction", send_transaction)
    client = await stage.client()
    await client.call("SELECT", 1)
    reply = await client.call(*line.split())
    assert (4 - len(replies), reply == 7) == (times, times == 4)


async def test_a_blocking_command_is_not_passed_by_a_write_that_came_behind_it(stage):
    first, second = await stage.client(), await stage.client()
    assert [await first.call("PING"), await second.call("PING")] == [b"PONG"] * 2
    first.send("BRPOP", "l", 0)
    second.send("LPUSH", "l", "x")
    await serve(stage, ("RPOP l", None), ("LPUSH l x", None))
