"""Everything between the command line and the first fork: what can fail is tried here, in the foreground, with a clear
message and an exit code, and in an order in which a failure leaves nothing behind.

    configuration -> log -> directories -> locks -> listening sockets -> datastore chosen -> Boot

Not here: shared memory and forks (supervisor.py), because nothing of this may run a second time.

The locks come before the sockets, so that a second start of the same node says "locked" and not "address in use". If
the pid in a lock is dead, that supervisor was killed and its workers are draining, so the start waits for them.
"""

import logging
import os
import secrets
import time
from dataclasses import dataclass, field, replace
from pathlib import Path

from dynomite_mp import checked_files, log
from dynomite_mp.compat import stored_phase
from dynomite_mp.config import reading as configuration
from dynomite_mp.config.credentials import Credentials
from dynomite_mp.config.process_title import process_title
from dynomite_mp.config.reading import Config
from dynomite_mp.datastore import append_only, managed
from dynomite_mp.datastore.managed import ManagedStore
from dynomite_mp.enums import DataStore, ExitCode
from dynomite_mp.errors import ConfigError, DynomiteError
from dynomite_mp.ipc.segment import forget
from dynomite_mp.ipc.slab import Slab, SlabError
from dynomite_mp.node import identity, takeovers, users_in_force
from dynomite_mp.node.identity import NodeIdentity
from dynomite_mp.node.lock import Held, LockedFile
from dynomite_mp.node.paths import LIBRARIES_FILE, NodePaths, UnusableDirectory, link_directory
from dynomite_mp.supervisor import checks
from dynomite_mp.supervisor.listeners import Listeners
from dynomite_mp.supervisor.location import next_identity
from dynomite_mp.supervisor.notify import Notifier
from dynomite_mp.supervisor.process import raise_file_limit
from dynomite_mp.workers.cluster_view import MAP_FILE

_LEFTOVER_EXTRA_MS = 5_000
_LEFTOVER_POLL_S = 0.05
_PID_FILE_BYTES = 4096

logger = logging.getLogger(__name__)


class BootError(Exception):
    """The node cannot start: an exit code and what to print."""

    def __init__(self, code: ExitCode, text: str) -> None:
        super().__init__(text)
        self.code = code


@dataclass(frozen=True, slots=True)
class StartOptions:
    """The options of the command line. They override the configuration file."""

    conf: str | None = None
    pid_file: str | None = None
    output: str | None = None
    verbosity: int | None = None
    interrupt_fails: bool = False  # SIGINT ends with exit code 1, as in Netflix Dynomite


@dataclass(slots=True)
class Boot:
    """The resources that a node needs before its first fork. They are closed again if the start fails."""

    options: StartOptions
    config: Config
    paths: NodePaths
    notifier: Notifier
    listeners: Listeners
    locks: list[LockedFile] = field(default_factory=list)
    pid_file: LockedFile | None = None
    store: ManagedStore | None = None
    identity: NodeIdentity = field(default_factory=lambda: NodeIdentity(1, 1))
    credentials: Credentials = field(default_factory=Credentials)  # as at the start
    run_id: int = field(default_factory=lambda: secrets.randbits(63) | 1)  # differs between copies of one data_dir

    @property
    def lock_fds(self) -> frozenset[int]:
        """Inherited by every child, so that the locks say whether anything of the node still runs."""
        return frozenset(lock.fd for lock in self.locks)

    def close(self) -> None:
        """Close the sockets and remove the pidfile after a stop or a failed start. The lock files stay."""
        self.listeners.close()
        if self.pid_file is not None:
            self.pid_file.remove()


def read_config(options: StartOptions) -> Config:
    """The configuration file, or the defaults, under the command line. Raises BootError with every problem in it."""
    if options.conf == "":  # the defaults would choose whichever node has the default address
        raise BootError(ExitCode.CONFIG_INVALID, "--conf is empty; name the configuration file of the node")
    try:
        config = configuration.load(options.conf) if options.conf else configuration.defaults(os.environ)
    except ConfigError as error:
        raise BootError(ExitCode.CONFIG_INVALID, str(error)) from error
    return config if options.verbosity is None else replace(config, log_level=options.verbosity)


def set_up_log(options: StartOptions, config: Config) -> None:
    try:
        log.setup(
            "supervisor",
            config.log_level,
            as_json=config.log_format is configuration.LogFormat.JSON,
            node=f"{config.datacenter}/{config.rack}",
            path=options.output,
        )
    except OSError as error:
        raise BootError(ExitCode.FAILURE, f"cannot write the log to {options.output}: {error.strerror}") from error


def prepare(options: StartOptions) -> Boot:
    """Take all resources for a start. On failure, release them and raise BootError."""
    config = read_config(options)
    set_up_log(options, config)
    try:
        credentials = checks.check(config)
    except DynomiteError as error:
        raise BootError(ExitCode.CONFIG_INVALID, str(error)) from error
    listeners = Listeners(config.listen, config.dyn_listen, config.backlog)
    listeners.tls_listen = config.tls_listen if config.has_plain_listener else None
    listeners.sentinel_listen = config.sentinel_listen
    boot = Boot(options, config, NodePaths.of(config), Notifier(), listeners, credentials=credentials)
    try:
        raise_file_limit()
        warn_of_former_data_dir(config)
        boot.paths.make()
        _take_locks(boot)
        _link_runtime_dir(config)
        _heal_files(boot.paths.data_dir)
        stored_phase.prepare(boot.paths.data_dir, is_pinned=not config.has_log)
        boot.identity = next_identity(config, boot.paths.data_dir)
        users_in_force.begin(config, inherits_password=boot.identity.inherits_password)
        sweep_slabs()
        boot.listeners.bind(config.stats_listen, config.io_workers, peer_workers=1)
        if config.datastore is None:
            boot.store = _choose_store(boot)
    except Held as error:
        boot.close()
        raise BootError(ExitCode.ALREADY_RUNNING, str(error)) from error
    except DynomiteError as error:
        boot.close()
        raise BootError(ExitCode.BOOT_FAILED, str(error)) from error
    return boot


