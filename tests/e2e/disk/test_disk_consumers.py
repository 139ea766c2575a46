"""A kill keeps the changes of stream consumers that the workbench does not log."""

import signal

import pytest

from tests.kit.cluster import many
from tests.kit.load.disk_store import DiskStore
from tests.kit.rdb_values import servers

START = "XGROUP CREATE K g 0 MKSTREAM; XADD K 1 a b; XADD K 2 a b; XADD K 3 a b; XREADGROUP GROUP g old STREAMS K >"
CASES = [
    "XREADGROUP GROUP g new STREAMS K >",
    "XREADGROUP GROUP g new STREAMS K 0",
    "XREADGROUP GROUP g new STREAMS K bad",
    "XCLAIM K g new 9999999 1",
    "XAUTOCLAIM K g new 9999999 0",
    "XAUTOCLAIM K g new 9999999 0; XGROUP DELCONSUMER K g new",
    "XREADGROUP GROUP g old COUNT 1 STREAMS K 1",
    "XDEL K 2; XREADGROUP GROUP g old STREAMS K 0",
    "XREADGROUP GROUP g old STREAMS K 0; XTRIM K MAXLEN 1",
    "RENAME K t; XREADGROUP GROUP g old STREAMS t 0; RENAME t K",
]


def commands(text, key):
    return [tuple(key if word == "K" else word for word in one.split()) for one in text.split(";")]


FORMS = [
    list,
    lambda some: [("MULTI",), *some, ("EXEC",)],
    lambda some: [("EVAL", "return redis.pcall(unpack(ARGV))", 0, *one) for one in some],
]


@pytest.mark.parametrize("binary", servers())
def test_consumers_and_delivery_counts_survive_a_kill(binary, tmp_path):
    def state(key):
        pending = [(id_, name, count) for id_, name, _, count in store.call("XPENDING", key, "g", "-", "+", 9)]
        return pending, [one[1] for one in store.call("XINFO", "CONSUMERS", key, "g")]

    cases = {f"{at}: {text}": (form, text) for at, form in enumerate(FORMS) for text in CASES}
    with DiskStore("lmdb", tmp_path).using(workbench=binary) as store, store.connect() as client:
        many(client, [one for key in cases for one in commands(START, key)])
        store.checkpoint()
        for key, (form, text) in cases.items():
            many(client, form(commands(text, key)))
        before = {key: state(key) for key in cases}
        assert before[f"0: {CASES[1]}"][1] == [b"new", b"old"]
        assert before[f"0: {CASES[2]}"][1] == [b"old"]
        store.end(signal.SIGKILL)
        store.start()
        assert {key: state(key) for key in cases} == before
