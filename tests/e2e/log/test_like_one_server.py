"""Watches, blocked clients, pipelines and streams behave in three racks as they do in one Redis."""

import contextlib
import itertools
from functools import partial

import pytest

from tests.e2e.log.stage import PATIENT, at_level, fault, is_error, leader_first, log_stage, stored, total
from tests.kit.cluster import many
from tests.kit.load.bare_store import BareStore, find_store_binary
from tests.kit.nodes import Resp, wait_for
from tests.kit.rdb_values import servers
from tests.kit.scenarios import differential, pipelines

AT_EACH_ROLE = pytest.mark.parametrize("place", range(2), ids=["leader", "follower"])


@pytest.fixture(scope="module")
def running():
    with log_stage(**PATIENT) as stage:
        yield stage.cluster


@pytest.fixture
def cluster(running):
    assert running.nodes[0].call("FLUSHALL") == b"OK"
    yield running
    running.wait_equal()


def block(client, node, *words):
    """Send a blocking command, and wait until the node has blocked the client."""

    def blocked():
        return node.call("CLIENT", "LIST").count(b"flags=b")

    before = blocked()
    client.send(*words)
    wait_for(lambda: blocked() > before, 30, poll_s=0.001)


def info_of(node, field):
    return int(stored(node, "INFO").partition(b"\n%b:" % field)[2].split()[0])


@AT_EACH_ROLE
def test_a_write_before_watch_aborts_nothing(cluster, place):
    with leader_first(cluster)[place].connect(30) as client:
        for number in range(100):
            assert [client.call("SET", "k", number), client.call("WATCH", "k")] == [b"OK", b"OK"]
            assert many(client, [("MULTI",), ("INCR", "k"), ("EXEC",)])[-1] == [number + 1]


@pytest.mark.parametrize(
    ("words", "is_change"),
    [
        (("DEL", "none"), False), (("LTRIM", "none", 0, 0), False), (("SUNIONSTORE", "other", "set"), False),
        (("COPY", "set", "other"), False), (("ZADD", "zset", "NX", 2, "a"), False), (("PFADD", "hll", "a"), False),
        (("ZADD", "zset", 2, "a"), True), (("DEL", "set"), True), (("COPY", "set", "none"), True),
        (("ZADD", "zset", 2, "nx"), True), (("ZADD", "zset", "GT", 2, "CH"), True),
        (("GEOADD", "zset", 8, 47, "CH"), True), (("ZADD", "zset", "XX", "CH", 1, "CH"), False),
        (("ZADD", "zset", "NX", "INCR", 1, "a"), False), (("ZADD", "zset", "INCR", -5, "a"), True),
        (("SMOVE", "set", "set", "a"), False),
    ],
)  # fmt: skip
def test_only_a_change_aborts_a_transaction(cluster, words, is_change):
    with cluster.nodes[1].connect(30) as client:
        many(client, [("SADD", "set", "a"), ("ZADD", "zset", 1, "a", 1, "nx", 1, "CH"), ("PFADD", "hll", "a")])
        reply = many(client, [("WATCH", "none", "set", "zset", "hll"), words, ("MULTI",), ("INCR", "k"), ("EXEC",)])[-1]
    assert reply == (None if is_change else [1])


@pytest.mark.parametrize(("key", "reply"), [("lasting", [1]), ("expiring", None)])
def test_getex_with_persist_changes_only_a_key_with_a_deadline(cluster, key, reply):
    with cluster.nodes[1].connect(30) as client:
        many(client, [("SET", "lasting", 1), ("SET", "expiring", 1, "EX", 900), ("WATCH", "lasting", "expiring")])
        assert many(client, [("GETEX", key, "PERSIST"), ("MULTI",), ("INCR", "k"), ("EXEC",)])[-1] == reply