def warn_of_former_data_dir(config: Config) -> None:
    """The default data_dir is named after three settings, so a node starts empty when one of them changes."""
    own = configuration.default_data_dir(config)
    if config.data_dir != own or own.exists():
        return
    address = f".{config.dyn_listen}".replace("/", "_")
    for path in sorted(file.parent for file in own.parent.glob(f"*/{identity.FILE}")):
        if path.name.endswith(address) or path.name.startswith(f"{own.name.removesuffix(address)}."):
            logger.warning("this node starts empty in %s; if its files are those in %s, set data_dir", own, path)


def sweep_slabs() -> None:
    """Remove the shared memory of this user's dead nodes whose data directory is gone too.

    The slab of a node that may come back stays. It holds the node's last metrics, and the next start replaces it.
    """
    for name in Slab.list_mine():
        try:
            slab = Slab.open(name)
            forgotten = slab.is_stale and not Path(slab.identity["data_dir"]).exists()
        except (SlabError, KeyError, TypeError):
            continue
        if forgotten:
            forget(name)


def _heal_files(data_dir: Path) -> None:
    if checked_files.is_of_earlier_release(data_dir / identity.FILE):  # every release writes it at each start
        append_only.forget_ends(managed.directory_of(data_dir))
    own = [data_dir / name for name in (identity.FILE, takeovers.FILE, MAP_FILE, LIBRARIES_FILE)]
    for path in (*own, managed.directory_of(data_dir) / managed.RECORD_FILE):
        checked_files.heal(path, data_dir)


def _take_locks(boot: Boot) -> None:
    patience_ms = boot.config.drain_timeout_ms + _LEFTOVER_EXTRA_MS
    for path in (boot.paths.lock_file, boot.paths.runtime_lock_file):
        boot.locks.append(_lock(path, patience_ms, mode=0o600))
    boot.locks.append(LockedFile.of_directory(boot.paths.runtime_dir))
    name = boot.options.pid_file or boot.config.pid_file
    if name is not None:
        _check_pid_file(Path(name))
        boot.pid_file = _lock(Path(name).absolute(), patience_ms, mode=0o644)
        boot.locks.append(boot.pid_file)


def _link_runtime_dir(config: Config) -> None:
    """Programs that were written for the releases before 0.4.0 look below $XDG_RUNTIME_DIR."""
    former = configuration.default_runtime_dir(config, config.data_dir, prefers_session=True)
    if former != config.runtime_dir == configuration.default_runtime_dir(config, config.data_dir):
        try:
            link_directory(former, config.runtime_dir)
        except (OSError, UnusableDirectory) as error:
            logger.warning("%s cannot be linked to runtime_dir %s: %s", former, config.runtime_dir, error)


def _check_pid_file(path: Path) -> None:
    """Refuse a file with other contents, because the node overwrites it and deletes it at the end."""
    try:
        with path.open("rb") as file:
            content = file.read(_PID_FILE_BYTES).strip(b"\0 \r\n")  # a power failure can leave zeros
    except OSError:
        return  # `_lock` creates the file, or reports the error
    if content and not content.isdigit():
        raise DynomiteError(f"{path} exists and is not a pid file", "name another file with --pid-file or pid_file")


def _lock(path: Path, patience_ms: int, mode: int) -> LockedFile:
    """Lock a file; wait for the children of a supervisor that is gone. Raises Held."""
    deadline_s = time.monotonic() + patience_ms / 1000
    told = False
    while True:
        try:
            return LockedFile.acquire(path, mode)
        except Held as error:
            if _is_alive(error.pid) or time.monotonic() >= deadline_s:
                raise
            if not told:
                logger.warning("%s: its node was killed; waiting until its processes have ended", path)
                told = True
        except OSError as error:
            raise DynomiteError(f"{path} cannot be written: {error.strerror}", "choose another place for it") from error
        time.sleep(_LEFTOVER_POLL_S)


def _is_alive(pid: int) -> bool:
    """Whether the supervisor with that pid still runs. No pid (0) means: not written yet, so look again."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] not in "ZX"
    except OSError:
        return False


def _choose_store(boot: Boot) -> ManagedStore:
    if boot.config.data_store is DataStore.MEMCACHE:
        return managed.prepare_memcached(
            data_dir=boot.paths.data_dir,
            runtime_dir=boot.paths.runtime_dir,
            memory_bytes=boot.config.memcached_memory_bytes,
            threads=boot.config.io_workers * boot.config.datastore_connections,
        )
    if boot.config.is_on_disk:
        return managed.prepare_disk(boot.config, data_dir=boot.paths.data_dir, runtime_dir=boot.paths.runtime_dir)
    return managed.prepare(
        data_dir=boot.paths.data_dir,
        runtime_dir=boot.paths.runtime_dir,
        persistence=boot.config.datastore_persistence.value,
        title=process_title("datastore", boot.config),
        syncs_each=boot.config.datastore_sync_ms == 0,
        maxmemory_bytes=boot.config.datastore_maxmemory_bytes,
        eviction_policy=boot.config.datastore_eviction_policy.value,
        config_lines=boot.config.datastore_config,
    )
