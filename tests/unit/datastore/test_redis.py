"""Every question of the dialect of Redis, put to a real datastore; and to one that is missing what Redis 7 brought."""

import contextlib
import socket
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from dynomite_mp.backup.values import are_equal
from dynomite_mp.datastore import probe, question
from dynomite_mp.datastore.question import DatastoreLoading, DatastoreUnreachable, Detail, Refused, Value
from dynomite_mp.datastore.redis import joined_values, stream_groups
from dynomite_mp.datastore.redis.dialect import CHUNK, NEEDED_COMMANDS, Redis
from dynomite_mp.datastore.redis.older_streams import for_redis_6
from dynomite_mp.protocol.redis.plain_values import plain_value
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.transaction_commands import words_in
from tests.kit.load.bare_store import BareStore, StoreNotFoundError, find_store_binary
from tests.unit.datastore.redis_link import Link

FAR_MS = 4102444800000
NEAR_MS = 1500  # what is no difference between replicas
PASSWORD = "secret"
OPTIONS = {
    "new": (),
    "old": ("--rename-command", "PEXPIRETIME", ""),  # as before Redis 7
    "locked": ("--repl-diskless-sync-delay", "7"),  # asks for the password
}
KINDS = (b"string", b"list", b"set", b"zset", b"hash", b"stream")


@pytest.fixture(scope="module")
def stores() -> Iterator[dict[str, BareStore]]:
    try:
        find_store_binary()
    except StoreNotFoundError as error:
        pytest.skip(str(error))
    with contextlib.ExitStack() as stack:
        made = {name: stack.enter_context(BareStore(options=options)) for name, options in OPTIONS.items()}
        with Link(made["locked"]).sock as sock:
            sock.sendall(b"CONFIG SET requirepass %s\r\n" % PASSWORD.encode())
            assert sock.recv(100) == b"+OK\r\n"
        yield made


@pytest.fixture(params=["new", "old"])
def link(request: pytest.FixtureRequest, stores: dict[str, BareStore]) -> Iterator[Link]:
    """To an empty one, of each age."""
    made = Link(stores[request.param])
    with made.sock:
        made.call("FLUSHALL")
        yield made


@pytest.fixture
def redis() -> Redis:
    return Redis()


def fill(link: Link, size: int, *, backwards: bool = False) -> None:
    """A key of each kind, of so many elements; sets and hashes get them in another order."""
    words = [b"%d" % number for number in range(size)]
    unordered = words[::-1] if backwards else words
    link.call("SET", "string", b"".join(words))
    link.call("RPUSH", "list", *words)
    link.call("SADD", "set", *unordered)
    link.call("ZADD", "zset", *(part for word in unordered for part in (word, word)))
    link.call("HSET", "hash", *(part for word in unordered for part in (word, word)))
    for place, word in enumerate(words):
        link.sock.sendall(b"XADD stream %d-1 f %s\r\n" % (place + 1, word))
    link.replies(b"", size)


# ---- a connection begins


def test_who_has_no_password_says_nothing(redis: Redis) -> None:
    assert redis.login("user", None) == redis.login(None, "") == b""


@pytest.mark.parametrize(("user", "password", "is_taken"), [
    (None, PASSWORD, True), ("default", PASSWORD, True), (None, "wrong", False),
])  # fmt: skip
def test_a_login_is_taken_or_refused(
    stores: dict[str, BareStore], redis: Redis, user: str | None, password: str, *, is_taken: bool
) -> None:
    link = Link(stores["locked"])
    with link.sock:
        assert redis.refusal(link.raw(redis.ping)).startswith("-NOAUTH")
        refusal = redis.refusal(link.raw(redis.login(user, password)))
        assert refusal == "" if is_taken else refusal.startswith("-WRONGPASS")
        assert bool(redis.refusal(link.raw(redis.ping))) != is_taken


def test_the_newer_protocol_is_spoken_or_not(link: Link, redis: Redis) -> None:
    reply = link.raw(redis.upgrade)
    assert reply.startswith(b"%") and redis.refusal(reply) == ""
    assert redis.refusal(b"-ERR unknown command 'HELLO'\r\n") == "-ERR unknown command 'HELLO'"


@pytest.mark.parametrize(("said", "is_there"), [
    (b"+PONG\r\n", True), (b"-LOADING Redis is loading the dataset in memory\r\n", False), (b"", False),
])  # fmt: skip
def test_a_managed_one_answers_when_it_has_loaded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, redis: Redis, said: bytes, *, is_there: bool
) -> None:
    monkeypatch.setattr(probe, "_PATIENCE_MS", 10_000)
    path = str(tmp_path / "store")
    asked = probe.StoreProbe()
    assert not asked.answers(path, redis), "nobody listens"
    with socket.socket(socket.AF_UNIX) as server:
        server.bind(path)
        server.listen()

        def serve() -> None:
            taken, _ = server.accept()
            with taken:
                assert taken.recv(100) == redis.ping
                taken.sendall(said)

        thread = threading.Thread(target=serve)
        thread.start()
        assert asked.answers(path, redis) == is_there
        thread.join()


