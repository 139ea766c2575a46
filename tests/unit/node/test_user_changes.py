"""Nodes that exchange changes of users end with the same users, in whatever order the changes arrive."""

import itertools

import pytest

from dynomite_mp.config.reading import build
from dynomite_mp.node import user_changes, user_file
from dynomite_mp.node.user_changes import Changes

ROOT = b"user root on nopass ~* +@all"
CHANGES = (
    Changes(0, {b"app": (1, b"user app on nopass +get"), b"early": (1, b"user early on nopass +get")}),
    Changes(2),  # ACL LOAD
    Changes(0, {b"app": (3, b"user app on nopass +set"), b"gone": (3, b"user gone on nopass +get")}),
    Changes(0, {b"gone": (4, b"")}),
)


@pytest.fixture
def config(tmp_path):
    (tmp_path / "users.acl").write_bytes(ROOT)
    paths = {"aclfile": str(tmp_path / "users.acl"), "runtime_dir": "/proc/self/cwd"}
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(tmp_path)  # runtime_dir has to be short
        yield build({"listen": "127.0.0.1:8102", "dyn_listen": "127.0.0.1:8101", **paths})


def test_the_order_of_arrival_and_repetition_do_not_matter(config):
    digests = set()
    for order in itertools.permutations(CHANGES):
        user_file.begin(config, inherits_password=False)
        assert not any(user_changes.take(config, Changes.unpacked(one.packed())) for one in (*order, order[0]))
        digests.add(user_changes.read(config).digest)
        with user_file.changing(config) as users:
            assert users.keys() == {b"root", b"app"} and users[b"app"].commands == {"set"}
    assert len(digests) == 1


def test_a_change_wins_over_one_from_a_node_whose_clock_is_ahead(config):
    user_file.begin(config, inherits_password=False)
    ahead = Changes(0, {b"app": (2**62, b"user app on nopass +get")})
    user_changes.take(config, ahead)
    with user_file.changing(config) as users:
        del users[b"app"]
        ahead.merge(user_changes.record(config, users, [b"app"], is_load=False))
    assert ahead.lines[b"app"][1] == b""
