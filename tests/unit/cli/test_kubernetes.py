"""The configuration of the chart's pods, and the order in which its jobs restart, add and remove them."""

import json
from dataclasses import replace

import pytest
from click.testing import CliRunner

from dynomite_mp.cli import commands
from dynomite_mp.config import reading
from dynomite_mp.deploy.pods import Pod, Refused, Unreachable
from dynomite_mp.deploy.release import Release
from dynomite_mp.deploy.rollout import Rollout

LAYOUT = {"racks": ["a", "b", "c"], "nodes_per_rack": 2}
NAMES = {"instance": "eu", "namespace": "shop", "prefix": "eu", "domain": "nodes.example", "datacenter": "dc1"}
STARTING_POLLS, SETTLING_POLLS = 2, 4


def release_text(settings=None, **layout):
    return json.dumps({**NAMES, **LAYOUT, "join": [], **layout, "settings": settings or {}})


def configure(path, pod, text, **recorded):
    variables = {"RELEASE": text, "INITIAL_LAYOUT": json.dumps(LAYOUT | recorded)}
    return CliRunner().invoke(commands, ["kubernetes", "configure", "--pod", pod, str(path)], env=variables)


def test_a_pod_gets_its_token_and_the_names_of_the_others(tmp_path):
    settings = {"hash": "redis_slot", "hash_tag": "{}", "io_uring": False, "io_ring_bytes": 2**28, "listen": None}
    configure(tmp_path / "node.yml", "eu-b-1", release_text(settings | {"tls_listen": "0.0.0.0:8102"}))
    config = reading.load(tmp_path / "node.yml", {})
    assert (config.rack, config.tokens, str(config.advertise)) == ("b", (8192,), "eu-b-1.nodes.example:8101")
    assert (config.hash_tag, config.io_uring, config.io_ring_bytes) == (b"{}", False, 2**28)
    assert len(config.dyn_seeds) == 5 and not config.has_plain_listener


@pytest.mark.parametrize(("recorded", "hash_name"), [({}, "murmur"), ({"hash": "redis_slot"}, "redis_slot")])
def test_a_pod_has_the_hash_of_the_first_installation(tmp_path, recorded, hash_name):
    """`helm template` cannot read the record, and renders the hash of a new installation."""
    configure(tmp_path / "node.yml", "eu-b-1", release_text(initial_hash="redis_slot"), **recorded)
    assert reading.load(tmp_path / "node.yml", {}).hash == hash_name


def test_a_larger_layout_changes_no_token_and_its_new_pods_join(tmp_path):
    for pod in ("eu-b-1", "eu-d-0"):
        configure(tmp_path / pod, pod, release_text(racks=["b", "d"], nodes_per_rack=3))
    old, new = (reading.load(tmp_path / pod, {}) for pod in ("eu-b-1", "eu-d-0"))
    assert (old.tokens, len(old.dyn_seeds), old.join) == ((2**31,), 5, ())
    assert "tokens" not in (tmp_path / "eu-d-0").read_text() and not new.dyn_seeds
    assert [address.host for address in new.join] == [f"eu-{rack}-0.nodes.example" for rack in "bac"]


@pytest.mark.parametrize(
    ("pod", "text", "complaint"),
    [
        ("eu-a-2", release_text(), "do not scale a StatefulSet with kubectl"),
        ("eu-a-0", release_text({"io_worker": 2}), "did you mean 'io_workers'"),
        ("eu-a-0", release_text({"tokens": 2}), "follows from the cluster's layout"),
        ("eu-a-0", release_text({"hash_tag": {}}), "put quotes around"),
        ("eu-a-0", "[]", "use a chart of the image's version"),
    ],
    ids=["scaled by hand", "misspelt", "tokens", "mapping", "other version"],
)
def test_a_wrong_release_gives_no_configuration(tmp_path, pod, text, complaint):
    result = configure(tmp_path / "node.yml", pod, text)
    assert result.exit_code == 3 and complaint in result.stderr and not (tmp_path / "node.yml").exists()


class Stuck(Exception):
    pass


