"""One row of the table of settings (settings.py): its columns, and how it becomes a field of Config."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from dynomite_mp.config import values as read


@dataclass(frozen=True, slots=True)
class Setting:
    """One row of the table."""

    read: Callable[[str], Any]
    default: str | None
    doc: str
    section: str
    unit: str = ""
    shape: str = "scalar"  # scalar | list | commas (one scalar with commas, or a list) | several (a value or a tuple)
    default_doc: str = ""  # what holds when there is no default text
    example: str = ""  # shown where there is no default text
    since_c: bool = False
    zero_is_default: bool = False  # Netflix Dynomite cannot tell 0 from absent
    differs: str = ""  # how Netflix Dynomite differs; logged at start if the value is not the default
    pending: bool = False  # read and checked, but nothing in this version acts on it yet
    ignored: bool = False  # kept so that old files load
    deprecated: bool = False  # in Netflix Dynomite too
    secret: bool = False
    live: str = ""  # who applies a new value at a reload: "workers" get a message, the "supervisor" reads it

    absent: Any = None  # the value when there is neither text nor default text

    def default_value(self) -> Any:
        if self.default is None:
            return () if self.shape == "list" else self.absent
        return self.read(self.default)


def setting(section: str, reader: Callable[[str], Any], default: str | None, doc: str, **columns: Any) -> Any:
    """Return the field of Config for a setting that only dynomite-mp has."""
    row = Setting(reader, default, doc, section, **columns)
    return field(default=row.default_value(), repr=not row.secret, metadata={"setting": row})


def c_setting(section: str, reader: Callable[[str], Any], default: str | None, doc: str, **columns: Any) -> Any:
    """Return the field for a setting that Netflix Dynomite has too, with the same name, meaning and default."""
    return setting(section, reader, default, doc, since_c=True, **columns)


def c_number(section: str, default: str, doc: str, **columns: Any) -> Any:
    """Return the field for a number of Netflix Dynomite, where 0 means the default."""
    return c_setting(section, read.number(), default, doc, zero_is_default=True, **columns)
