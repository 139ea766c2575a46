"""Settings from the environment, secrets from files, and messages that show no secret."""

import pytest

from dynomite_mp.config.overrides import variable_of
from dynomite_mp.config.reading import ConfigErrors, build, defaults, load
from dynomite_mp.config.settings import SETTINGS

HEAD = "dyn_o_mite:\n  listen: 127.0.0.1:8102\n  dyn_listen: 127.0.0.1:8101\n"
SECRETS = [key for key, row in SETTINGS.items() if row.secret]


def loaded(tmp_path, body, **environ):
    path = tmp_path / "node.yml"
    path.write_text(HEAD + body)
    return load(path, environ)


def test_every_setting_can_be_given_by_a_variable():
    texts = {key: row.default or row.example.strip('"') for key, row in SETTINGS.items()} | {"replication": "log"}
    for left_out in ("servers", "datastore_config"):  # each excludes the other
        own = {key: text for key, text in texts.items() if key != left_out}
        assert defaults({variable_of(key): text for key, text in own.items()}) == build(own)


def test_a_variable_overrides_the_file(tmp_path):
    seeds = "127.0.0.2:8101:r2:dc:1,2|127.0.0.3:8101:r3:dc:0"
    config = loaded(tmp_path, "  rack: a\n  tokens: 0\n", DYNOMITE_MP_RACK="b", DYNOMITE_MP_DYN_SEEDS=seeds)
    assert (config.rack, [seed.tokens for seed in config.dyn_seeds]) == ("b", [(1, 2), (0,)])


def test_a_wrong_variable_is_named(tmp_path):
    with pytest.raises(ConfigErrors, match='environment variable DYNOMITE_MP_TIMEOUT: directive "timeout"'):
        loaded(tmp_path, "", DYNOMITE_MP_TIMEOUT="soon")
    (warning,) = loaded(tmp_path, "", DYNOMITE_MP_REQUIRE_PASS="x", DYNOMITE_MP_SERVICE_HOST="y").warnings
    assert "did you mean DYNOMITE_MP_REQUIREPASS?" in warning


@pytest.mark.parametrize("key", SECRETS)
def test_every_secret_can_come_from_a_file(tmp_path, key):
    secret = tmp_path / "secret"
    secret.write_text("${two} words|\n")
    needed = "  sentinel_listen: 127.0.0.1:26379\n"
    in_file = loaded(tmp_path, f"{needed}  {key}_file: {secret}\n")
    by_variable = loaded(tmp_path, f"{needed}  {key}: old\n", **{variable_of(key) + "_FILE": str(secret)})
    assert getattr(in_file, key) == getattr(by_variable, key) == "${two} words|"
    assert not in_file.warnings and "words" not in repr(in_file)


@pytest.mark.parametrize(
    ("content", "more", "message"),
    [(None, "", "cannot be read"), ("\n", "", "must hold the secret"), ("a", "  requirepass: b\n", "does not go with")],
)
def test_a_secret_file_that_is_of_no_use_is_refused(tmp_path, content, more, message):
    if content is not None:
        (tmp_path / "secret").write_text(content)
    with pytest.raises(ConfigErrors, match=message):
        loaded(tmp_path, f"  requirepass_file: {tmp_path}/secret\n{more}")


def test_the_cluster_key_is_a_list_while_it_changes(tmp_path):
    (tmp_path / "keys").write_text("new\nold\n")
    assert loaded(tmp_path, f"  cluster_key_file: {tmp_path}/keys\n").cluster_keys == ("new", "old")
    assert loaded(tmp_path, "  cluster_key: [none, new]\n").cluster_keys == ("", "new")
    assert loaded(tmp_path, "  cluster_key: none\n").cluster_keys == ("none",)


@pytest.mark.parametrize("text", ["${PW}", "$PW", "a${PW:-b}", "$(PW)"])
def test_a_placeholder_gets_a_warning_that_names_the_right_form(tmp_path, text):
    config = loaded(tmp_path, f"  requirepass: {text}\n")
    (warning,) = config.warnings
    assert "DYNOMITE_MP_REQUIREPASS" in warning and "requirepass_file" in warning and "PW" not in warning
    assert config.requirepass == text


@pytest.mark.parametrize("key", SECRETS)
@pytest.mark.parametrize("rest", ["", "  tokens: 0\n"])
@pytest.mark.parametrize(
    "line",
    ["{} hunter2", "{}:hunter2", "{}=hunter2", "{} hunter2: x", '{}: "hunter2', "{}: *hunter2", "{}: a: hunter2",
     "{}: {{hunter2}}", "{}x hunter2", "servers: redis://:hunter2@10.0.0.1:6379:1", "{}_file: hunter2",
     "data_dir: d\n    {} hunter2", "servers:\n  - 10.0.0.1:6379:1\n    {}=hunter2"],
)  # fmt: skip
def test_no_message_shows_a_secret(tmp_path, key, line, rest):
    with pytest.raises(ConfigErrors) as caught:
        loaded(tmp_path, f"  {line.format(key)}\n{rest}")
    assert "hunter2" not in "".join(problem.message + problem.hint for problem in caught.value.problems)


@pytest.mark.parametrize(
    ("values", "is_warned"),
    [
        ({"dyn_listen": "127.0.0.9:8101"}, False),
        ({"dyn_listen": "0.0.0.0:8101"}, True),
        ({"dyn_listen": "db.example:8101", "cluster_key": "k", "peer_tls": "prefer"}, True),
        ({"dyn_listen": "0.0.0.0:8101", "secure_server_option": "all"}, True),
        ({"dyn_listen": "0.0.0.0:8101", "peer_tls": "require"}, False),
    ],
)
def test_an_open_peer_port_gets_a_warning(values, is_warned):
    warnings = build({"listen": "127.0.0.1:8102", **values}).warnings
    assert any("set peer_tls: require" in warning for warning in warnings) == is_warned


def test_tls_listen_can_be_the_only_client_port():
    values = {"tls_listen": "127.0.0.1:8102", "dyn_listen": "127.0.0.1:8101"}
    assert not build(values).has_plain_listener
    with pytest.raises(ConfigErrors, match="is that of listen"):
        build(values | {"listen": "127.0.0.1:8102"})
