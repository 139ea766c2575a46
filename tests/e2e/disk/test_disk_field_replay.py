"""A restart after a field's former deadline keeps the field, with each workbench that has expiring fields."""

import signal
import time

import pytest

from tests.kit.cluster import many
from tests.kit.load.disk_store import DiskStore
from tests.kit.nodes import wait_for
from tests.kit.rdb_values import servers

RENEWALS = [
    "HPERSIST K FIELDS 1 f",
    "HGETEX K PERSIST FIELDS 1 f",
    "HSETEX K FXX EX 900 FIELDS 1 f 2",
    "HINCRBY K f 1; HEXPIRE K 900 XX FIELDS 1 f",
    "HSETEX K KEEPTTL FIELDS 1 f 3; XADD s * a b; XREADGROUP GROUP g c STREAMS s >; HPERSIST K FIELDS 1 f",
    "HINCRBYFLOAT K f 1.5; RENAME K t; COPY t K; DEL t; HEXPIRE K 900 GT FIELDS 1 f",
    "HINCRBY K f 1",
]


@pytest.mark.parametrize("binary", servers())
def test_a_renewed_field_survives_a_kill(binary, tmp_path):
    def contents():
        return [(store.call("HGET", key, "f"), store.call("HPEXPIRETIME", key, "FIELDS", 1, "f")) for key in cases]

    forms = [
        (is_stored, form.format(one)) for is_stored in (0, 1) for form in ("{}", "MULTI;{};EXEC") for one in RENEWALS
    ]
    cases = {f"h{at}": one for at, one in enumerate(forms)}
    with DiskStore("lmdb", tmp_path).using(workbench=binary) as store, store.connect() as client:
        if store.call("COMMAND", "INFO", "hsetex") == [None]:
            pytest.skip("needs Valkey 9 or Redis 8")
        store.call("XGROUP", "CREATE", "s", "g", 0, "MKSTREAM")
        deadline_ms = int(time.time() * 1000) + 2000
        for wanted in (1, 0):
            store.checkpoint()
            keys = [key for key, (is_stored, _) in cases.items() if is_stored == wanted]
            many(client, [("HSETEX", key, "PXAT", deadline_ms, "FIELDS", 1, "f", 5) for key in keys])
        for key, (_, text) in cases.items():
            many(client, [tuple(key if word == "K" else word for word in one.split()) for one in text.split(";")])
        wait_for(lambda: time.time() * 1000 > deadline_ms + 10)
        before = contents()
        store.end(signal.SIGKILL)
        store.start()
        assert contents() == before
        assert [idle_ms < 86_400_000 for _, _, idle_ms, _ in store.call("XPENDING", "s", "g", "-", "+", 9)] == [
            True
        ] * 4