@pytest.mark.parametrize(("member", "reply"), [("a", [1]), ("b", None)])
def test_a_move_changes_only_a_set_that_is_missing_the_member(cluster, member, reply):
    with cluster.nodes[1].connect(30) as client:
        many(client, [("SADD", "from", "a", "b"), ("SADD", "to", "a"), ("WATCH", "to")])
        assert many(client, [("SMOVE", "from", "to", member), ("MULTI",), ("INCR", "k"), ("EXEC",)])[-1] == reply


def test_the_expiry_of_a_hash_field_aborts_a_transaction():
    binary = next(one for one in servers() if differential.knows(one, b"hpexpire"))
    transaction = [("MULTI",), ("ECHO", "done"), ("EXEC",)]
    with differential.stage_of(binary) as stage, leader_first(stage.cluster)[1].connect(30) as client:
        many(client, [("HSET", "h", "a", 1, "b", 1), ("HPEXPIRE", "h", 600_000, "FIELDS", 1, "a"), ("SET", "s", 1)])
        assert many(client, [("WATCH", "h", "s"), *transaction])[-1] == [b"done"]
        for field, left in ("a", 1), ("b", 0):
            before = many(client, [("HPEXPIRE", "h", 2000, "FIELDS", 1, field), ("WATCH", "h"), ("HLEN", "h")])[-1]
            assert before == left + 1
            wait_for(lambda left=left: client.call("HLEN", "h") == left, 30)
            assert many(client, transaction)[-1] is None


def deliver_first_of_two(client):
    many(client, [("XADD", "s", "1-1", "a", 1), ("XADD", "s", "2-1", "a", 1), ("XGROUP", "CREATE", "s", "g", 0)])
    assert len(client.call("XREADGROUP", "GROUP", "g", "c", "COUNT", 1, "STREAMS", "s", ">")) == 1


@pytest.mark.parametrize(
    "call",
    [
        "XREADGROUP GROUP g c STREAMS s 0",
        "BITFIELD k OVERFLOW FAIL INCRBY u2 0 1 INCRBY u2 0 9 INCRBY u2 0 1",
        "MGET n missing n",
        "COMMAND INFO get",
    ],
)
def test_a_script_with_resp3_may_get_any_reply(cluster, call):
    script = "redis.setresp(3) redis.call(unpack(ARGV)) return redis.call('incr', 'n')"
    with cluster.nodes[0].connect(30) as client:
        deliver_first_of_two(client)
        many(client, [("XDEL", "s", "1-1"), ("INCR", "n")])
        assert client.call("EVAL", script, 3, "s", "k", "n", *call.split()) == 2


def test_a_read_with_claim_may_name_a_stream_twice():
    binary = next((one for one in servers() if differential.knows(one, b"delex")), None)
    if binary is None:
        pytest.skip("CLAIM needs Redis 8.4")
    with differential.stage_of(binary) as stage, stage.cluster.nodes[0].connect(30) as client:
        deliver_first_of_two(client)
        assert len(client.call("XREADGROUP", "GROUP", "g", "c", "CLAIM", 600_000, "STREAMS", "s", "s", ">", 0)) == 2
        answers = [partial(stored, node, "XPENDING", "s", "g") for node in stage.cluster.nodes]
        wait_for(lambda: all(isinstance(own := ask(), list) and own[0] == 2 for ask in answers), 30)  # or NOGROUP


@AT_EACH_ROLE
def test_a_blocked_client_takes_its_keys_in_order(cluster, place):
    node = leader_first(cluster)[place]
    with node.connect(30) as consumer, cluster.nodes[2].connect(30) as producer:
        for number in range(30):
            high, low = b"high%d" % number, b"low%d" % number
            if number % 2:
                block(consumer, node, "BLPOP", high, low, 0)
            else:  # the pushes meet its first attempt
                consumer.send("BLPOP", high, low, 0)
            many(producer, [("MULTI",), ("RPUSH", high, "a"), ("RPUSH", low, "b"), ("EXEC",)])
            assert consumer.reply() == [high, b"a"]


