"""A command does not report success on the word of a node that cannot speak for the cluster."""

from click.testing import CliRunner

from dynomite_mp.cli import commands
from tests.kit.admin_port import document
from tests.kit.nodes import STATS_PORT, conf_text, wait_for
from tests.kit.transfers import at, succeeds


def refusal(*words):
    result = CliRunner().invoke(commands, list(map(str, words)), catch_exceptions=False)
    assert result.exit_code, result.output
    return result.output


def test_a_node_that_waits_to_be_added_is_refused(nodes, tmp_path):
    member = nodes.start()
    succeeds("backup", "create", place := tmp_path / "backups", *at(member))
    waiting = nodes.make(join=member.conf["dyn_listen"]).start(wait=False)
    wait_for(lambda: waiting.accepts(STATS_PORT) and document(waiting, "/backup/node")["is_outside"], 60, "its start")
    for command in ["repair"], ["recover"], ["restore", place]:
        assert "is no member of its cluster" in refusal(*command, *at(waiting))


def test_the_file_and_the_secrets_are_checked(nodes, tmp_path):
    node, file = nodes.start(cluster_name="shop", datacenter="dc1", homes=["dc1 streams"]), tmp_path / "file"
    file.write_text(conf_text(node.conf | {"cluster_name": "staging"}))
    assert "--conf is for the cluster 'staging'" in refusal("home", "move", "streams", "dc1", "--conf", file)
    assert "for --at" in refusal("export", tmp_path / "all.rdb", "--at", 0, *at(node))
    for token in "secret\nsecond line", "\ufeffsecret":
        file.write_text(token)
        for command in ["health"], ["recover"], ["backup", "create", tmp_path]:
            output = refusal(*command, "--token-file", file, *at(node))
            assert "the admin token has" in output and "secret" not in output
    file.write_bytes(b"not UTF-8: \xe4")
    assert "refuses the login" in refusal("restore", tmp_path, "--password-file", file, *at(node))
