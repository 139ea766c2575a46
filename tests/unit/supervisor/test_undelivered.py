"""A node does not leave the replication log while its outbox has acknowledged writes."""

import pytest

from dynomite_mp.config.reading import Config
from dynomite_mp.errors import ConfigError
from dynomite_mp.supervisor.undelivered import check_undelivered
from dynomite_mp.workers.io.log.files import ShardFiles, log_directory


def test_an_outbox_with_writes_keeps_a_node_from_starting_with_fanout(tmp_path):
    files = ShardFiles(log_directory(tmp_path) / "shard")
    outbox = files.records("outbox")
    outbox.append([b"write"])
    with pytest.raises(ConfigError, match="no leader has confirmed"):
        check_undelivered(Config(), tmp_path)
    outbox.reset(outbox.last)
    files.close()
    check_undelivered(Config(), tmp_path)
