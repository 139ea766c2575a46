"""An import takes all databases, so a URL must not seem to select one."""

import pytest

from dynomite_mp.backup.source import endpoint_of
from dynomite_mp.errors import BackupError


@pytest.mark.parametrize("url", ["redis://host/3", "redis://host?db=3", "unix:///run/redis.sock?timeout=1&db=3"])
def test_a_url_that_names_a_database_is_refused(url):
    with pytest.raises(BackupError, match="names a database"):
        endpoint_of(url, None, None)
