"""Loads function libraries into a cluster, and finds out beforehand whether the cluster will take them.

A function's name must be unique among all libraries, so FUNCTION LOAD REPLACE fails if a function has moved to another
library. Invariant: a library of the cluster is deleted only to be replaced by one of the same name.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from dynomite_mp.backup.connection import is_error
from dynomite_mp.errors import BackupError

# Only the server can tell which functions a library registers. This runs the library's code with a `redis` that
# collects their names. It then fails on purpose with an error that quotes them, so nothing is loaded.
PROBE: Final = b"""#!lua name=dynomite_mp_probe
local real, count, names = redis, 0, ''
local redis = {
  register_function = function(name, callback)
    count, names = count + 1, names .. ' ' .. (callback and name or name.function_name)
  end,
  log = function() end, LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  REDIS_VERSION = real.REDIS_VERSION, REDIS_VERSION_NUM = real.REDIS_VERSION_NUM, %b
}
local server = redis
local function library(...)
%b
end
library()
return real['functions:' .. count .. names .. ';']
"""
# Redis raises an error when one of these is read.
VALKEY_CONSTANTS: Final = (
    b"SERVER_NAME = real.SERVER_NAME, VALKEY_VERSION = real.VALKEY_VERSION,"
    b" VALKEY_VERSION_NUM = real.VALKEY_VERSION_NUM"
)
PROBED: Final = re.compile(r"'functions:(\d+)(.*);'")
FUNCTION_NAMES: Final = re.compile(r"( \w+)+", re.ASCII)
# This runs the code with the server's own API, which differs between Redis and Valkey. It fails on purpose too.
TRIAL: Final = b"%b\nlocal function library(...) %b\nend library() dynomite_mp_passed()"
NAME: Final = re.compile(rb"""\b(name=["']?)\w+""", re.IGNORECASE)
REFUSED: Final = re.compile(r"unknown command|Error compiling|Error registering|metadata|Library name|Engine '")
WITHOUT_LIBRARIES: Final = "--match '*' leaves out the libraries"

Call = Callable[..., Any]
"""Sends one command, and returns its reply or its error."""


def library_name(code: bytes) -> bytes:
    words = code.partition(b"\n")[0].split()
    return next((word[5:].strip(b"'\"") for word in words if word.lower().startswith(b"name=")), code)


def check(call: Call, codes: Sequence[bytes]) -> None:
    """Raise BackupError if the cluster would refuse one of these libraries. Change nothing."""
    listed, replaced = call("FUNCTION", "LIST"), set(map(library_name, codes))
    if codes and is_error(listed) and "NOPERM" in str(listed):
        problem = f"the cluster's functions cannot be checked for equal names: {listed}"
        raise BackupError(problem, f"allow FUNCTION LIST; or {WITHOUT_LIBRARIES}")
    owners = {
        _fields(function)[b"name"].decode().lower(): library[b"library_name"]
        for library in map(_fields, () if is_error(listed) else listed)
        for function in library[b"functions"]
    }
    wanted: dict[bytes, list[str]] = {}
    for code in codes:
        name = library_name(code)[:100].decode(errors="replace")
        head, _, body = code.partition(b"\n")
        error = str(call("FUNCTION", "LOAD", TRIAL % (NAME.sub(rb"\1dynomite_mp_probe", head), body)))
        if REFUSED.search(error) and "global variable 'dynomite_mp_passed'" not in error:
            raise BackupError(f"the cluster refuses the function library {name}: {error[:200]}", WITHOUT_LIBRARIES)
        wanted[library_name(code)] = functions = _functions(call, name, body)
        for function in functions:
            if (owner := owners.get(function.lower())) and owner not in replaced:
                raise BackupError(
                    f"the function {function} of the library {name} is in the cluster's library {owner.decode()}",
                    f"run FUNCTION DELETE {owner.decode()} first; or {WITHOUT_LIBRARIES}",
                )
    if _needs_deletion(wanted, owners) and "NOPERM" in (error := str(call("FUNCTION", "DELETE", "no library"))):
        raise BackupError(
            f"libraries that have exchanged functions must be deleted before they are loaded: {error}",
            f"allow FUNCTION DELETE; or {WITHOUT_LIBRARIES}",
        )


def _functions(call: Call, name: str, body: bytes) -> list[str]:
    """Return the names that a library registers, or none if the probe cannot tell."""
    for constants in (VALKEY_CONSTANTS, b""):
        if probed := PROBED.search(str(call("FUNCTION", "LOAD", PROBE % (constants, body)))):
            functions = probed[2].split(" ")[1:]
            if FUNCTION_NAMES.fullmatch(probed[2]) and len(set(functions)) == len(functions) == int(probed[1]):
                return functions
            raise BackupError(f"the library {name} has no function, or an invalid or repeated name", WITHOUT_LIBRARIES)
    return []


def _needs_deletion(wanted: Mapping[bytes, list[str]], owners: Mapping[str, bytes]) -> bool:
    """Whether a library would still clash after the two passes of `load`, if no library could be deleted."""
    loaded: set[bytes] = set()
    for name, functions in 2 * list(wanted.items()):
        if {owners.get(function.lower(), name) for function in functions} <= loaded | {name}:
            loaded.add(name)
    return len(loaded) < len(wanted)


def load(call: Call, codes: Sequence[bytes]) -> dict[bytes, str]:
    """Replace the libraries of the same names. Return the error for each one that was refused."""
    errors = _loaded(call, codes)
    if clashing := [code for code, error in errors.items() if "already exists" in error]:
        try:
            check(call, codes)
        except BackupError as error:
            return errors | dict.fromkeys(clashing, str(error))
        for code in clashing:  # they have exchanged functions
            call("FUNCTION", "DELETE", library_name(code))
        errors = _loaded(call, list(errors))
    return errors


def _loaded(call: Call, codes: Sequence[bytes]) -> dict[bytes, str]:
    return {code: str(reply) for code in codes if is_error(reply := call("FUNCTION", "LOAD", "REPLACE", code))}


def _fields(row: Sequence[Any]) -> dict[bytes, Any]:
    return dict(zip(row[::2], row[1::2], strict=True))