def test_blocked_clients_are_served_in_order(cluster):
    node = cluster.leader_of(b"k")
    with node.connect(30) as first, node.connect(30) as second, node.connect(30) as producer:
        for number in range(10):
            high, low = b"high%d" % number, b"low%d" % number
            block(first, node, "BLPOP", high, 0)
            block(second, node, "BLPOP", high, low, 0)
            many(producer, [("MULTI",), ("RPUSH", high, "a"), ("RPUSH", low, "b"), ("EXEC",)])
            assert [first.reply(), second.reply()] == [[high, b"a"], [low, b"b"]]


@pytest.mark.parametrize(
    "push",
    [
        [("LPUSH", "jobs", "x")],
        [("MULTI",), ("LPUSH", "jobs", "x"), ("EXEC",)],
        [("EVAL", "redis.call('LPUSH', KEYS[1], 'x')", 1, "jobs")],
    ],
    ids=["alone", "transaction", "script"],
)
@AT_EACH_ROLE
def test_a_producer_sees_its_job_taken(cluster, push, place):
    node = leader_first(cluster)[place]
    with node.connect(30) as consumer, node.connect(30) as producer:
        for number in range(40):
            block(consumer, node, "BLPOP", "jobs", 0)
            if number % 2:
                assert many(producer, [*push, ("LLEN", "jobs")])[-1] == 0
            else:
                many(producer, push)
                assert producer.call("LLEN", "jobs") == 0
            assert consumer.reply() == [b"jobs", b"x"]


def test_a_producer_sees_its_job_moved_while_its_replica_is_behind(cluster):
    node = leader_first(cluster)[1]
    with node.connect(30) as first, node.connect(30) as second, node.connect(30) as producer:
        block(first, node, "BLMOVE", "a", "b", "LEFT", "LEFT", 0)
        block(second, node, "BLMOVE", "b", "c", "LEFT", "LEFT", 0)
        stored(node, "CLIENT", "PAUSE", 30_000, "WRITE")
        try:
            assert producer.call("LPUSH", "a", "x") == 1
            assert [producer.call("LLEN", key) for key in "cba"] == [1, 0, 0]
        finally:
            stored(node, "CLIENT", "UNPAUSE")
        assert [first.reply(), second.reply()] == [b"x", b"x"]


@AT_EACH_ROLE
@pytest.mark.parametrize("database", range(2))
def test_a_mixed_pipeline_takes_few_entries(cluster, place, database):
    nodes, counts = leader_first(cluster), {}
    with BareStore() as store, Resp(store.host, store.port) as bare, nodes[place].connect(30) as client:
        for name, mix in pipelines.MIXES.items():
            for one in (bare, client):
                assert many(one, [("SELECT", database), ("DEL", "a", "b")])[0] == b"OK"
            before, pipeline = pipelines.entries(nodes[0]), pipelines.packed(mix)
            assert pipelines.replies_to(client, pipeline) == pipelines.replies_to(bare, pipeline), name
            counts[name] = pipelines.entries(nodes[0]) - before
    assert {name: count for name, count in counts.items() if count >= 50} == {}


def test_messages_in_and_between_pipelined_transactions_keep_their_order(cluster):
    leader, follower, _ = leader_first(cluster)
    with leader.connect(30) as subscriber, follower.connect(30) as client:
        subscriber.call("SUBSCRIBE", "c")
        commands = []
        for at in range(0, 90, 3):
            commands += [("MULTI",), ("PUBLISH", "c", at), ("INCR", "n"), ("PUBLISH", "c", at + 1), ("EXEC",)]
            commands.append(("PUBLISH", "c", at + 2))
        assert many(client, commands)[4::6] == [[1, count, 1] for count in range(1, 31)]
        assert [int(subscriber.reply()[2]) for _ in range(90)] == list(range(90))


def test_a_transaction_publishes_although_its_client_has_gone(cluster):
    with cluster.nodes[0].connect(30) as subscriber:
        subscriber.call("SUBSCRIBE", "c")
        with cluster.nodes[1].connect(30) as client:
            client.send_raw(b"MULTI\r\nINCR n\r\nPUBLISH c x\r\nEXEC\r\n")
        assert subscriber.reply() == [b"message", b"c", b"x"]


