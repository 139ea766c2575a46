"""Fixtures of the recovery tests."""

import pytest

from dynomite_mp.datastore import managed
from tests.kit.rdb_values import servers


@pytest.fixture
def redis_8():
    found = [one for one in map(managed.identify, servers()) if one.name == "redis" and one.version >= (8, 0, 0)]
    return found[0].path if found else pytest.skip("needs Redis 8")
