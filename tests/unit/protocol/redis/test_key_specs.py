"""Keys by a datastore's description are those that it finds itself; its commands stand in for unknown ones."""

from dynomite_mp.protocol.redis.key_specs import described
from tests.kit.load.bare_store import BareStore
from tests.kit.nodes import Resp

SERVED = (
    "get a ; mset a 1 b 2 ; bitop or a b c ; lmove a b left left ; zunionstore a 2 b c weights 1 2 ; lmpop 1 a left"
)
SERVED += " ; georadius a 0 0 1 km STORE b ; georadius a 0 0 1 km"


def test_keys_are_found_or_the_command_is_refused():
    with BareStore() as bare, Resp(bare.host, bare.port) as store:
        rows = described([[b"NEW." + name, *rest] for name, *rest in store.call("COMMAND")])
        for words in (line.encode().split() for line in SERVED.split(" ; ")):
            row = rows[b"new." + words[0]]
            assert not row.refusal and row.keys_of(words) == store.call("COMMAND", "GETKEYS", *words), words
        assert b"get" not in described(store.call("COMMAND"))
    for name in b"blpop xread sort migrate shutdown flushall watch ssubscribe eval object".split():
        assert rows[b"new." + name].refusal, name
    for count in (b"x", b"-1"):
        assert rows[b"new.lmpop"].keys_of([b"lmpop", count, b"a", b"left"]) == []
