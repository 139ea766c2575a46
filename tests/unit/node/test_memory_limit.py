"""The memory limit is found in both versions of cgroups, also if a parent sets it."""

import pytest

from dynomite_mp.node.memory_limit import memory_limit_bytes


@pytest.mark.parametrize(
    ("membership", "files", "expected"),
    [
        ("0::/", {"memory.max": "1024"}, 1024),
        ("0::/pod/node", {"pod/memory.max": "2048", "pod/node/memory.max": "max"}, 2048),
        ("0::/pod/node", {"pod/memory.max": "2048", "pod/node/memory.max": "512"}, 512),
        ("5:cpu:/a\n4:memory:/docker/1f\n0::/", {"memory/memory.limit_in_bytes": "4096"}, 4096),
        ("4:memory:/", {"memory/memory.limit_in_bytes": "9223372036854771712"}, 0),
        ("", {}, 0),
    ],
)
def test_the_lowest_limit_counts(tmp_path, membership, files, expected):
    for name, text in (files | {"cgroup": membership}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text + "\n")
    assert memory_limit_bytes(tmp_path / "cgroup", tmp_path) == expected
