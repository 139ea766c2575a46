"""Which phase a data directory starts in."""

import json

import pytest

from dynomite_mp.compat import stored_phase
from dynomite_mp.compat.switch import Phase
from dynomite_mp.errors import ConfigError


def use_fan_out(data_dir, nodes):
    (data_dir / "hints").mkdir(exist_ok=True)
    if nodes:
        (data_dir / stored_phase.ADDRESSES).write_text(json.dumps({f"place{at}": "address" for at in range(nodes)}))


def started(data_dir, *, is_pinned=False):
    stored_phase.prepare(data_dir, is_pinned=is_pinned)
    return stored_phase.read(data_dir)


@pytest.mark.parametrize(("nodes", "phase"), [(0, Phase.FANOUT), (1, Phase.UNDECIDED), (3, Phase.FANOUT)])
def test_a_directory_of_an_earlier_release(tmp_path, nodes, phase):
    use_fan_out(tmp_path, nodes)
    assert started(tmp_path) is phase


def test_a_new_directory_stays_undecided(tmp_path):
    assert started(tmp_path) is Phase.UNDECIDED
    use_fan_out(tmp_path, 0)
    assert started(tmp_path) is Phase.UNDECIDED


@pytest.mark.parametrize("phase", list(Phase)[1:])
def test_a_pause_ends_with_the_process_and_later_phases_do_not(tmp_path, phase):
    use_fan_out(tmp_path, 3)
    stored_phase.write(tmp_path, phase)
    assert started(tmp_path) is (phase if phase >= Phase.DRAINED else Phase.FANOUT)


def test_a_rollback_is_noticed(tmp_path):
    stored_phase.write(tmp_path, Phase.LOG)
    use_fan_out(tmp_path, 3)
    assert started(tmp_path) is Phase.FANOUT


def test_fan_out_is_refused_while_the_log_has_unconfirmed_writes(tmp_path):
    (tmp_path / "log" / "shard").mkdir(parents=True)
    (tmp_path / "log" / "shard" / "outbox-1").write_bytes(b"a write")
    with pytest.raises(ConfigError, match="acknowledged writes"):
        started(tmp_path, is_pinned=True)


def test_a_damaged_file_is_kept_and_costs_a_node_of_the_log_nothing(tmp_path):
    (tmp_path / "hints").mkdir()
    (tmp_path / "log").mkdir()
    (tmp_path / stored_phase.FILE).write_bytes(b"\xff")
    stored_phase.prepare(tmp_path, is_pinned=False)
    assert stored_phase.read(tmp_path) is Phase.UNDECIDED
    assert [path.read_bytes() for path in (tmp_path / "damaged").iterdir()] == [b"\xff"]
