"""Nodes that exchange changes of users end with the same users, in whatever order the changes arrive."""

import itertools

import pytest

from dynomite_mp.config.reading import build
from dynomite_mp.node import users_in_force
from dynomite_mp.node.user_changes import Changes
from dynomite_mp.node.users_in_force import FILE_NAME, UsersInForce
from dynomite_mp.protocol.redis.acl import default_user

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


def started(config):
    users_in_force.begin(config, inherits_password=False)
    return UsersInForce(config)


def change(in_force, name, password):
    with in_force.locked():
        return in_force.record({name: password and default_user(password, name)})


def test_the_order_of_arrival_and_repetition_do_not_matter(config):
    digests = set()
    for order in itertools.permutations(CHANGES):
        in_force = started(config)
        assert not any(in_force.take(Changes.unpacked(one.packed())) for one in (*order, order[0]))
        digests |= {in_force.digest(), UsersInForce(config).digest()}
        users = in_force.users()
        assert users.keys() == {b"root", b"app"} and users[b"app"].commands == {"set"}
    assert len(digests) == 1


def test_a_change_wins_over_one_from_a_node_whose_clock_is_ahead(config):
    in_force = started(config)
    ahead = Changes(0, {b"app": (2**62, b"user app on nopass +get")})
    in_force.take(ahead)
    change(in_force, b"app", None)
    in_force.take(ahead)
    assert b"app" not in in_force.users()


def test_a_change_appends_one_record_and_leaves_the_other_users_alone(config):
    writer, reader, path = started(config), UsersInForce(config), config.runtime_dir / FILE_NAME
    change(writer, b"app", "one")
    root, before = reader.users()[b"root"], path.read_bytes()
    change(writer, b"app", "two")
    assert path.read_bytes().startswith(before)
    assert reader.users()[b"app"].has_password(b"two") and reader.users()[b"root"] is root


def test_processes_agree_while_the_file_is_rewritten_and_stays_small(config):
    views = started(config), UsersInForce(config)
    for number in range(400):
        change(views[number % 2], b"app", str(number))
        assert all(view.users()[b"app"].has_password(b"%d" % number) for view in views)
    assert (config.runtime_dir / FILE_NAME).read_bytes().count(b"user app") < 110


def test_a_record_that_was_half_written_is_ignored_and_replaced(config):
    writer, path = started(config), config.runtime_dir / FILE_NAME
    change(writer, b"half", "secret")
    path.write_bytes(path.read_bytes()[:-5])
    successor = UsersInForce(config)
    assert successor.users().keys() == {b"root"}
    change(successor, b"app", "secret")
    assert UsersInForce(config).users().keys() == successor.users().keys() == {b"root", b"app"}


def test_a_failed_load_is_reported_each_time_that_it_arrives(config):
    first, second = started(config), UsersInForce(config)
    config.aclfile.write_bytes(b"user x +nonsense")
    problem = first.take(Changes(2))
    assert "line 1" in problem and second.take(Changes(2)) == first.take(Changes(2)) == problem
    assert not second.take(CHANGES[2])
    config.aclfile.write_bytes(ROOT)
    assert not second.take(Changes(5)) and not first.take(Changes(5))
