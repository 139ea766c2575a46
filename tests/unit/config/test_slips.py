"""Files as people write them: each error says the line, the cause and the remedy."""

from pathlib import Path

import pytest

from dynomite_mp.config.reading import ConfigErrors, load

HEAD = "dyn_o_mite:\n  dyn_listen: 127.0.0.1:8101\n"
REST = "  servers:\n  - 127.0.0.1:6379:1\n"


@pytest.mark.parametrize(
    ("line", "remedy"),
    [
        ("  tokens 0", "3:1: .* a colon is missing: `tokens: 0`"),
        ("  listen:127.0.0.1:8102", "3:1: .* a space is missing after `listen:`"),
        ('  rack: "r1', '3:1: .* the " in this line is not closed'),
        ("  listen: [::1]:8102", '3:1: .* put quotes around it: "\\[::1\\]:8102"'),
        ("\tlisten: 127.0.0.1:8102", "3:1: .* a tab indents this line"),
        ("  rack: r\xe9", "3:1: .* byte 0xe9 is not UTF-8"),
        ("  hash_tag: {}", "3:13: .* put quotes around what begins with a brace"),
        ("  listen: ${HOST}:8102", "3:11: .* nothing in this file is replaced"),
        ("  listen: 127.0.0.1:6379", "servers.*127.0.0.1:6379 is this node's own listen"),
    ],
)
def test_the_slip_is_named_with_its_line(tmp_path: Path, line: str, remedy: str) -> None:
    path = tmp_path / "node.yml"
    path.write_bytes(f"{HEAD}{line}\n{REST}".encode("latin-1"))
    with pytest.raises(ConfigErrors, match=remedy.replace(": .* ", r": .*\(?")) as caught:
        load(path)
    assert len([p for p in caught.value.problems if p.line == 3 or "own listen" in p.hint]) == 1


@pytest.mark.parametrize(
    ("body", "line", "after"),
    [
        ("  listen:127.0.0.1:8102\n  tokens: 0\n", 2, "listen:"),
        ("  listen:127.0.0.1:8102\n", 2, "listen:"),
        ("  listen:/run/node.sock\n  tokens: 0\n", 2, "listen:"),
        ("  listen:127.0.0.1:8102\n  tokens: 0  # don't change\n", 2, "listen:"),
        ("  tokens: 0\n  servers:\n  -127.0.0.1:6379:1\n", 4, "-"),
    ],
)
def test_a_missing_space_is_the_whole_message(tmp_path, body, line, after):
    path = tmp_path / "node.yml"
    path.write_text(f"dyn_o_mite:\n{body}")
    with pytest.raises(ConfigErrors) as caught:
        load(path)
    assert str(caught.value) == f"{path}:{line}:1: is not valid YAML: a space is missing after `{after}`"


def test_an_empty_file_says_how_to_begin(tmp_path: Path) -> None:
    path = tmp_path / "node.yml"
    path.write_text("")
    with pytest.raises(ConfigErrors, match="the file is empty; `dynomite-mp conf describe`"):
        load(path)
