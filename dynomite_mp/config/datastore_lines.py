"""The lines of `datastore_config`, which the managed Valkey or Redis gets as if they stood in its redis.conf."""

import shlex
from collections.abc import Iterable
from typing import Final

from dynomite_mp.config.values import INVALID, InvalidValue

_PRIVATE: Final = "the datastore listens only on the node's private socket"
_FILES: Final = "the node keeps the datastore's files in data_dir"
_SUPERVISED: Final = "the node supervises the datastore"
_REPLICATED: Final = "the nodes replicate the keys themselves"
_LOGIN: Final = "clients log in at the node; use requirepass or aclfile"
SET_BY_NODE: Final = {
    **dict.fromkeys(("port", "bind", "tls-port", "unixsocket", "unixsocketperm", "timeout"), _PRIVATE),
    **dict.fromkeys(("dir", "logfile", "dbfilename", "appendfilename", "appenddirname"), _FILES),
    **dict.fromkeys(("daemonize", "supervised", "pidfile"), _SUPERVISED),
    **dict.fromkeys(("replicaof", "slaveof", "cluster-enabled", "sentinel"), _REPLICATED),
    **dict.fromkeys(("min-replicas-to-write", "min-slaves-to-write"), "use write_consistency"),
    **dict.fromkeys(("requirepass", "aclfile", "user", "rename-command"), _LOGIN),
    **dict.fromkeys(("save", "appendonly"), "use datastore_persistence"),
    "appendfsync": "use datastore_sync_ms",
    "maxmemory": "use datastore_maxmemory_bytes",
    "maxmemory-policy": "use datastore_eviction_policy",
    "databases": "use databases",
    "include": "write the lines themselves",
}


def read_line(text: str) -> str:
    arguments_of(text)
    return text


def arguments_of(line: str) -> list[str]:
    """Return the arguments of the server's command line for one line. Raise InvalidValue."""
    try:
        words = shlex.split(line)
    except ValueError as problem:
        raise InvalidValue(INVALID, str(problem).lower()) from None
    if len(words) < 2 or any(word.startswith("--") for word in words) or not line.isprintable():
        raise InvalidValue(INVALID, "write one line of redis.conf, such as: hash-max-listpack-entries 256")
    name = words[0].lower()
    if name in SET_BY_NODE:
        raise InvalidValue(f"cannot set {name}", SET_BY_NODE[name])
    return [f"--{name}", *words[1:]]


def value_of(lines: Iterable[str], name: str) -> str:
    """Return the value that the lines give a setting, or an empty text. The last line counts, as in redis.conf."""
    return {words[0]: " ".join(words[1:]) for words in map(arguments_of, lines)}.get(f"--{name}", "")
