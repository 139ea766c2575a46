"""Transactions, scripts, databases, blocking commands and channels, with clients at all nodes of a cluster."""

import contextlib
import re
import shlex
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import hiredis
import pytest

from dynomite_mp.protocol.redis.framer import ReplyFramer
from tests.kit.cluster import running_cluster
from tests.kit.load.bare_store import BareStore
from tests.kit.nodes import Resp, wait_for

LAYOUTS = {
    "two-io-workers": ({"dc1": {"r1": "o"}}, {"io_workers": 2}),
    "racks-of-two-and-a-far-one": ({"dc1": {"r1": "oo", "r2": "oo"}, "dc2": {"r1": "o"}}, {}),
}
PARAGRAPHS = (Path(__file__).parents[2] / "testdata" / "conversations.txt").read_text().split("\n\n")[1:]


@pytest.fixture(scope="module", params=LAYOUTS)
def cluster(request):
    layout, settings = LAYOUTS[request.param]
    with running_cluster(layout, peer_silence_ms=2000, **settings) as running:
        yield running
        assert not [node.tail() for node in running.nodes if "Traceback" in node.log()]


@pytest.fixture
def connect(cluster):
    """connect(number, database): at the nodes of the first datacenter in turn; -1 is the far one."""
    near = [node for node in cluster.nodes if node.conf["datacenter"] == "dc1"]
    with contextlib.ExitStack() as stack:

        def client_at(number, database=0):
            client = stack.enter_context((near[number % len(near)] if number >= 0 else cluster.nodes[-1]).connect(30))
            assert client.call("SELECT", database) == b"OK"
            return client

        assert client_at(0).call("FLUSHALL") == b"OK"
        yield client_at


def replies(client, line):
    commands = [[word.replace("\\n", "\n") for word in shlex.split(one)] for one in line.split(" ; ")]
    client.send_raw(b"".join(hiredis.pack_command(tuple(words)) for words in commands))
    framer, found = ReplyFramer(), []
    while len(found) < len(commands):
        data = client.sock.recv(65536)
        assert data, line
        found += [frame.raw for frame in framer.feed(data)]
    return found


def block(client, observer, *words):
    """Until it waits; the observer is at the same node."""
    number = client.call("CLIENT", "ID")
    client.send(*words)
    wait_for(lambda: b"flags=b" in observer.call("CLIENT", "LIST", "ID", number), 20, "a blocked client")
    return number


@pytest.mark.parametrize("protocol", [2, 3])
def test_replies_are_those_of_a_bare_datastore(cluster, connect, protocol):
    with BareStore() as bare:
        with Resp(bare.host, bare.port) as theirs:
            info = theirs.call("INFO", "server")
        if b"redis_version:7." not in info or b"valkey_version:" in info:
            pytest.skip("a node words its own errors as Redis 7 does")
        for number, paragraph in enumerate(PARAGRAPHS):
            ours = connect(number)
            with Resp(bare.host, bare.port) as theirs:
                for client in (ours, theirs):
                    assert replies(client, f"FLUSHALL ; SELECT 1 ; HELLO {protocol}")[0] == b"+OK\r\n"
                for line in paragraph.splitlines():
                    assert replies(ours, line) == replies(theirs, line), line
            cluster.wait_equal(database=1)


def test_no_update_under_watch_is_lost(cluster, connect):
    def add(client):
        done = 0
        for _ in range(2000):
            assert client.call("WATCH", "sum") == b"OK"
            value = int(client.call("GET", "sum") or 0)
            done += replies(client, f"MULTI ; SET sum {value + 1} ; EXEC")[-1] == b"*1\r\n+OK\r\n"
            if done == 25:
                return

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(add, [connect(number) for number in range(4)]))
    assert connect(0).call("GET", "sum") == b"100"
    cluster.wait_equal()


