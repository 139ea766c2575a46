"""What a script calls is checked against the rights of its user, at a lone node and through any node of a cluster."""

import pytest

from tests.kit.cluster import many, primary_first, running_cluster
from tests.kit.load.bare_store import BareStore
from tests.kit.nodes import Resp, wait_for

RULES = ("on", ">app", "~app:*", "%R~shared:*", "&news", "+@all", "-@dangerous", "-hset")
CALL = "return redis.call(unpack(ARGV))"
LIBRARY = "#!lua name=rights\nredis.register_function('write', function(_, a) return redis.call('incr', a[1]) end)"


@pytest.fixture(scope="module", params=[{"r1": "o"}, {"r1": "o", "r2": "o"}], ids=["alone", "two racks"])
def cluster(request):
    with running_cluster({"dc1": request.param}) as running:
        yield running
        assert not [node.tail() for node in running.nodes if "Traceback" in node.log()]


@pytest.fixture
def app(cluster):
    """Not at the leader, where there is another node."""
    node = cluster.nodes[0] if len(cluster.nodes) == 1 else primary_first(cluster.nodes)[-1]
    with node.connect(30) as client:
        replies = many(client, [("FLUSHALL",), ("ACL", "SETUSER", "app", "reset", *RULES), ("AUTH", "app", "app")])
        assert replies == [b"OK"] * 3
        yield client
    cluster.wait_equal()
    for one in cluster.nodes:
        with one.store() as store:
            assert store.call("EXISTS", "secret", "shared:1", "app:hash") == 0
            assert store.call("ACL", "USERS") == [b"default"]


@pytest.mark.parametrize("protocol", [2, 3])
def test_a_script_may_do_what_its_user_may(app, cluster, protocol):
    app.call("HELLO", protocol)
    name = app.call("SCRIPT", "LOAD", CALL)
    assert app.call("EVAL", CALL, 0, "INCR", "app:1") == 1
    assert app.call("EVALSHA", name, 1, "app:1", "INCR", "app:1") == 2
    assert app.call("EVAL_RO", CALL, 0, "GET", "shared:1") is None
    assert app.call("EVAL", "#!lua\nreturn ARGV", 0, "one", "two") == [b"one", b"two"]
    assert app.call("EVAL", CALL, 0, "PUBLISH", "news", "x") == 0
    assert str(app.call("EVALSHA", "0" * 40, 0)).startswith("NOSCRIPT")
    assert [node.call("GET", "app:1") for node in cluster.nodes] == [b"2"] * len(cluster.nodes)


@pytest.mark.parametrize(
    "words",
    [("SET", "secret", 1), ("GET", "secret"), ("SET", "shared:1", 1), ("HSET", "app:hash", "f", 1), ("FLUSHALL",),
     ("PUBLISH", "other", "x")],
)  # fmt: skip
def test_and_no_more(app, cluster, words):
    assert isinstance(app.call("EVAL", CALL, 0, *words), Exception)
    assert cluster.nodes[0].call("EVAL", CALL, 0, "EXISTS", "secret") == 0  # others keep their rights


def test_within_a_transaction_and_as_a_function(app, cluster):
    assert cluster.nodes[0].call("FUNCTION", "LOAD", "REPLACE", LIBRARY) == b"rights"
    unit = [("INCR", "app:1"), ("EVAL", CALL, 0, "INCR", "secret"), ("FCALL", "write", 0, "app:1"), ("GET", "app:1")]
    first, refused, *rest = many(app, [("MULTI",), *unit, ("EXEC",)])[-1]
    assert (first, rest) == (1, [2, b"2"]) and isinstance(refused, Exception)
    assert isinstance(app.call("FCALL", "write", 0, "secret"), Exception)


@pytest.mark.parametrize(
    "script",
    [
        "end do return {cmsgpack.pack({'set', 'secret', '1'}, {ok = 'OK'}), 1} end local rest = function()",
        "_G.redis.call('incr', 'app:1') return _G.redis.call('set', 'secret', 1)",
    ],
    ids=["notes that are made up", "run at each replica"],
)
def test_replicas_do_nothing_for_it_that_the_lead_has_refused(app, script):
    assert isinstance(app.call("EVAL", script, 1, "app:1"), Exception)


def test_a_script_that_runs_at_each_replica_has_its_users_rights_there(app, cluster):
    assert app.call("EVAL", "_G.redis.pcall('set', 'secret', 1) return _G.redis.call('incr', KEYS[1])", 1, "app:1") == 1
    for node in cluster.nodes:
        with node.store() as store:
            assert wait_for(lambda store=store: store.call("GET", "app:1"), 10) == b"1"


def test_a_rule_that_the_datastore_does_not_know_allows_nothing(app, cluster):
    for node in cluster.nodes:
        assert node.call("ACL", "SETUSER", "app", "-json.get") == b"OK"
    assert "json.get" in str(app.call("EVAL", CALL, 0, "SET", "app:hash", 1))


def test_the_node_is_its_own_user_again_afterwards_and_runs_nothing_where_it_may_make_none(nodes):
    with BareStore() as bare, Resp(bare.host, bare.port) as store:
        assert store.call("ACL", "SETUSER", "node", "on", ">its own", "~*", "&*", "+@all") == b"OK"
        assert store.call("ACL", "SETUSER", "default", "resetkeys") == b"OK"
        login = {"datastore_user": "node", "datastore_password": "its own", "inherit_password": False}
        node = nodes.start(servers=[f"{bare.host}:{bare.port}:1"], **login)
        with node.connect() as app:
            assert many(app, [("ACL", "SETUSER", "app", *RULES), ("AUTH", "app", "app")]) == [b"OK"] * 2
            assert app.call("EVAL", CALL, 0, "INCR", "app:1") == 1 and node.call("INCR", "secret") == 1
            assert store.call("ACL", "SETUSER", "node", "-acl") == b"OK"
            assert "acl" in str(app.call("EVAL", CALL, 0, "INCR", "secret")) and node.call("GET", "secret") == b"1"