def test_a_late_answer_counts_when_it_is_there(tmp_path: Path, redis: Redis) -> None:
    path = str(tmp_path / "store")
    asked = probe.StoreProbe()
    with socket.socket(socket.AF_UNIX) as server:
        server.bind(path)
        server.listen()
        assert not asked.answers(path, redis)
        taken, _ = server.accept()
        with taken:
            taken.sendall(b"+PONG\r\n")
            assert asked.answers(path, redis)


# ---- the whole data set


def test_each_start_is_another_identity(stores: dict[str, BareStore], redis: Redis) -> None:
    found = set()
    for name in ("new", "new", "old"):
        link = Link(stores[name])
        with link.sock:
            found.add(link.ask(redis.identity()))
    assert len(found) == 2 and b"" not in found


def test_keys_are_counted_and_come_page_by_page(link: Link, redis: Redis) -> None:
    keys = {b"key:%d" % number for number in range(1000)}
    link.call("MSET", *(part for key in keys for part in (key, "value")))
    assert link.ask(redis.count()) == len(keys)
    found: set[bytes] = set()
    cursor, pages = link.ask(redis.page(0, 100)), 1
    found.update(cursor[1])
    while cursor[0]:
        cursor, pages = link.ask(redis.page(cursor[0], 100)), pages + 1
        found.update(cursor[1])
    assert found == keys and pages > 5


def test_what_is_refused_is_said(stores: dict[str, BareStore], redis: Redis) -> None:
    link = Link(stores["locked"])
    with link.sock, pytest.raises(DatastoreUnreachable, match="'DBSIZE': NOAUTH"):
        link.ask(redis.count())


def test_one_that_is_loading_is_waited_for(redis: Redis) -> None:
    question = redis.count()
    assert next(question).replies == 1
    parser = redis.replies()
    parser.feed(b"-LOADING Redis is loading the dataset in memory\r\n")
    with pytest.raises(DatastoreLoading):
        question.send([parser.gets()])


def test_what_is_no_reply_is_refused(redis: Redis) -> None:
    parser = redis.replies()
    parser.feed(b"ERROR\r\n")
    with pytest.raises(DatastoreUnreachable):
        parser.gets()


# ---- keys


def test_keys_exist_or_not(link: Link, redis: Redis) -> None:
    link.call("SET", "here", "value")
    assert link.ask(redis.exist([b"here", b"away"])) == [True, False]
    assert link.ask(redis.exist([])) == []


@pytest.mark.parametrize("size", [3, 2 * CHUNK + 7])
def test_equal_values_have_equal_digests_however_large(link: Link, redis: Redis, size: int) -> None:
    """Large ones are read in parts."""
    fill(link, size)
    before = link.ask(redis.states([*KINDS, b"away"]))
    assert before.keys() == set(KINDS) and len({held.digest for held in before.values()}) == len(KINDS)
    link.call("FLUSHALL")
    fill(link, size, backwards=True)
    assert link.ask(redis.states(KINDS)) == before
    for command in (("APPEND", "string", "x"), ("LSET", "list", 1, "x"), ("SREM", "set", 1), ("HSET", "hash", 1, "x")):
        link.call(*command)
    link.call("ZADD", "zset", "0.5", 1)
    link.call("XDEL", "stream", "2-1")
    after = link.ask(redis.states(KINDS))
    assert all(after[key].digest != before[key].digest for key in KINDS)


def test_groups_of_a_stream_are_part_of_it(link: Link, redis: Redis) -> None:
    digests = set()
    for words in (
        ("XADD", "s", "1-1", "f", "v"),
        ("XGROUP", "CREATE", "s", "g", "0"),
        ("XREADGROUP", "GROUP", "g", "c", "STREAMS", "s", ">"),
        ("XACK", "s", "g", "1-1"),
        ("XGROUP", "SETID", "s", "g", "0"),
    ):
        link.call(*words)
        digests.add(link.ask(redis.states([b"s"]))[b"s"].digest)
    assert len(digests) == 4, "the last one is what the second was"


