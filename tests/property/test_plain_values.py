"""Values that a user may have made up: whatever stands in them, they are put into another form or stay as they are."""

from hypothesis import given
from hypothesis import strategies as st

from dynomite_mp.protocol.redis.plain_values import fitted, plain_value, refused_version
from dynomite_mp.protocol.redis.requests import request

FOOTER = 10  # version and checksum
DUMPS = [  # hash, sorted set, list, set; a stream of Redis 7.0 and one of 8.8
    bytes.fromhex(text)
    for text in (
        "04040163c0f40161c0010164c2701101000162c3094046017878e039000178780a002c36d8be85a6384d",
        "1115150000000400816202dffd0281610283312e3504ff0a005007ba517f3890cd",
        "120102c32240760b760000000400c12c02e05a62e05000065cf2404b4c04f4206a06000001000009ff0a00ad395abd2749cb53",
        "140c0c00000002008161020501ff0e0083b01e51d7215664",
        "1301100000000000000001000000000000000128280000000f00020100010101816602000102010001000181760204010201"
        "010100018176020401ff0202010101000002010167010101010000000000000001000000000000000156147aa7a201000001"
        "01016356147aa7a201000001000000000000000100000000000000010a0021e2115b443d8b16",
        "1b01100000000000000001000000000000000128280000000f00020100010101816602000102010001000181760204010201"
        "010100018176020401ff02020101010000020101670101010100000000000000010000000000000001dd177aa7a201000001"
        "010163dd177aa7a2010000dd177aa7a2010000010000000000000001000000000000000100406440640000000e00eb1b33e2"
        "7652ae32",
    )
]


def test_each_has_another_form() -> None:
    for dump in DUMPS:
        plain = plain_value(dump)
        assert plain is not None and plain[0] <= 15 and plain[-FOOTER:-8] == b"\x09\x00"
        assert plain_value(plain) == plain


def test_a_broken_value_says_nothing_of_versions() -> None:
    refusal = b"-ERR DUMP payload version or checksum are wrong\r\n"
    for dump in DUMPS:
        asked = request("RESTORE", "k", 0, dump)
        assert refused_version(asked, refusal) == int.from_bytes(dump[-FOOTER:-8], "little")
        assert refused_version(asked, b"-BUSYKEY Target key name already exists.\r\n") == 0
        assert refused_version(request("RESTORE", "k", 0, dump[:-1] + b"?"), refusal) == 0
    assert refused_version(request("RESTORE", "k", 0), refusal) == 0


@given(
    st.sampled_from(DUMPS),
    st.lists(st.tuples(st.integers(0, 300), st.integers(0, 255)), max_size=4),
    st.integers(0, 300),
)
def test_what_is_broken_is_no_harm(dump: bytes, changes: list[tuple[int, int]], end: int) -> None:
    broken = bytearray(dump)
    for place, byte in changes:
        broken[place % len(broken)] = byte
    cut = bytes(broken[:end] if end < len(broken) else broken)
    plain = plain_value(cut)
    assert plain is None or len(plain) > FOOTER
    asked = request("RESTORE", "k", 0, cut)
    assert fitted(asked, 1 << 16) == asked
    assert fitted(asked, 1).startswith(b"*4\r\n$7\r\nRESTORE\r\n$1\r\nk\r\n$1\r\n0\r\n$")
