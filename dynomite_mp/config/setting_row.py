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
    zero_is_default: bool = False  # C cannot tell 0 from absent
    differs: str = ""  # said at start when the key is given a value of its own: where C ignores or breaks it
    pending: bool = False  # read and checked, but nothing in this version acts on it yet
    ignored: bool = False  # kept so that old files load
    deprecated: bool = False  # in C too
    secret: bool = False
    live: str = ""  # whom a new value reaches while the node runs: "workers" are told, the "supervisor" looks it up

    absent: Any = None  # the value when there is neither text nor default text

    def default_value(self) -> Any:
        if self.default is None:
            return () if self.shape == "list" else self.absent
        return self.read(self.default)


def setting(section: str, reader: Callable[[str], Any], default: str | None, doc: str, **columns: Any) -> Any:
    """A row of ours."""
    row = Setting(reader, default, doc, section, **columns)
    return field(default=row.default_value(), repr=not row.secret, metadata={"setting": row})


def c_setting(section: str, reader: Callable[[str], Any], default: str | None, doc: str, **columns: Any) -> Any:
    """A row that C Dynomite has too, with its name, meaning and default."""
    return setting(section, reader, default, doc, since_c=True, **columns)


def c_number(section: str, default: str, doc: str, **columns: Any) -> Any:
    """A number of C's: 0 means "not set" there, and here."""
    return c_setting(section, read.number(), default, doc, zero_is_default=True, **columns)