@pytest.mark.parametrize("database", [0, 1])
def test_pipelined_transactions_keep_their_place_among_the_client_s_other_commands(cluster, connect, database):
    other = "b" if database else "a"
    line = f"SET a 5 ; MULTI ; INCR a ; INCR {other} ; EXEC ; GET a ; MULTI ; INCR a ; EXEC ; DEL a ; DEL {other}"
    with BareStore() as bare, Resp(bare.host, bare.port) as oracle:
        wanted = replies(oracle, " ; ".join([line] * 40))
    for number in range(3):
        assert replies(connect(number, database), " ; ".join([line] * 40)) == wanted
    cluster.wait_equal(database=database)


def test_keys_of_several_owners(cluster, connect):
    client = connect(0)
    first, second = (cluster.key_of(node).decode() for node in (cluster.nodes * 2)[:2])
    transaction = replies(client, f"MULTI ; INCR {first} ; INCR {second} ; MSET a 1 b 2 c 3 d 4 ; EXEC ; GET {first}")
    script = client.call("EVAL", "redis.call('set', ARGV[1], 1) return redis.call('del', ARGV[1])", 1, first, second)
    if len(cluster.nodes) == 1:
        assert transaction[-2:] == [b"*3\r\n:1\r\n:2\r\n+OK\r\n", b"$1\r\n2\r\n"] and script == 1
    else:
        assert b"transactions: split" in transaction[-2] and transaction[-1] == b"$-1\r\n"
        assert f"has written '{second}'" in str(script)
    assert "unknown command" in str(client.call("DYNO:IN", "k", "SHUTDOWN"))


def test_replicas_get_what_a_function_wrote(cluster, connect):
    code = """#!lua name=dice
    redis.register_function('Roll', function(keys)
      redis.call('rpush', 'undeclared', redis.call('time')[2], redis.call('spop', keys[1])) return %d
    end)"""
    connect(0, 1).call("SADD", "faces", *range(1000))
    for version in (1, 2):
        assert connect(0).call("FUNCTION", "LOAD", "REPLACE", code % version) == b"dice"
        assert [connect(number, 1).call("FCALL", "roll", 1, "faces") for number in range(4)] == [version] * 4
    assert replies(connect(1, 1), "MULTI ; FCALL roll 1 faces ; EXEC")[-1] == b"*1\r\n:2\r\n"
    assert str(connect(2, 1).call("FCALL", "roll", 1, "undeclared")).endswith("script: Roll, on @user_function:3.")
    assert connect(0).call("FUNCTION", "DELETE", "dice") == b"OK"
    assert "Function not found" in str(connect(2, 1).call("FCALL", "roll", 1, "faces"))
    cluster.wait_equal(database=1)


def test_a_function_registers_no_other(connect):
    client, inner = connect(0, 1), "redis.register_function('inner', function() return 2 end)"
    code = f"#!lua name=nested\nredis.register_function('outer', function() {inner} return 1 end)"
    assert client.call("FUNCTION", "LOAD", "REPLACE", code) == b"nested"
    assert "attempt to call field 'register_function'" in str(client.call("FCALL", "outer", 0))
    assert client.call("FUNCTION", "DELETE", "nested") == b"OK"


def test_what_is_sorted_by_keys_that_a_replica_is_missing_yet_ends_equal(cluster, connect):
    client = connect(0, 1)
    for node in cluster.owners(b"", "dc1", 1):
        with node.store() as store:
            replies(store, "SELECT 1 ; MSET w1 9 w2 8")
    replies(client, "RPUSH l 1 2 ; SORT l BY w* GET w* STORE sorted ; DEL w1 w2")
    cluster.wait_equal(database=1)
    assert connect(-1, 1).call("LRANGE", "sorted", 0, -1) == [b"8", b"9"]


def test_a_script_is_known_at_every_node_of_its_datacenter(connect):
    assert connect(0).call("EVAL", "return 2", 0) == 2
    for number in (1, 2, 3):
        assert connect(number, 5).call("EVALSHA", "7f923f79fe76194c868d7e1d0820de36700eb649", 1, "k") == 2