def test_a_pipelined_message_comes_after_the_write_before_it(cluster):
    _, node, _ = leader_first(cluster)
    with node.connect(30) as publisher, node.connect(30) as subscriber, at_level(node, "DC_QUORUM") as reader:
        subscriber.call("SUBSCRIBE", "channel")
        for number in range(1, 101):
            publisher.send("INCR", "n")
            publisher.send("PUBLISH", "channel", number)
        for number in range(1, 101):
            assert int(subscriber.reply()[2]) == number <= int(reader.call("GET", "n"))


def test_no_client_reads_the_position(cluster):
    node = cluster.nodes[1]
    (position,) = stored(node, "KEYS", "*")
    assert node.call("RPUSH", "list", "a") == 1
    for words in (("GET", position), ("MGET", "k", position), ("WATCH", position), ("SORT", "list", "BY", position)):
        with node.connect(30) as client:
            for reply in (client.call(*words), many(client, [("INCR", "k"), words])[1]):
                assert is_error(reply, "position of the replication log"), (words, reply)


@AT_EACH_ROLE
def test_a_transaction_neither_lists_nor_counts_the_position(cluster, place):
    with leader_first(cluster)[place].connect(30) as client:
        assert many(client, [("MULTI",), ("INCR", "k"), ("KEYS", "*"), ("DBSIZE",), ("EXEC",)])[-1] == [1, [b"k"], 1]


def test_a_split_write_is_refused_only_if_no_part_was_executed():
    with log_stage("3x2", transactions="split") as stage, contextlib.ExitStack() as stack:
        node, other, *_ = stage.cluster.nodes
        served, refused = stage.cluster.key_of(node), stage.cluster.key_of(other)
        for victim in stage.cluster.owners(refused)[1:]:
            victim.stop()
        client = stack.enter_context(at_level(node, "DC_QUORUM"))
        wait_for(lambda: is_error(client.call("DEL", refused), "nothing was executed"), 60)
        for words in (("MSET", refused, 1, served, 1), ("DEL", served, refused)):
            assert is_error(client.call(*words), "outcome unknown"), words
        in_transaction = many(client, [("MULTI",), ("DEL", served, refused), ("EXEC",)])[-1]
        assert is_error(in_transaction[0], "outcome unknown"), in_transaction
        assert is_error(client.call("MGET", served, refused), "nothing was executed")


def test_hot_keys_stay_and_evicted_keys_go_everywhere():
    hot, value = [b"hot%d" % number for number in range(20)], b"x" * 2000
    with log_stage(datastore_maxmemory_bytes=1 << 30, datastore_eviction_policy="allkeys-lru", **PATIENT) as stage:
        leader, follower, _ = leader_first(stage.cluster)
        used, new = info_of(leader, b"used_memory"), itertools.count()
        for node in stage.cluster.nodes:  # only the leader runs out of memory
            limit = used + (3 << 20 if node is leader else 1 << 30)
            stored(node, "CONFIG", "SET", "maxmemory", limit)
            stored(node, "CONFIG", "SET", "maxmemory-samples", 64)
        for node in stage.cluster.nodes:
            wait_for(lambda node=node: b"e" in stored(node, "CONFIG", "GET", "notify-keyspace-events")[1], 30)
        with follower.connect(30) as client:
            many(client, [("SET", key, value, "NX") for key in hot])
            many(client, [("SET", b"cold%d" % number, value, "NX") for number in range(600)])
            wait_for(lambda: stored(leader, "OBJECT", "IDLETIME", "cold599") >= 2, 30)
            assert many(client, [("GET", key) for key in hot]) == [value] * len(hot)
            wait_for(lambda: all(stored(leader, "OBJECT", "IDLETIME", key) < 2 for key in hot), 30)
            while info_of(leader, b"evicted_keys") < 100:
                many(client, [("SET", next(new), value, "NX") for _ in range(50)])
        assert stored(leader, "EXISTS", *hot) == len(hot)
        assert stored(leader, "EXISTS", *(b"cold%d" % number for number in range(600))) < 600
        stage.cluster.wait_equal()


