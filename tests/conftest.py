"""One profile for all laws: the same examples in every run, no test asserts a duration, and a failure prints how to see
it again."""

import pytest
from hypothesis import settings

from dynomite_mp.protocol.redis.resp import set_max_bulk_bytes
from tests.property.effort import examples

settings.register_profile("project", deadline=None, derandomize=True, max_examples=examples(50), print_blob=True)
settings.load_profile("project")


@pytest.fixture(autouse=True, scope="module")
def default_bulk_limit():
    """The parser's limit belongs to the process, and a test that makes a request path raises it."""
    set_max_bulk_bytes(512 << 20)