class FakePods:
    """Outdated pods. A deleted pod is ready after some polls and settled after some more, unless it is `broken`."""

    def __init__(self, release):
        self.release = release
        self.pods = {name: Pod(name, name, host.rack, True, True, False) for name, host in release.hosts.items()}
        self.broken = set()
        self.deleted = {}
        self.poll = 0
        self.members = {"other.example:8101", *map(release.address_of, self.pods)}
        self.changes = []
        self.is_aborting = False

    def declared(self):
        return set(self.pods)

    def ask_member(self, pods, method, path):
        if method == "POST":
            self.changes.append((self.poll, path.removeprefix("/topology/apply/")))
            if not self.is_aborting:
                self.members ^= {change.partition("=")[2] for change in path.split(",")}
                for name, pod in self.pods.items():
                    self.pods[name] = replace(pod, is_ready=self.release.address_of(name) in self.members)
            return {"warnings": []}
        is_changing = any(self.poll < since + SETTLING_POLLS for since, _ in self.changes)
        return {
            "state": "copying" if is_changing else "stable",
            "nodes": [{"address": address, "waits_for": ""} for address in self.members],
            "others": [{"address": self.release.address_of(name)} for name in self.pods],
        }

    def list(self):
        if self.poll == 0:
            raise Unreachable("the API server does not answer")
        for name, since in self.deleted.items():
            is_ready = name not in self.broken and self.poll >= since + STARTING_POLLS
            self.pods[name] = replace(self.pods[name], is_ready=is_ready, is_outdated=False)
        return dict(self.pods)

    def delete(self, pod):
        self.deleted[pod.name] = self.poll

    def unsettled_reasons(self, pod):
        return tuple(f"{name} is behind" for name, since in self.deleted.items() if self.poll < since + SETTLING_POLLS)

    def sleep(self, _seconds):
        self.poll += 1
        if self.poll > 100:
            raise Stuck

    def roll_out(self):
        Rollout(self.release, self, lambda line: None, self.sleep).run()


@pytest.fixture
def pods():
    return FakePods(Release.parse(release_text()))


def test_a_rack_restarts_only_after_the_one_before_has_settled(pods):
    pods.roll_out()
    assert pods.deleted == {f"eu-{rack}-{n}": 1 + SETTLING_POLLS * i for i, rack in enumerate("abc") for n in (0, 1)}
    assert pods.poll == 1 + 3 * SETTLING_POLLS


def test_a_pod_that_does_not_return_stops_the_rollout(pods):
    pods.broken = {"eu-a-1"}
    with pytest.raises(Stuck):
        pods.roll_out()
    assert set(pods.deleted) == {"eu-a-0", "eu-a-1"}


def test_a_failed_pod_is_replaced_first_and_settles_before_any_other_restarts(pods):
    pods.pods["eu-c-0"] = replace(pods.pods["eu-c-0"], is_ready=False)
    pods.roll_out()
    assert pods.deleted["eu-c-0"] == 1 and pods.deleted["eu-a-0"] == 1 + SETTLING_POLLS


def test_current_pods_are_left_alone(pods):
    pods.pods = {name: replace(pod, is_outdated=name == "eu-b-1") for name, pod in pods.pods.items()}
    pods.roll_out()
    assert set(pods.deleted) == {"eu-b-1"}


def test_new_nodes_are_added_in_one_change_after_the_restarts(pods):
    for name in ("eu-a-1", "eu-b-1"):
        pods.pods[name] = replace(pods.pods[name], is_ready=False, is_outdated=False)
        pods.members.remove(pods.release.address_of(name))
    pods.roll_out()
    assert pods.changes == [(1 + 3 * SETTLING_POLLS, "add=eu-a-1.nodes.example:8101,add=eu-b-1.nodes.example:8101")]


def shrink(pods, **layout):
    Rollout(Release.parse(release_text(**layout)), pods, lambda line: None, pods.sleep).remove_nodes()


def test_surplus_nodes_leave_before_their_pods_are_deleted(pods):
    shrink(pods, racks=["a", "b"], nodes_per_rack=1)
    assert pods.members == {"other.example:8101", "eu-a-0.nodes.example:8101", "eu-b-0.nodes.example:8101"}
    assert pods.poll == 1 + SETTLING_POLLS and not pods.deleted


def test_an_aborted_removal_fails_the_upgrade_and_is_not_begun_again(pods):
    pods.is_aborting = True
    with pytest.raises(Refused, match="aborted"):
        shrink(pods, nodes_per_rack=1)
    assert len(pods.changes) == 1


def test_an_upgrade_that_deletes_no_pod_waits_for_no_node(pods):
    shrink(pods, nodes_per_rack=3)
    assert (pods.poll, pods.changes) == (0, [])
