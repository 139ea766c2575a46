"""Refuses a start if the data directory holds acknowledged writes that only the other `replication` mode delivers."""

from pathlib import Path

from dynomite_mp.config.reading import Config
from dynomite_mp.errors import ConfigError


def check_undelivered(config: Config, data_dir: Path) -> None:
    """Raise ConfigError if the node would ignore such writes. The caller must hold the data directory's lock."""
    if config.has_log:
        from dynomite_mp.workers.replication.hint_log import HintLog  # only needed here

        hints = 0
        for path in filter(Path.is_dir, (data_dir / "hints").glob("*")):
            log = HintLog(path, config.hint_log_bytes_max)
            hints += log.records
            log.close()
        if hints:
            raise ConfigError(
                f"{data_dir / 'hints'} has {hints} hints, which `replication: log` cannot deliver",
                "start all nodes with `replication: fanout`, and switch when `status` shows no hints",
            )
    elif any(path.stat().st_size for path in (data_dir / "log").glob("*/outbox-*")):
        raise ConfigError(
            f"{data_dir / 'log'} has acknowledged writes that no leader has confirmed",
            "start all nodes with `replication: log`, stop the clients, and switch when log_outbox_writes is 0",
        )