def test_all_replicas_count_the_same_commands_as_uses_of_a_key():
    uses = {
        "plain": [("GET", "plain")],
        "queued": [("MULTI",), ("GET", "queued"), ("EXEC",)],
        "scripted": [("EVAL", "return redis.call('GET', KEYS[1])", 1, "scripted")],
        "lock": [("SET", "lock", 2, "NX")],
        "watched": [("WATCH", "watched"), ("GET", "watched"), ("UNWATCH",)],
    }

    def frequencies(key):
        return [stored(node, "OBJECT", "FREQ", key) for node in stage.cluster.nodes]

    eviction = {"datastore_maxmemory_bytes": 1 << 30, "datastore_eviction_policy": "allkeys-lfu"}
    with log_stage(**eviction, **PATIENT) as stage, leader_first(stage.cluster)[1].connect(30) as client:
        for node in stage.cluster.nodes:
            assert stored(node, "CONFIG", "SET", "lfu-log-factor", 0, "lfu-decay-time", 0) == b"OK"
            wait_for(lambda node=node: b"e" in stored(node, "CONFIG", "GET", "notify-keyspace-events")[1], 30)
        many(client, [("SET", key, 1, "NX") for key in (*uses, "cold")])
        wait_for(lambda: all(frequencies("cold")), 30)
        cold = frequencies("cold")
        many(client, [("TTL", "cold"), ("EXISTS", "cold"), ("TYPE", "cold"), ("OBJECT", "FREQ", "cold")])
        for key, commands in uses.items():
            before = frequencies(key)
            many(client, commands)
            wait_for(lambda key=key, before=before: all(map(int.__gt__, frequencies(key), before)), 30, key)
        assert frequencies("cold") == cold


def test_a_producers_id_is_known_after_a_failover():
    binary = next((one for one in servers() if differential.knows(one, b"xidmprecord")), None)
    if binary is None:
        pytest.skip("it needs Redis 8.8; see `make tools`")
    adds = [("XADD", "s", *once, "*", "f", "v") for once in (("IDMP", "p", 1), ("MAXLEN", "~", 99, "IDMPAUTO", "q"))]
    adds += [("EVAL", "return redis.call(unpack(ARGV))", 0, *adds[1], *more) for more in ((), ("a", 1))]
    adds += [("EVAL", "return redis.call('xadd', KEYS[1], 'idmpauto', 'q', '*', 'a', 1, 'f', 'v')", 1, "s")]
    with differential.stage_of(binary) as stage:
        leader, follower, _ = leader_first(stage.cluster)
        with at_level(follower, "DC_QUORUM") as client:
            ids = many(client, adds)
            assert many(client, adds) == ids and total(stage.cluster, "log_reloaded_keys") == 0
            with fault(stage, "kill-node", leader):
                assert many(client, adds) == ids and client.call("XLEN", "s") == 3
        stage.cluster.wait_equal()


def test_newer_stream_commands_reach_the_followers():
    binary = next((one for one in servers() if differential.knows(one, b"xnack")), None)
    if binary is None:
        pytest.skip("it needs Redis 8.8; see `make tools`")
    with differential.stage_of(binary) as stage:
        follower = leader_first(stage.cluster)[1]
        with at_level(follower, "DC_QUORUM") as client:
            many(client, [("XADD", "s", "1-1", "f", "v"), ("XGROUP", "CREATE", "s", "g", 0)])
            client.call("XREADGROUP", "GROUP", "g", "c", "STREAMS", "s", ">")
            assert client.call("XNACK", "s", "g", "FAIL", "IDS", 1, "1-1") == 1
            wait_for(lambda: b"cmdstat_xnack" in stored(follower, "INFO", "commandstats"), 30)
            for removal in ("DEL", "a"), ("RENAME", "b", "other"), ("EXPIRE", "c", 0):
                add = "XADD", removal[1], "IDMP", "p", 1, "*", "f", "v"
                many(client, [("MULTI",), add, removal, add, ("EXEC",)])
        stage.cluster.wait_equal()


