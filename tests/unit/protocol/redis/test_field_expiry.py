"""Hashes with expiring fields between the DUMP formats of Redis and Valkey."""

import pytest

from dynomite_mp.protocol.redis.field_expiry import _fields, converted, field_count, field_names
from dynomite_mp.protocol.redis.plain_values import fitted, listpack_elements
from dynomite_mp.protocol.redis.requests import request
from dynomite_mp.protocol.redis.snapshot import crc64
from tests.kit.scenarios.field_expiries import EXPIRIES, REDIS_LONG, REDIS_SHORT, VALKEY_LONG, VALKEY_SHORT

DUMPS = [(REDIS_SHORT, b"x"), (VALKEY_SHORT, b"x"), (REDIS_LONG, b"x" * 70), (VALKEY_LONG, b"x" * 70)]


@pytest.mark.parametrize(("dump", "last"), DUMPS, ids=range(4))
@pytest.mark.parametrize(("for_valkey", "kind", "version"), [(True, 22, 80), (False, 24, 12)])
def test_every_format_becomes_each_of_the_two_with_the_same_fields(dump, last, for_valkey, kind, version):
    other = converted(dump, listpack_elements, for_valkey=for_valkey)
    assert (other[0], other[-10]) == (kind, version)
    fields = sorted(_fields(other[:-10], listpack_elements))
    assert fields == [(b"a", b"1", EXPIRIES[0]), (b"b", b"two", 0), (b"c", last, EXPIRIES[2])]


@pytest.mark.parametrize(
    ("dump", "count"),
    [*((dump, 3) for dump, _ in DUMPS), (b"\x04\x01\x01f\x01v", 1), (b"\x00\x01v", None),
     (b"\x10\x0d\x0d\x00\x00\x00\x02\x00\x81f\x02\x81v\x02\xff", 1)],
    ids=range(7),
)  # fmt: skip
def test_the_fields_of_every_format_are_counted(dump, count):
    assert field_count(dump, listpack_elements) == count
    assert not count or field_names(dump, listpack_elements) == ({b"f"} if count == 1 else {b"a", b"b", b"c"})


def test_a_datastore_that_has_refused_one_format_is_sent_the_other():
    for dump, refused, for_valkey in ((REDIS_SHORT, 14, True), (VALKEY_SHORT, 80, False)):
        wanted = request("RESTORE", "key", 0, converted(dump, listpack_elements, for_valkey=for_valkey), "REPLACE")
        assert fitted(request("RESTORE", "key", 0, dump, "REPLACE"), refused) == wanted


@pytest.mark.parametrize("dump", [dump for dump, _ in DUMPS], ids=range(4))
def test_a_damaged_payload_is_not_converted(dump):
    assert converted(dump[:-1] + b"?", listpack_elements, for_valkey=True) is None
    for size in range(len(dump) - 10):
        body = dump[:size] + dump[-10:-8]
        assert converted(body + crc64(body).to_bytes(8, "little"), listpack_elements, for_valkey=True) is None
