"""Rules of users: what they allow is what they allow in Redis."""

import pytest

from dynomite_mp.errors import ConfigError
from dynomite_mp.protocol.redis.acl import users_of
from dynomite_mp.protocol.redis.categories import LISTED, categories
from dynomite_mp.protocol.redis.commands import COMMANDS, command_of


def user_with(rules):
    return users_of(b"user u on " + rules.encode(), "file")[b"u"]


@pytest.mark.parametrize(
    ("rules", "allowed", "denied"),
    [
        ("", "AUTH x; HELLO; RESET", "PING; GET k"),
        ("~* +@all -@dangerous", "GET k; CLIENT ID", "FLUSHALL; KEYS *; CLIENT KILL x; MONITOR; ACL LOAD; INFO"),
        ("allkeys +@READ +client -client|kill", "GET k; JSON.GET k; CLIENT ID", "GETDEL k; CLIENT KILL x; EVAL_RO s 0"),
        ("~* +@all -@write", "GET k", "BLPOP k 0; FLUSHDB; FUNCTION FLUSH; JSON.SET k . 1"),
        ("~a* +@all", "MSET a b ab c; BLPOP a ab 0; SORT a", "MGET a b; RENAME a b; WATCH b; SORT a STORE b"),
        ("~a* +@all", "XREAD BLOCK 0 STREAMS a 0", "XREAD BLOCK 0 STREAMS a b 0 0; ZUNIONSTORE b 1 a; SORT a GET b*"),
        ("~a* +@all", "COPY a ab DB 1", "COPY b a DB 1; MOVE b 1; BLMPOP 0 1 b LEFT; XREAD NEW STREAMS b 0"),
        ("%R~a ~b +@all", "MGET a b; SET b 1", "SET a 1; LMOVE a b LEFT LEFT"),
        ("~* +@all -select", "GET k", "GET \xffdyno:db1:k"),
        ("&n? +@all", "PUBLISH n1 m; PSUBSCRIBE n?; SUNSUBSCRIBE x", "SUBSCRIBE n1 x; PSUBSCRIBE n*; SPUBLISH x m"),
        ("~* &* +@all reset +ping", "PING", "GET k"),
    ],
)
def test_what_rules_allow(rules, allowed, denied):
    user = user_with(rules)
    for lines, is_denied in ((allowed, False), (denied, True)):
        for line in lines.encode("latin-1").split(b";"):
            assert bool(user.denial(command_of(line.split()), line.split())) == is_denied, line
    assert not user.may_all
    assert users_of(user.line(), "its own line") == {b"u": user}


@pytest.mark.parametrize(
    ("rules", "taken"),
    [("", ""), (">a >b", "ab"), (">a >b <a", "b"), (">a nopass", "abc"), ("nopass >a", "a"), (">a off", "")],
)
def test_passwords(rules, taken):
    assert "".join(one for one in "abc" if user_with(rules).has_password(one.encode())) == taken


@pytest.mark.parametrize("rule", ["secret", "-flushal", "-@dangerus", "(+get", "%W~k", "+select|0", "#12", "xget"])
def test_a_rule_that_is_not_understood_refuses_the_file_and_is_not_repeated(rule):
    with pytest.raises(ConfigError, match="file, line 3, word 4") as refusal:
        users_of(f"\ufeff# users\r\n\r\nuser u on {rule}\r\n".encode(), "file")
    assert rule not in str(refusal.value)


def test_every_command_on_keys_has_a_category_of_its_kind():
    named = {word for word in LISTED.split() if not word.startswith("@")}
    assert named <= categories()["all"]
    on_keys = {row.name for row in COMMANDS if row.key_spec != "none" and not row.refusal} & categories()["all"]
    assert on_keys - named - categories()["json"] == {"memory|usage"}