def test_expiries_are_told_by_the_clock(link: Link, redis: Redis) -> None:
    link.call("SET", "expires", "value", "PXAT", FAR_MS)
    link.call("SET", "stays", "value")
    held = link.ask(redis.states([b"expires", b"stays"]))
    assert abs(held[b"expires"].expires_ms - FAR_MS) <= NEAR_MS
    assert held[b"stays"].expires_ms < 0
    value = link.ask(redis.value(b"expires"))
    assert value is not None and abs(value.expires_ms - FAR_MS) <= NEAR_MS


def test_a_value_is_put_into_another_datastore_as_it_is(link: Link, stores: dict[str, BareStore], redis: Redis) -> None:
    """In place of what is there."""
    fill(link, 50)
    link.call("PEXPIREAT", "hash", FAR_MS)
    values = {key: link.ask(redis.value(key)) for key in (*KINDS, b"away")}
    assert values[b"away"] == Value(None, -2)
    before = link.ask(redis.states(KINDS))
    link.call("FLUSHALL")
    link.call("MSET", "string", "other", "list", "other", "away", "here")
    for key, value in values.items():
        assert value is not None
        commands = redis.put(key, value)
        assert not any(isinstance(reply, Exception) for reply in link.replies(b"".join(commands), len(commands)))
    after = link.ask(redis.states([*KINDS, b"away"]))
    assert {key: held.digest for key, held in after.items()} == {key: held.digest for key, held in before.items()}
    assert abs(after[b"hash"].expires_ms - FAR_MS) <= NEAR_MS and after[b"list"].expires_ms < 0


