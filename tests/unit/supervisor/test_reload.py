"""A changed configuration: what acts at once, what waits, and that a broken file changes nothing."""

from dynomite_mp.config import reading as config
from dynomite_mp.supervisor import reload
from dynomite_mp.supervisor.boot import StartOptions, read_config

BASE = {"listen": "127.0.0.1:8102", "dyn_listen": "127.0.0.1:8101"}


def compared(**changes):
    return reload.compare(config.build(BASE), config.build({**BASE, **changes}))


def test_nothing_changed():
    verdict = compared()
    assert verdict.config is None and not verdict.changes and not verdict.failed
    assert "nothing has changed" in verdict.lines[0]


def test_the_log_level_is_told_to_all_and_in_force():
    verdict = compared(log_level="debug")
    assert verdict.changes == {"log_level": 7}
    assert verdict.config.log_level == 7
    assert verdict.lines == ("log_level: 6 -> 7, in force now",)


def test_a_consistency_level_is_told_by_name_as_an_operator_would_set_it():
    verdict = compared(read_consistency="DC_QUORUM", read_repairs_enabled="true")
    assert verdict.changes == {"read_consistency": "DC_QUORUM", "read_repairs_enabled": True}
    assert verdict.lines[0] == "read_consistency: DC_ONE -> DC_QUORUM, in force now"


def test_what_only_the_supervisor_needs_is_not_told():
    verdict = compared(drain_timeout_ms="1")
    assert not verdict.changes and verdict.config.drain_timeout_ms == 1


def test_the_rest_waits_for_the_next_start_and_a_restarted_worker_does_not_see_it_either():
    verdict = compared(listen="127.0.0.1:9999", backlog="1", log_level="3")
    assert verdict.config.listen.port == 8102 and verdict.config.backlog == 512
    assert "listen: 127.0.0.1:8102 -> 127.0.0.1:9999, takes effect at the next start" in verdict.lines
    assert "backlog: 512 -> 1, takes effect at the next start" in verdict.lines


def test_lists_and_enums_are_shown_as_they_are_written():
    verdict = compared(servers=["127.0.0.1:6379:1"], read_consistency="DC_QUORUM")
    assert any("read_consistency: DC_ONE -> DC_QUORUM" in line for line in verdict.lines)
    assert any("127.0.0.1:6379" in line for line in verdict.lines)


def test_a_secret_is_never_shown():
    verdict = compared(admin_token="hush")
    assert verdict.lines == ("admin_token has changed: takes effect at the next start",)


def test_a_broken_file_is_told_line_by_line_and_changes_nothing(tmp_path):
    path = tmp_path / "c.yml"
    path.write_text("dyn_o_mite:\n  lissten: x\n  listen: y\n")
    verdict = reload.read_again(StartOptions(str(path)), config.build(BASE))
    assert verdict.failed and verdict.config is None and not verdict.changes
    assert len(verdict.lines) >= 3 and verdict.lines[-1] == "the node goes on as it was"


def test_without_a_file_there_is_nothing_to_read():
    assert "no configuration file" in reload.read_again(StartOptions(), config.build(BASE)).lines[0]


def test_the_command_line_stays_above_the_file(tmp_path):
    path = tmp_path / "c.yml"
    path.write_text("dyn_o_mite:\n  listen: 127.0.0.1:8102\n  dyn_listen: 127.0.0.1:8101\n  log_level: 3\n")
    options = StartOptions(str(path), verbosity=7)
    assert "nothing has changed" in reload.read_again(options, read_config(options)).lines[0]


def test_a_level_from_the_admin_port_is_named_if_the_file_has_another(tmp_path):
    path = tmp_path / "node.yml"
    ports = "  listen: 127.0.0.1:8102\n  dyn_listen: 127.0.0.1:8101\n"
    path.write_text(f"dyn_o_mite:\n{ports}  write_consistency: DC_QUORUM\n")
    options = StartOptions(str(path))
    in_force = {"write_consistency": "dc_one", "read_consistency": "dc_one", "node_state": "standby"}
    assert reload.read_again(options, read_config(options), in_force).lines[1:] == (
        "write_consistency stays dc_one, as set at run time; the configuration has DC_QUORUM",
    )


def test_seeds_and_servers_are_shown_as_in_the_file():
    changes = {"dyn_seeds": ["10.0.0.2:8101:b:dc:7"], "servers": ["10.0.0.3:6379:1"], "tokens": "7"}
    text = "".join(reload.compare(config.build(BASE), config.build({**BASE, **changes})).lines)
    assert "[10.0.0.2:8101:b:dc:7]" in text and "[10.0.0.3:6379:1]" in text


def test_a_setting_that_the_environment_overrides_is_named(tmp_path, monkeypatch):
    path = tmp_path / "node.yml"
    path.write_text("dyn_o_mite:\n  listen: 127.0.0.1:8102\n  dyn_listen: 127.0.0.1:8101\n  timeout: 9000\n")
    monkeypatch.setenv("DYNOMITE_MP_TIMEOUT", "7000")
    options = StartOptions(str(path))
    assert reload.read_again(options, read_config(options)).lines[1:] == (
        "timeout: the node's environment overrides the value in the file",
    )
