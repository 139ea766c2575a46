"""Decides which settings of a changed configuration file apply at once, and which wait for the next start.

Nothing is applied here. The supervisor gets a verdict: the values to tell the workers, the configuration that is now
in force, and one sentence for the log per key that differs. A file with any error changes nothing at all.
"""

import dataclasses
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from dynomite_mp.config.reading import Config
from dynomite_mp.config.settings import SETTINGS
from dynomite_mp.config.values import ClientAuth, ClientUser, PeerTls, Seed, Server
from dynomite_mp.errors import ConfigError
from dynomite_mp.node.user_file import read_users
from dynomite_mp.node.users_in_force import UsersInForce
from dynomite_mp.supervisor.boot import BootError, StartOptions, read_config

UNCHANGED = "the node goes on as it was"
OVERRIDABLE = ("read_consistency", "write_consistency", "log_level")


@dataclass(frozen=True, slots=True)
class Verdict:
    """What to do after the file was read again."""

    lines: tuple[str, ...]
    changes: Mapping[str, Any] = field(default_factory=dict)
    config: Config | None = None  # what is in force from now on; None: as before
    failed: bool = False


def read_again(options: StartOptions, current: Config, in_force: Mapping[str, Any] | None = None) -> Verdict:
    """`in_force` has the values that were set since the start, for example at the admin port."""
    if options.conf is None:
        return Verdict(("there is no configuration file, so nothing was read",))
    try:
        new = read_config(options)
    except BootError as error:
        return Verdict((*str(error).splitlines(), UNCHANGED), failed=True)
    verdict = compare(current, new)
    overrides = tuple(
        f"{key} stays {_shown(value)}, as set at run time; the configuration has {_shown(getattr(new, key))}"
        for key, value in (in_force or {}).items()
        if key in OVERRIDABLE and key not in verdict.changes and _shown(value).upper() != _shown(getattr(new, key))
    )
    overrides += tuple(f"{key}: the node's environment overrides the value in the file" for key in new.overridden)
    return dataclasses.replace(verdict, lines=verdict.lines + overrides + _about_users(current, new))


def _about_users(current: Config, new: Config) -> tuple[str, ...]:
    """A reload does not apply the aclfile. So an error in it is reported, but does not hold up new certificates."""
    if new.aclfile is None:
        return ()
    try:
        read_users(new)
        if new.aclfile != current.aclfile:
            return ()
        in_file, in_force = (
            {user.line() for user in users.values()} for users in (read_users(current), UsersInForce(current).users())
        )
    except ConfigError as error:
        return (f"the next start would fail: {error}",)
    except OSError as error:
        return (f"{new.aclfile} cannot be compared with the users in force: {error.strerror}",)
    differs = f"{new.aclfile} differs from the users in force; ACL LOAD applies it, and ACL SAVE overwrites it"
    return () if in_file == in_force else (differs,)


def compare(current: Config, new: Config) -> Verdict:
    """Compare two configurations and return the verdict, without side effects."""
    differing = [key for key in SETTINGS if getattr(current, key) != getattr(new, key)]
    if not differing:
        rest = " in this file; the TLS files are loaded again" if new.tls_cert_file or new.tls_ca_file else ""
        return Verdict((f"{new.source}: nothing has changed{rest}",))
    acting = {key: getattr(new, key) for key in differing if SETTINGS[key].live}
    lines = tuple(_line(key, getattr(current, key), getattr(new, key)) for key in differing) + new.warnings
    changes = {key: _word(value) for key, value in acting.items() if SETTINGS[key].live == "workers"}
    return Verdict(lines, changes, dataclasses.replace(current, **acting))


def _line(key: str, old: Any, new: Any) -> str:
    effect = "in force now" if SETTINGS[key].live else "takes effect at the next start"
    if SETTINGS[key].secret:
        return f"{key} has changed: {effect}"
    return f"{key}: {_shown(old)} -> {_shown(new)}, {effect}"


def _word(value: Any) -> Any:
    """Return a value in the form that is sent to workers, where a consistency level is its name."""
    name = getattr(value, "name", None)
    return name if isinstance(name, str) and name.isupper() else value


def _shown(value: Any) -> str:
    if isinstance(value, tuple):
        return "[" + ", ".join(map(_shown, value)) + "]"
    if isinstance(value, Seed):
        return f"{value.address}:{value.rack}:{value.datacenter}:{','.join(map(str, value.tokens))}"
    if isinstance(value, Server):
        return f"{value.address}:{value.weight}"
    return str(value.value if isinstance(value, PeerTls | ClientAuth | ClientUser) else _word(value))
