"""`dynomite-mp init`: the files that it writes, and the input that it refuses."""

import os
import stat

import pytest
from click.testing import CliRunner

from dynomite_mp.cli import commands
from dynomite_mp.config import reading
from dynomite_mp.config.credentials import read_credentials
from dynomite_mp.config.values import PeerTls

SIX = [f"10.0.0.{number}" for number in range(1, 7)]


@pytest.fixture
def directory(tmp_path):
    return tmp_path / "cluster"


@pytest.fixture
def init(directory):
    def run(*words):
        places = ["--directory", str(directory), "--secrets-dir", str(directory / "secrets")]
        return CliRunner().invoke(commands, ["init", *places, *words], catch_exceptions=False)

    return run


def configs(directory):
    return {path.stem: reading.load(path, {}) for path in sorted(directory.glob("*.yml"))}


def test_six_hosts_become_three_racks_with_the_same_tokens(init, directory):
    result = init(*SIX)
    assert (result.exit_code, result.stderr) == (0, "")
    found = configs(directory)
    places = [(config.rack, config.tokens) for config in found.values()]
    assert places == [(f"rack{rack}", (token,)) for token in (0, 8192) for rack in (1, 2, 3)]
    for name, config in found.items():
        seeds = {seed.address.host: (seed.rack, seed.tokens) for seed in config.dyn_seeds}
        assert seeds == {other: (its.rack, its.tokens) for other, its in found.items() if other != name}
        assert config.peer_tls is PeerTls.REQUIRE and not config.warnings
        assert not config.admin_trusts_loopback
        read_credentials(config)
    assert "ExecStart=" in (directory / "dynomite-mp.service").read_text()


def test_secrets_are_private_and_stand_only_in_their_files(init, directory):
    before = os.umask(0)
    try:
        output = init(*SIX).output
    finally:
        os.umask(before)
    paths = list((directory / "secrets").iterdir())
    values = {path.read_text().strip() for path in paths}
    assert len(values) == 3 and {stat.S_IMODE(path.stat().st_mode) for path in paths} == {0o600}
    public = output + "".join(path.read_text() for path in directory.glob("*.yml"))
    assert not any(value in public for value in values)


def test_a_second_run_keeps_the_first_secrets(init, directory):
    init(*SIX)
    key = (directory / "secrets/cluster.key").read_text()
    result = init(*SIX)
    assert result.exit_code == 3 and "is not empty" in result.stderr
    assert (directory / "secrets/cluster.key").read_text() == key


def test_a_hosts_file_names_datacenters_and_racks(init, directory, tmp_path):
    listed = tmp_path / "hosts"
    listed.write_bytes(b"\xef\xbb\xbf# Europe\r\neu/a/Db1.example\r\n\r\nus/a/[fd00::2]  # new\r\n")
    result = init("--hosts-file", str(listed))
    named, numbered = configs(directory).values()
    assert (str(named.dyn_listen), str(named.advertise), named.datacenter) == ("0.0.0.0:8101", "db1.example:8101", "eu")
    assert [str(seed.address) for seed in named.dyn_seeds] == [str(numbered.dyn_listen)] == ["[fd00::2]:8101"]
    assert [str(home) for home in numbered.homes] == ["eu database 1"]
    assert "eu has fewer than three racks" in result.stderr


def test_settings_are_added_and_removed(init, directory):
    init(*SIX, "--config", "hash=redis_slot", "--config", "requirepass_file=", "--config", "io_workers=2")
    config = configs(directory)["10.0.0.4"]
    assert (config.tokens, config.requirepass, config.io_workers) == ((8192,), None, 2)
    assert not (directory / "secrets/password").exists()


def test_memcached_gets_no_password(init, directory):
    result = init(*SIX[:4], "--config", "data_store=memcache")
    assert configs(directory)["10.0.0.1"].requirepass is None and "password" not in result.stdout
    assert "the racks differ in size" in result.stderr


REFUSED = {
    "": "no host is given",
    "a A": "a is given 2 times",
    "a rack1/b": "not all written as",
    "a:8101": "without a port",
    "10.0.0.300": "is not the address of a machine",
    "0.0.0.0": "is not the address of a machine",
    "a,b": "write a DNS name",
    "rack1/..": "write a DNS name",
    "r:1/a": "names may not contain",
    "--racks 3 a b": "at least 3 hosts",
    "--racks 1 r/a": "leave out --racks",
    "--config tokens=1 a": "follows from the cluster's layout",
    "--config requirepass=x a": "name a file with requirepass_file",
    "--config io_worker=2 a": "did you mean 'io_workers'",
    "--config hash=none a": "hash",
    "--config hash a": "write KEY=VALUE",
    "--secrets-dir here a": "absolute path",
}


@pytest.mark.parametrize("words", REFUSED)
def test_wrong_input_is_refused_and_nothing_is_written(init, directory, words):
    result = init(*words.split())
    assert result.exit_code in (2, 3) and REFUSED[words] in result.stderr
    assert not directory.exists()


def test_flags_open_the_sentinel_port_and_turn_on_cluster_mode(init, directory):
    assert init(*SIX[:3], "--sentinel", "--cluster-mode").exit_code == 0
    for name, config in configs(directory).items():
        assert (str(config.sentinel_listen), config.cluster_mode.value) == (f"{name}:26379", "slots")


@pytest.mark.parametrize(("given", "hash_name"), [((), "redis_slot"), (("--config", "hash="), "murmur")])
def test_an_added_node_has_the_settings_of_the_members_and_joins_them(init, directory, given, hash_name):
    init(*SIX[:3], "--sentinel", "--config", "stats_listen=127.0.0.1:22222", *given)
    result = init("--add", "rack2/db4.example")
    assert result.exit_code == 0
    assert "topology apply --conf /etc/dynomite-mp.yml --add db4.example:8101" in result.output
    member, *_, new = configs(directory).values()
    assert (new.datacenter, new.rack, new.hash, new.cluster_key) == ("dc1", "rack2", hash_name, member.cluster_key)
    assert [one.host for one in new.join] == SIX[:3] and not new.dyn_seeds
    addresses = new.advertise, new.listen, new.sentinel_listen, new.stats_listen
    assert list(map(str, addresses)) == ["db4.example:8101", "0.0.0.0:8102", "0.0.0.0:26379", "127.0.0.1:22222"]


@pytest.mark.parametrize(("entry", "complaint"), [("10.0.0.9", "needs its rack"), ("rack1/10.0.0.1", "already")])
def test_a_host_that_cannot_be_added_changes_no_file(init, directory, entry, complaint):
    assert "holds no configuration" in init("--add", "rack1/10.0.0.9").stderr
    init(*SIX[:3])
    before = configs(directory)
    assert complaint in init("--add", entry).stderr and configs(directory) == before