def test_a_value_comes_in_parts_where_it_is_too_large_as_a_whole(
    link: Link, redis: Redis, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(joined_values, "PART_BYTES", 20)
    fill(link, 50)
    link.call("PEXPIREAT", "hash", FAR_MS)
    before = link.ask(redis.states(KINDS))
    values = {key: link.ask(redis.elements(key)) for key in KINDS}
    link.call("FLUSHALL")
    link.call("SET", "set", "other", "EX", 1000)
    for key, value in values.items():
        assert value is not None
        commands = redis.put(key, value)
        assert max(map(len, commands)) < len(joined_values.JOIN) + 200 or key in (b"string", b"stream")
        assert not any(isinstance(reply, Exception) for reply in link.replies(b"".join(commands), len(commands)))
    after = link.ask(redis.states(KINDS))
    assert {key: held.digest for key, held in after.items()} == {key: held.digest for key, held in before.items()}
    assert abs(after[b"hash"].expires_ms - FAR_MS) <= NEAR_MS and after[b"set"].expires_ms < 0
    assert link.call("DBSIZE") == len(KINDS)


def test_a_part_that_is_missing_leaves_the_key_as_it_is(link: Link, redis: Redis) -> None:
    link.call("SET", "list", "here")
    commands = redis.put(b"list", Value(None, -1, b"list", [b"a", b"b"]))
    del commands[1]
    replies = link.replies(b"".join(commands), len(commands))
    assert "only parts" in str(replies[-1]) and link.call("GET", "list") == b"here"


def test_the_largest_value_is_told_or_not(link: Link, redis: Redis) -> None:
    link.call("CONFIG", "SET", "proto-max-bulk-len", 2 << 20)
    assert redis.largest_value(link.raw(redis.limits)) == 2 << 20
    link.call("HELLO", 3)
    assert redis.largest_value(link.raw(redis.limits)) == 2 << 20
    link.call("CONFIG", "SET", "proto-max-bulk-len", 512 << 20)
    assert redis.largest_value(b"-ERR unknown command 'CONFIG'\r\n") == redis.largest_value(b"*0\r\n") == 0


def test_a_value_that_is_refused_is_none(stores: dict[str, BareStore], redis: Redis) -> None:
    link = Link(stores["locked"])
    with link.sock:
        assert link.ask(redis.value(b"key")) is None
    assert link.exchanges == 1


# ---- whole datastores

ALL_ALLOWED = [b"OK"] * len(NEEDED_COMMANDS)


@pytest.mark.parametrize(
    ("version", "getex", "said"),
    [
        (b"6.0.16", None, "it is Redis 6.0.16; several racks need Redis 6.2 or Valkey"),
        (b"6.2.6", None, ""),
        (b"10.0.1", None, ""),
        (b"4.0.0", [b"getex", -2], ""),
    ],
)
def test_one_that_is_too_old_is_named(redis: Redis, version: bytes, getex: object, said: str) -> None:
    info = b"# Server\r\nredis_version:" + version + b"\r\nrun_id:0\r\n"
    assert answered(redis.shortcoming(), ALL_ALLOWED, [info], [[getex], []]) == said


def answered(question, *rounds):
    """Return the result of a question that gets these replies."""
    next(question)
    with pytest.raises(StopIteration) as answer:
        for replies in rounds:
            question.send(replies)
    return answer.value.value


def test_a_datastore_that_keeps_no_count_is_not_taken_for_empty(redis: Redis) -> None:
    assert answered(redis.count(), [0], [[b"17", [b"a", b"b"]]]) == 2


def test_cursors_that_are_not_numbers_name_the_setting(redis: Redis) -> None:
    setting, info, page = "redis-cursor-compatible", b"redis_version:4.0.0\r\n", [b"_key", [b"key"]]
    assert setting in answered(redis.shortcoming(), ALL_ALLOWED, [info], [[[b"getex"]], [setting.encode(), b"no"]])
    with pytest.raises(DatastoreUnreachable, match=setting):
        answered(redis.page(0, 1), [page])
    with pytest.raises(Refused, match=setting):
        answered(redis.page_as_asked(0, 0, ()), [page])
    with pytest.raises(Refused, match=setting):
        answered(redis.element_page([b"HSCAN", b"h", b"0"], restarts=False), [page, info])


def test_one_that_makes_room_for_new_keys_evicts(redis: Redis, link: Link) -> None:
    assert not link.ask(redis.evicts())
    for limit, policy, evicts in (
        ("1gb", "noeviction", False),
        ("1gb", "volatile-ttl", True),
        ("0", "allkeys-lru", False),
    ):
        link.call("CONFIG", "SET", "maxmemory-policy", policy)
        link.call("CONFIG", "SET", "maxmemory", limit)
        assert link.ask(redis.evicts()) == evicts


def test_keys_of_all_served_databases_are_counted(link: Link) -> None:
    for database in (3, 9, 0):
        link.call("SELECT", database)
        link.call("SET", "k", "v")
    assert link.ask(Redis(4).sizes()) == {0: 1, 3: 1} and link.ask(Redis(1).count()) == 1


def test_streams_that_differ_only_in_their_counters_have_different_digests(link: Link, redis: Redis) -> None:
    for key, numbers in (("whole", (2, 3)), ("trimmed", (1, 2, 3))):
        for number in numbers:
            link.call("XADD", key, "MAXLEN", 2, f"{number}-1", "f", "v")
    link.call("RESTORE", "copy", 0, plain_value(dump := link.call("DUMP", "trimmed"), keeps_counters=True))
    link.call(*words_in(for_redis_6(request("RESTORE", "older", 0, dump))))
    held = link.ask(redis.states([b"whole", b"trimmed", b"copy", b"older"]))
    assert held[b"older"] == held[b"whole"] != held[b"trimmed"] == held[b"copy"]
    assert not are_equal(dump, link.call("DUMP", "whole"), 0)


@pytest.mark.parametrize("is_empty", [False, True])
def test_a_streams_digest_covers_its_last_generated_id(link: Link, redis: Redis, is_empty: bool) -> None:
    link.call("XGROUP", "CREATE", "s", "group", "0", "MKSTREAM")
    if not is_empty:
        link.call("XADD", "s", "5-1", "field", "value")
    before = link.ask(redis.states([b"s"]))
    link.call("XSETID", "s", "7-1")
    assert link.ask(redis.states([b"s"])) != before


def test_a_streams_digest_covers_the_ids_and_consumers_of_pending_entries(link: Link, redis: Redis, monkeypatch):
    monkeypatch.setattr(stream_groups, "PENDING_ROWS", 1)
    claims = {b"s": "a 0 2", b"time": "a 0 2 TIME 5 RETRYCOUNT 9", b"id": "a 0 3", b"consumer": "b 0 2"}
    for key, claim in claims.items():
        for number in (1, 2, 3):
            link.call("XADD", key, number, "field", "value")
        link.call("XGROUP", "CREATE", key, "group", "$")
        for words in ("a 0 1", claim):
            link.call("XCLAIM", key, "group", *words.split(), "FORCE")
    held = link.ask(redis.states(list(claims), Detail.PENDING))
    assert held[b"s"] == held[b"time"] and len(set(held.values())) == 3
    assert len(set(link.ask(redis.states(list(claims), Detail.LAG)).values())) == 1


@pytest.mark.parametrize("command", ["SET", "RPUSH"])
def test_digests_read_a_limited_number_of_bytes_at_once(link: Link, redis: Redis, monkeypatch, command: str):
    keys = [b"%d" % number for number in range(9)]
    for key in keys:
        link.call(command, key, key * 10_000)
    expected, replies, read = link.ask(redis.states(keys)), link.replies, []

    def recorded(data, count):
        read.append(len(str(found := replies(data, count))))
        return found

    monkeypatch.setattr(link, "replies", recorded)
    monkeypatch.setattr(question, "BATCH_BYTES", 30_000)
    assert link.ask(redis.states(keys)) == expected
    assert 20_000 < max(read) < 31_000