@pytest.mark.parametrize("database", [0, 1])
def test_each_element_goes_to_one_consumer(cluster, connect, database):
    queues = [f"queue:{number}" for number in range(4)]

    def consume(client):
        return list(iter(lambda: client.call("BLPOP", *queues, "end", 0)[1], b"end"))

    with ThreadPoolExecutor(4) as pool:
        taken = pool.map(consume, [connect(number, database) for number in range(4)])
        producer = connect(1, database)
        for number in range(300):
            assert producer.call("RPUSH", queues[number % 4], number) > 0
        wait_for(lambda: producer.call("EXISTS", *queues) == 0, 20, "empty queues")
        producer.call("RPUSH", "end", *["end"] * 4)
        assert sorted(int(element) for own in taken for element in own) == list(range(300))
    cluster.wait_equal(database)


def test_who_waits_is_woken_by_any_kind_of_write(connect):
    waiter, observer, writer = connect(0, 1), connect(0), connect(3, 1)
    writer.call("XGROUP", "CREATE", "s", "g", "$", "MKSTREAM")
    for words, line, wanted in [
        ("BZPOPMIN z 0", """EVAL "redis.call('zadd', 'z', 1, 'a')" 0""", [b"z", b"a", b"1"]),
        ("BRPOP l 0", "SET l text ; DEL l ; MULTI ; RPUSH m x ; RENAME m l ; EXEC", [b"l", b"x"]),
        ("XREADGROUP GROUP g c BLOCK 0 STREAMS s >", "XADD s 1-1 f v", [[b"s", [[b"1-1", [b"f", b"v"]]]]]),
        ("XREAD BLOCK 0 STREAMS s $", "XADD s 2-1 f v", [[b"s", [[b"2-1", [b"f", b"v"]]]]]),
    ]:
        block(waiter, observer, *words.split())
        replies(writer, line)
        assert waiter.reply() == wanted


@pytest.mark.parametrize("line", ["DEL s", "SET s text", "XGROUP DESTROY s g", "FLUSHDB"])
def test_a_reader_whose_group_goes_is_told_as_by_a_bare_server(connect, line):
    def told(waiter, observer, writer):
        writer.call("XGROUP", "CREATE", "s", "g", "$", "MKSTREAM")
        block(waiter, observer, "XREADGROUP", "GROUP", "g", "c", "BLOCK", 0, "STREAMS", "s", ">")
        replies(writer, line)
        return waiter.sock.recv(1000)

    with BareStore() as bare, contextlib.ExitStack() as stack:
        wanted = told(*(stack.enter_context(Resp(bare.host, bare.port)) for _ in range(3)))
    assert told(connect(0, 1), connect(0), connect(3, 1)) == wanted


def test_who_has_gone_takes_nothing(connect):
    gone, killed, unblocked, last, observer = (connect(0) for _ in range(5))
    numbers = [block(client, observer, "BLPOP", "l", 0) for client in (gone, killed, unblocked, last)]
    assert b"blocked_clients:4" in observer.call("INFO", "clients")
    assert observer.call("CLIENT", "KILL", "ID", numbers[1]) == 1 and killed.at_eof()
    assert observer.call("CLIENT", "UNBLOCK", numbers[2], "ERROR") == 1 and "UNBLOCKED" in str(unblocked.reply())
    gone.close()
    connect(1).call("RPUSH", "l", "x")
    assert last.reply() == [b"l", b"x"]