def test_a_claim_of_nothing_moves_the_last_id_everywhere(cluster):
    leader, follower, _ = leader_first(cluster)
    assert leader.call("XGROUP", "CREATE", "s", "g", 0, "MKSTREAM") == b"OK"
    assert leader.call("XCLAIM", "s", "g", "c", 0, "1-1", "LASTID", "4-1") == []
    wait_for(lambda: stored(follower, "XINFO", "GROUPS", "s") == stored(leader, "XINFO", "GROUPS", "s"), 30)


def test_random_pipelines_get_the_replies_of_one_server():
    assert differential.run(find_store_binary(), 2400, 1)[1] == []


@pytest.mark.parametrize(("words", "asked"), [(("INCR",), ("GET",)), (("PEXPIREAT", 2**42), ("PEXPIRETIME",))])
def test_a_set_at_one_busy_node_undoes_no_later_write_at_another(cluster, words, asked):
    leader, busy, other = leader_first(cluster)
    with contextlib.ExitStack() as stack:
        first, *crowd = (stack.enter_context(at_level(busy, "DC_ONE")) for _ in range(21))
        second = stack.enter_context(at_level(other, "DC_ONE"))
        for number in range(100):
            for client in crowd:
                client.send("SET", "crowd", number)
            assert [client.reply() for client in crowd] == [b"OK"] * 20
            assert first.call("SET", f"k{number}", 5) == b"OK"
            second.call(words[0], f"k{number}", *words[1:])
        assert first.call("WAIT", 2, 30_000) == 2
    found = {stored(leader, *asked, f"k{number}") for number in range(100)}
    assert found == {b"6" if words == ("INCR",) else 2**42}


def test_the_slow_log_of_three_datastores_keeps_the_length_of_one(cluster):
    try:
        for node in cluster.nodes:
            stored(node, "CONFIG", "SET", "slowlog-max-len", 1, "slowlog-log-slower-than", 1000)
            stored(node, "EVAL", "for _ = 1, 5e6 do end", 0, node.host)
        assert cluster.nodes[0].call("SLOWLOG", "LEN") == len(cluster.nodes[0].call("SLOWLOG", "GET")) == 1
    finally:
        for node in cluster.nodes:
            stored(node, "CONFIG", "SET", "slowlog-max-len", 128, "slowlog-log-slower-than", 10_000)


@pytest.mark.parametrize("cursor", ["", "+0", "x", "9" * 30])
def test_a_cursor_that_no_node_has_given_gets_the_reply_of_one_server(cluster, cursor):
    scan = ("HSCAN", "h", cursor)
    asked = [("HSET", "h", "f", "v"), scan, ("MULTI",), scan, ("DEL", "h"), ("EXEC",)]
    with BareStore() as store, Resp(store.host, store.port) as bare, cluster.nodes[0].connect(30) as client:
        assert repr(many(client, asked)) == repr(many(bare, asked))


def test_a_flush_invalidates_once(cluster):
    node, everything = leader_first(cluster)[1], [b"message", b"__redis__:invalidate", None]
    with node.connect(30) as listener, node.connect(30) as client:
        number = listener.call("CLIENT", "ID")
        listener.call("SUBSCRIBE", "__redis__:invalidate")
        assert client.call("CLIENT", "TRACKING", "ON", "REDIRECT", number) == b"OK"

        def after_a_flush():
            assert many(client, [("FLUSHDB",), ("WAIT", 2, 30_000)]) == [b"OK", 2]
            listener.send("PING")
            return list(iter(listener.reply, [b"pong", b""]))

        assert everything in after_a_flush()  # a busy machine can cause further ones before the first flush
        assert after_a_flush() == [everything]
