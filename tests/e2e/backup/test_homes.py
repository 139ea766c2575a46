"""A restore checks keys that are not written like the others: those with a home, and those with an empty hash tag."""

from dynomite_mp.backup import target
from tests.kit import rdb_values as kit
from tests.kit.cluster import running_cluster
from tests.kit.transfers import at, fails, succeeds


def test_keys_of_an_unreachable_home_are_found_before_any_key_is_deleted(tmp_path, monkeypatch):
    layout, homes = {"dc1": {"r1": "o"}, "dc2": {"r1": "o"}}, ["dc2 prefix lock-", "dc2 database 1"]
    with running_cluster(layout, homes=homes, hash_tag='"{}"') as cluster:
        here, home = cluster.nodes
        cluster.wait_leading()
        with here.connect(30) as link:
            kit.run(link, [("SET", key, 1) for key in ("plain", "f({})", "lock-old")])
            kit.run(link, [("SELECT", 1), ("SET", "plain", 1)])
            restore = "restore", tmp_path / "backups", "--replace", *at(here)
            succeeds("backup", "create", tmp_path / "backups", *at(here))
            for extra in (("--dry-run",), ()):
                assert any("empty hash tag" in note for note in succeeds(*restore, *extra)["notes"])
            kit.run(link, [("SET", "plain", 2), ("SELECT", 0), ("SET", "plain", 2)])
            home.stop()
            assert "answers in the datacenter dc2" in fails(*restore)
            restore = "restore", tmp_path / "backups", "--merge", *at(here)
            with monkeypatch.context() as patch:
                patch.setattr(target, "PATIENCE_S", 0.5)
                for extra in (("--database", 0), ("--match", "plain"), ("--dry-run",)):
                    assert "the cluster has failed" in fails(*restore, *extra)
            assert kit.run(link, [("GET", "plain"), ("DBSIZE",)]) == [b"2", 3]
            succeeds(*restore, "--database", 0, "--match", "plain")
            assert link.call("GET", "plain") == b"1"
