"""The users that the configuration defines: those of the aclfile, `requirepass`, or else the datastore's password.

users_in_force.py adds the changes of ACL commands.
Invariant: with an aclfile, the user `default` exists only if that file or `requirepass` says so. A file that is empty,
or half written, must not open the node.
"""

import logging
from pathlib import Path
from typing import Final

from dynomite_mp.atomic_file import write_atomically
from dynomite_mp.config.reading import Config
from dynomite_mp.errors import ConfigError
from dynomite_mp.protocol.redis.acl import DEFAULT, WORD, User, default_user, guest_of, users_of

log = logging.getLogger("dynomite_mp.supervisor")

NO_ACLFILE: Final = "this node has no file of users", "set aclfile and restart it"

Users = dict[bytes, User]


def read_users(config: Config) -> Users:
    """Return the configured users by name. Raise ConfigError."""
    if _inherits(config):
        names = filter(WORD.fullmatch, (DEFAULT, (config.datastore_user or "").encode()))
        return {name: default_user(config.datastore_password, name) for name in names}
    default = {DEFAULT: default_user(config.requirepass)}
    if config.aclfile is None:
        return default
    users = _read(config.aclfile)
    if config.requirepass and DEFAULT in users:
        raise ConfigError(f"{config.aclfile} and requirepass both describe the user default", "leave one of them out")
    return users | default if config.requirepass else users


def at_start(config: Config, *, inherits_password: bool) -> Users:
    """Return the users of a node that starts. `inherits_password` is the default of the setting `inherit_password`."""
    users = read_users(config)
    if _inherits(config) and config.inherit_password is None and not inherits_password:
        log.warning("the datastore has a password and clients need none; set inherit_password to true or false")
        return unguarded()
    return users


def load(config: Config) -> Users:
    """Return the users that ACL LOAD puts in force. Raise ConfigError."""
    if config.aclfile is None:
        raise ConfigError(*NO_ACLFILE)
    found = read_users(config)
    if not found:  # nobody could log in to repair that
        raise ConfigError("the aclfile names no user", "write one into it")
    return found


def save(config: Config, users: Users) -> None:
    if config.aclfile is None:
        raise ConfigError(*NO_ACLFILE)
    if config.requirepass:
        if users.get(DEFAULT) != default_user(config.requirepass):
            raise ConfigError("the user default is not as requirepass describes it", "describe it in the aclfile alone")
        users = {name: user for name, user in users.items() if name != DEFAULT}
    _write(config.aclfile.resolve(), users)


def unguarded() -> Users:
    return {DEFAULT: default_user(None)}


def may_administer(users: Users, name: bytes, password: bytes, *, changes: bool) -> bool:
    """Return whether a login may use the admin port: changes need CONFIG SET, and reading needs INFO.

    A user without a password proves no identity, and may change nothing.
    """
    user = users.get(name or DEFAULT)
    known = [user] if user and user.needs_password and user.has_password(password) else []
    if changes:
        return any("config|set" in one.commands for one in known)
    return any(one and "info" in one.commands for one in (*known, guest_of(users)))


def may_back_up(users: Users, name: bytes, password: bytes, *, is_local: bool) -> bool:
    """A backup reads what PSYNC would. A user without a password may take one only on this machine."""
    return may_read_all(users, name, password, "psync", is_client=is_local)


def may_read_all(users: Users, name: bytes, password: bytes, command: str, *, is_client: bool) -> bool:
    """Return whether a login may run the command and read all keys.

    A user without a password counts only if `is_client`, that is, if the caller could use the client port too.
    """
    user = users.get(name or DEFAULT)
    if user is None or not user.has_password(password) or not (user.needs_password or is_client):
        return False
    return command in user.commands and b"*" in user.readable


def _inherits(config: Config) -> bool:
    has_own = config.requirepass or config.aclfile or config.inherit_password is False
    return bool(config.datastore and config.datastore_password and not has_own)


def _read(path: Path) -> Users:
    try:
        return users_of(path.read_bytes(), str(path))
    except OSError as failure:
        raise ConfigError(f"aclfile {path}: {failure.strerror}", "name one that the node can read") from None


def _write(path: Path, users: Users) -> None:
    write_atomically(path, b"".join(user.line() + b"\n" for user in users.values()), mode=0o600)
