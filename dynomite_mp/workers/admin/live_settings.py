"""The settings that can change while the node runs, as the admin process knows them.

The values begin as the configuration has them and change only by what the supervisor tells every worker, so what
`/get_...` shows is what is in force and not what somebody asked for.
"""

from dataclasses import dataclass
from typing import Any

from dynomite_mp.config.reading import Config
from dynomite_mp.config.settings import SETTINGS, told
from dynomite_mp.enums import Consistency


@dataclass(slots=True)
class LiveSettings:
    read_consistency: Consistency = Consistency.DC_ONE
    write_consistency: Consistency = Consistency.DC_ONE
    timeout_factor: int = 1
    log_level: int = 6
    read_repairs_enabled: bool = False

    @classmethod
    def of(cls, config: Config) -> "LiveSettings":
        return cls(
            read_consistency=config.read_consistency,
            write_consistency=config.write_consistency,
            log_level=config.log_level,
            read_repairs_enabled=config.read_repairs_enabled,
        )

    def holds(self, key: str, value: str | int) -> bool:
        """Return whether a setting already has this value. Return False for a key that is not a field of this class."""
        if key not in self.__slots__:
            return False
        return bool(getattr(self, key) == self._parsed(key, value))

    def put(self, key: str, value: str | int) -> None:
        """Store a setting that the supervisor has applied. Ignore keys that are not fields of this class."""
        if key in self.__slots__:
            setattr(self, key, self._parsed(key, value))

    @staticmethod
    def _parsed(key: str, value: str | int) -> Any:
        return told(key, value) if key in SETTINGS else int(value)