def test_every_subscriber_has_every_message_in_order(cluster, connect):
    near = 5 - (cluster.nodes[-1].conf["datacenter"] != "dc1")  # replies count the subscribers of one datacenter
    subscribers = [connect(number) for number in (0, 1, 2, 3, -1)]
    for client in subscribers:
        assert client.call("SUBSCRIBE", "news") == [b"subscribe", b"news", 1]
    by_pattern, publisher = connect(2), connect(1, 1)
    by_pattern.call("PSUBSCRIBE", "n[a-f]w*")
    wait_for(lambda: publisher.call("PUBSUB", "NUMSUB", "news") == [b"news", near], 20, "all nodes to answer")
    assert publisher.call("PUBSUB", "CHANNELS") == [b"news"] and publisher.call("PUBSUB", "NUMPAT") == 1
    counts = replies(publisher, " ; ".join(f"PUBLISH news {number}" for number in range(400)))
    assert set(counts) == {b":%d\r\n" % (near + 1)}
    replies(publisher, """MULTI ; SET k v ; PUBLISH news 400 ; EXEC ; EVAL "redis.call('publish', 'news', 401)" 0""")
    for client in (*subscribers[:near], by_pattern):
        assert [int(client.reply()[-1]) for _ in range(402)] == list(range(402))
    for client in subscribers[near:]:  # messages from a transaction or script reach another datacenter another way
        heard = [int(client.reply()[-1]) for _ in range(402)]
        assert [number for number in heard if number < 400] == list(range(400)) and {400, 401} <= set(heard)


def test_a_long_list_of_patterns_is_confirmed_in_order_and_ends_with_its_connection(connect):
    names, subscriber, publisher = [b"many.%d.*" % number for number in range(1200)], connect(0), connect(1)
    subscriber.send("PSUBSCRIBE", *names)
    subscriber.send("PUNSUBSCRIBE", *names[600:])
    expected = [[b"psubscribe", name, at] for at, name in enumerate(names, 1)]
    expected += [[b"punsubscribe", name, 1200 - at] for at, name in enumerate(names[600:], 1)]
    assert [subscriber.reply() for _ in expected] == expected
    assert publisher.call("PUBLISH", "many.599.x", "news") == 1 and subscriber.reply()[1] == names[599]
    subscriber.close()
    wait_for(lambda: publisher.call("PUBSUB", "NUMPAT") == 0, 20, "no pattern")


def test_an_event_of_a_key_comes_once(cluster, connect):
    writer, subscribers = connect(0, 2), [connect(1), connect(-1)]
    assert writer.call("CONFIG", "SET", "notify-keyspace-events", "KA") == b"OK"
    assert "not passed on" in str(writer.call("CONFIG", "SET", "notify-keyspace-events", "KA", "maxmemory", 1))
    for node in cluster.nodes:
        with node.store() as store:
            wait_for(lambda store=store: store.call("PUBSUB", "NUMPAT"), 20, "a node that listens")
    for client in subscribers:
        client.call("SUBSCRIBE", "__keyspace@2__:k")
    for line, event in (("RPUSH k a", b"rpush"), ("LPUSH k a", b"lpush"), ("DEL k", b"del")):
        replies(writer, line)
        assert [client.reply()[-1] for client in subscribers] == [event] * 2
    assert writer.call("CONFIG", "SET", "notify-keyspace-events", "") == b"OK"


def test_info_counts_the_keys_of_all_owners(connect):
    client = connect(0)
    replies(client, " ; ".join(f"SET k{number} v" for number in range(40)) + " ; SELECT 3 ; SET k v EX 1000")
    wanted = rb"db0:keys=40,expires=0,.*\ndb3:keys=1,expires=1,"
    wait_for(lambda: re.search(wanted, client.call("INFO")), 20, "a rack that answers in time")


def test_a_writer_at_the_lead_reads_what_those_whom_it_woke_have_left(nodes):
    leader = nodes.start()
    with leader.connect(30) as first, leader.connect(30) as second, leader.connect(30) as writer:
        for _ in range(20):
            for count, (waiter, *keys) in enumerate([(first, "a", "b"), (second, "b", "c")], 1):
                waiter.send("BLMOVE", *keys, "LEFT", "LEFT", 0)
                wait_for(lambda count=count: b"blocked_clients:%d" % count in writer.call("INFO", "clients"), 10)
            assert writer.call("RPUSH", "a", "job") == 1
            assert [writer.call("LRANGE", key, 0, -1) for key in "abc"] == [[], [], [b"job"]]
            assert [first.reply(), second.reply(), writer.call("DEL", "c")] == [b"job", b"job", 1]
