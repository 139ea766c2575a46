"""Settings that do not stand in the configuration file: environment variables, and files that hold a secret.

    DYNOMITE_MP_REQUIREPASS=...        any setting; it overrides the configuration file
    DYNOMITE_MP_REQUIREPASS_FILE=...   any secret; the variable names a file
    requirepass_file: ...              the same in the configuration file

No message here repeats a value, because the value may be a secret.
"""

import re
from typing import Final

from dynomite_mp.config.settings import SETTINGS
from dynomite_mp.config.values import INVALID, InvalidValue, read_path

PREFIX: Final = "DYNOMITE_MP_"
SECRET_FILES: Final = {f"{key}_file": key for key, row in SETTINGS.items() if row.secret}
SECRET_LIMIT_BYTES: Final = 65536
_PLACEHOLDER: Final = re.compile(r"\$\{[^{}]+\}|^\$\(\w+\)$|^\$[A-Z_][A-Z0-9_]*$|^\{\{.+\}\}$")


def variable_of(key: str) -> str:
    return PREFIX + key.upper()


def entries_of(key: str, text: str) -> list[str] | None:
    """Split a variable or a secret file into the entries of a list. Return None if the setting takes one value."""
    row = SETTINGS.get(key)
    if row is None or row.shape not in ("list", "several"):
        return None
    return [entry for entry in re.split(r"\r?\n" if row.secret else r"\r?\n|\|", text) if entry]


def read_secret_file(name: str) -> str:
    """Return the text of the file without its last line end. Raise InvalidValue."""
    try:
        with read_path(name).open("rb") as file:
            content = file.read(SECRET_LIMIT_BYTES + 1)
        text = content.decode().removesuffix("\n").removesuffix("\r")
    except OSError as failure:
        raise InvalidValue("names a file that cannot be read", failure.strerror or "") from None
    except ValueError:
        raise InvalidValue(INVALID, "the file or its name is not UTF-8 text") from None
    if not text or len(content) > SECRET_LIMIT_BYTES:
        raise InvalidValue(INVALID, f"the file must hold the secret: 1 to {SECRET_LIMIT_BYTES} bytes")
    return text


def placeholder_warning(key: str, text: str) -> str:
    """Return a warning if the text looks like `${NAME}`, which is never expanded. Otherwise return ""."""
    if not _PLACEHOLDER.search(text):
        return ""
    from_file = f", or name a file with {key}_file" if SETTINGS[key].secret else ""
    return (
        f"{key}: the value looks like a variable, but variables are not expanded, so it is used literally;"
        f" set the environment variable {variable_of(key)} instead{from_file}"
    )


def with_default_homes(settings: dict[str, str], homes: str) -> dict[str, str]:
    """Add `homes` to settings that have none, unless a node would refuse them together."""
    return settings if settings.get("replication") == "fanout" else {"homes": homes, **settings}
