"""Who may log in at this node, by `aclfile` and `requirepass`.

Invariant: beside a file there is a user `default` only if one of the two says so. A file that is empty, or half
written, must not open the node.
"""

from dynomite_mp.config.reading import Config
from dynomite_mp.errors import ConfigError
from dynomite_mp.proto.redis.users import DEFAULT, User, default_user, users_of


def read_users(config: Config) -> dict[bytes, User]:
    """By name; ConfigError."""
    default = {DEFAULT: default_user(config.requirepass)}
    if config.aclfile is None:
        return default
    try:
        users = users_of(config.aclfile.read_bytes(), str(config.aclfile))
    except OSError as failure:
        raise ConfigError(f"aclfile {config.aclfile}: {failure.strerror}", "name one that the node can read") from None
    if config.requirepass and DEFAULT in users:
        raise ConfigError(f"{config.aclfile} and requirepass both describe the user default", "leave one of them out")
    return users | default if config.requirepass else users
