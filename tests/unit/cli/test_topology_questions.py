"""`topology apply` sends no removal that it has not announced."""

from unittest import mock

from click.testing import CliRunner

from dynomite_mp.cli import commands, topology


def test_a_removal_whose_plan_is_refused_is_not_ordered():
    request = mock.Mock(return_value={"changes": True, "refusal": "the keys do not fit"})
    with mock.patch.multiple(topology, request=request, contact_of=mock.Mock()):
        result = CliRunner().invoke(commands, ["topology", "apply", "--remove", "dc1/r1"])
    assert request.call_count == 1
    assert result.exit_code == 1 and "the keys do not fit" in result.output
