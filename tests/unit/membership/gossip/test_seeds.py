"""Seed lists of every kind, as text and bytes."""


import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynomite_mp.config.values import Address, Seed
from dynomite_mp.membership.gossip import seeds
from dynomite_mp.membership.gossip.seeds import SeedError, SeedList

TEXT = "10.0.0.1:8101:rack1:dc1:0|node-2.example.com:8101:rack2:dc1:1383429731"
SEEDS = (
    Seed(Address("10.0.0.1", 8101), "rack1", "dc1", (0,), "10.0.0.1"),
    Seed(Address("node-2.example.com", 8101), "rack2", "dc1", (1383429731,), "node-2.example.com"),
)


# ---- text ------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "text",
    [
        TEXT,
        TEXT.replace("|", "\n"),
        TEXT + "|",
        "# seeds\n- " + TEXT.replace("|", "\r\n- ") + "  # end\n\n",
        f" {TEXT} ",
    ],
)
def test_every_way_to_write_a_list(text):
    assert seeds.parse_seeds(text) == SeedList(SEEDS)


def test_several_tokens_and_ipv6():
    [seed] = seeds.parse_seeds("[fd00::1]:8101:r:dc:5,6").seeds
    assert (seed.address, seed.tokens) == (Address("fd00::1", 8101), (5, 6))


def test_a_bad_entry_is_named_and_the_rest_is_kept():
    found = seeds.parse_seeds("nonsense|" + TEXT + "|h:99999:r:dc:1|h:1:r:dc:x")
    assert found.seeds == SEEDS
    assert len(found.problems) == 3
    assert found.problems[0].startswith("'nonsense' ")


def test_an_address_counts_once():
    assert len(seeds.parse_seeds(TEXT + "|" + TEXT).seeds) == 2


def test_a_list_without_end_is_refused():
    with pytest.raises(SeedError, match="more than"):
        seeds.parse_seeds("\n".join(f"h{i}:1:r:d:{i}" for i in range(5000)))


def test_lists_add_up():
    changed = Seed(Address("10.0.0.1", 8101), "rack9", "dc1", (0,), "x")
    total = SeedList(SEEDS, (("a", 1),)) + SeedList((changed,), (("a", 1), ("b", 2)), ("p",))
    assert total == SeedList((changed, SEEDS[1]), (("a", 1), ("b", 2)), ("p",))


@given(st.text(max_size=200))
def test_any_text_is_a_list(text):
    seeds.parse_seeds(text)


# ---- HTTP ------------------------------------------------------------------------------------------------------------


def test_the_request_is_c_s_unless_the_environment_says_otherwise():
    target = seeds.florida_target({})
    assert target.address == ("127.0.0.1", 8080)
    assert target.request.startswith(b"GET /REST/v1/admin/get_seeds HTTP/1.0\r\n")
    request = "GET /x HTTP/1.0\r\n"
    environ = {"DYNOMITE_FLORIDA_IP": "10.0.0.9", "DYNOMITE_FLORIDA_PORT": "81", "DYNOMITE_FLORIDA_REQUEST": request}
    target = seeds.florida_target(environ)
    assert (target.address, target.request) == (("10.0.0.9", 81), b"GET /x HTTP/1.0\r\n\r\n")
    with pytest.raises(SeedError, match="DYNOMITE_FLORIDA_PORT"):
        seeds.florida_target({"DYNOMITE_FLORIDA_PORT": "x"})


HEAD = b"HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\n"
WHOLE = [
    (HEAD + b"\r\n" + TEXT.encode(), True),
    (HEAD + b"Content-Length: %d\r\n\r\n" % len(TEXT) + TEXT.encode(), False),
    (HEAD + b"content-length:%d\r\n\r\n" % len(TEXT) + TEXT.encode() + b"more", False),
    (HEAD + b"Transfer-Encoding: chunked\r\n\r\n5;x=y\r\n" + TEXT[:5].encode() + b"\r\n%x\r\n" % (len(TEXT) - 5)
     + TEXT[5:].encode() + b"\r\n0\r\n\r\n", False),
]  # fmt: skip


@pytest.mark.parametrize(("response", "needs_end"), WHOLE)
def test_a_body_is_found_however_it_ends(response, needs_end):
    assert seeds.http_body(response, at_end=needs_end) == TEXT.encode()
    assert seeds.parse_florida(TEXT.encode()).seeds == SEEDS


@pytest.mark.parametrize(("response", "needs_end"), WHOLE)
def test_half_a_response_is_not_one(response, needs_end):
    for end in range(0, len(response) - 12, 7):
        assert seeds.http_body(response[:end], at_end=False) is None
        if not needs_end or end < len(HEAD):
            with pytest.raises(SeedError):
                seeds.http_body(response[:end], at_end=True)


@pytest.mark.parametrize(
    "response",
    [
        b"HTTP/1.1 404 Not Found\r\n\r\n", b"hello\r\n\r\n", b"HTTP/1.0\r\n\r\n",
        HEAD + b"Transfer-Encoding: chunked\r\n\r\nzz\r\n",
    ],
)  # fmt: skip
def test_another_answer_is_an_error(response):
    with pytest.raises(SeedError):
        seeds.http_body(response, at_end=False)


# ---- DNS -------------------------------------------------------------------------------------------------------------


def test_what_the_environment_asks_for():
    assert seeds.dns_target({}) == seeds.DnsTarget("_dynomite.ec2-internal", ("TXT",))
    environ = {"DYNOMITE_DNS_NAME": "x.example.", "DYNOMITE_DNS_TYPE": "a, aaaa,A"}
    assert seeds.dns_target(environ) == seeds.DnsTarget("x.example", ("A", "AAAA"))
    with pytest.raises(SeedError, match="DYNOMITE_DNS_TYPE"):
        seeds.dns_target({"DYNOMITE_DNS_TYPE": "MX"})
