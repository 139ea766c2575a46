"""The command line: `dynomite-mp <command>` for one node, and both entry points.

Commands that only look at a node (status, hash, conf) never touch it; stop and reload send it a signal and nothing
else. Everything is imported inside its command: the start of a node pays for what a node needs.
"""

import contextlib
import os
import signal
import sys
import time
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, NoReturn

import click

from dynomite_mp import __version__
from dynomite_mp.cli.console import (
    CONF,
    cluster_options,
    complain,
    conf_option,
    fail,
    load,
    look,
    refuse_ambiguous_arguments,
)
from dynomite_mp.enums import ExitCode
from dynomite_mp.errors import DynomiteError
from dynomite_mp.node.lock import LOCK_NAME, holder

if TYPE_CHECKING:
    from dynomite_mp.metrics.status import NodeStatus
    from dynomite_mp.supervisor.boot import StartOptions

STOP_EXTRA_S = 70.0  # beyond drain_timeout_ms: the other workers, then the datastore
UNKNOWN_DRAIN_S = 60.0
POLL_S = 0.05
RELOAD_NS = 30_000_000_000


class Commands(click.Group):
    """The commands below, and those of other modules, which are imported when one of their commands is named."""

    elsewhere = (
        "backup", "cluster", "events", "export", "health", "home", "import", "init", "kubernetes", "recover", "repair",
        "restore", "tokens", "topology",
    )  # fmt: skip

    lenient = ("conf", "events", "hash", "health", "init", "kubernetes", "start", "status", "tokens")
    """These accept empty values, and a later option overrides an earlier one. A new command is strict by default."""

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        name, command, rest = super().resolve_command(ctx, args)
        if command is not None and name not in self.lenient and not ctx.resilient_parsing:
            refuse_ambiguous_arguments(command, ctx, rest)
        return name, command, rest

    def list_commands(self, ctx: click.Context) -> list[str]:
        return sorted([*super().list_commands(ctx), *self.elsewhere])

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in self.elsewhere:
            return super().get_command(ctx, cmd_name)
        if cmd_name == "repair":
            from dynomite_mp.cli import repair as repair_command

            return repair_command.repair
        if cmd_name == "recover":
            from dynomite_mp.cli import recover as recover_command

            return recover_command.recover
        if cmd_name == "events":
            from dynomite_mp.cli import events as events_command

            return events_command.events
        if cmd_name == "health":
            from dynomite_mp.cli import health as health_command

            return health_command.health
        if cmd_name == "topology":
            from dynomite_mp.cli import topology as topology_command

            return topology_command.topology
        if cmd_name == "home":
            from dynomite_mp.cli import home as home_command

            return home_command.home
        if cmd_name == "init":
            from dynomite_mp.cli import init as init_command

            return init_command.init
        if cmd_name == "kubernetes":
            from dynomite_mp.cli import kubernetes as kubernetes_command

            return kubernetes_command.kubernetes
        if cmd_name == "backup":
            from dynomite_mp.cli import backup as backup_command

            return backup_command.backup
        if cmd_name in ("export", "import", "restore"):
            from dynomite_mp.cli import transfer

            return transfer.COMMANDS[cmd_name]
        from dynomite_mp.cli import cluster as cluster_command

        return cluster_command.COMMANDS[cmd_name]


@click.group(cls=Commands, context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 110})
def commands() -> None:
    """A sharding and replication layer in front of Redis, Valkey and what speaks their protocol."""


# ---- start -----------------------------------------------------------------------------------------------------------


@commands.command()
@conf_option
@click.option("--test-conf", "-t", is_flag=True, help="Check the configuration and exit.")
@click.option("--pid-file", "-p", type=CONF, metavar="FILE", help="Write the pid here; locked while the node runs.")
@click.option("--output", "-o", type=CONF, metavar="FILE", help="Log to this file instead of standard error.")
@click.option("--verbosity", "-v", type=click.IntRange(0, 11, clamp=True), metavar="N", help="Log level, 0 to 11.")
@click.option("--daemonize", "-d", is_flag=True, help="Go to the background once the node serves.")
def start(
    conf: str | None,
    test_conf: bool,
    pid_file: str | None,
    output: str | None,
    verbosity: int | None,
    daemonize: bool,
) -> None:
    """Run a node in the foreground, until SIGTERM or Ctrl-C.

    Without --conf it listens on 127.0.0.1:8102 and runs a datastore of its own.
    """
    if test_conf:
        sys.exit(check_configuration(conf))
    from dynomite_mp.supervisor.boot import StartOptions

    sys.exit(start_node(StartOptions(conf, pid_file, output, verbosity), daemonize=daemonize))


def start_node(options: "StartOptions", *, daemonize: bool) -> int:
    """A whole node; the exit code."""
    report: Callable[[int], None] = lambda code: None  # noqa: E731
    if daemonize:
        from dynomite_mp.supervisor import daemon

        report = daemon.go_to_background()
    from dynomite_mp.supervisor import boot, supervisor

    # A log file takes the place of standard error before all that can fail was tried.
    terminal_fd = os.dup(2)

    def on_booted() -> None:
        os.close(terminal_fd)
        if daemonize:
            daemon.detach_output(has_log_file=options.output is not None)

    try:
        code = supervisor.run_node(options, on_booted=on_booted, on_serving=lambda: report(ExitCode.OK))
        report(code)
        return code
    except boot.BootError as error:
        complain(str(error))
        if options.output is not None:
            with contextlib.suppress(OSError):
                os.write(terminal_fd, f"dynomite-mp: {error}\n".encode())
        report(error.code)
        return error.code


# ---- looking ---------------------------------------------------------------------------------------------------------


@commands.command()
@cluster_options
@click.option("--json", "as_json", is_flag=True, help="One object for --conf or one --node, else {nodes: [...]}.")
@click.option("--watch", is_flag=True, help="Show it again and again, until Ctrl-C.")
@click.option("--interval", type=click.FloatRange(0.05, 60), default=None, help="Seconds over which rates are taken.")
@click.option("--rings", is_flag=True, help="All rings, also those that are idle.")
def status(as_json: bool, watch: bool, interval: float | None, rings: bool, **options: Any) -> None:
    """Processes, rates and rings of a node, or of all nodes.

    Without --conf or --node: all nodes of this user. For a node on this machine it reads only shared memory and /proc,
    so it answers when the node does not. With --node it asks that admin port.

    Exit code: 0 running, 5 not running, 7 its supervisor is gone, 8 its datastore hangs.
    """
    seconds, conf, remote = interval or (1.0 if watch else 0.25), options["conf"], options["nodes"]
    read = partial(look_remotely, options, seconds if watch else 0) if remote else partial(look, conf, seconds)
    if watch:
        from dynomite_mp.cli import status_watch

        status_watch.watch(read, all_rings=rings)
        return
    nodes = read()
    if as_json:
        show_json(nodes, single=len(remote) == 1 if remote else conf is not None)
    elif nodes:
        from dynomite_mp.cli.status_text import node_text

        click.echo("\n\n".join(node_text(node, all_rings=rings) for node in nodes))
    elif not remote:
        complain("no node is running" if conf is None else f"the node of {conf} is not running")
    sys.exit(ExitCode.NOT_RUNNING if len(nodes) < len(remote) else exit_code_of(nodes))


def look_remotely(options: dict[str, Any], pause_s: float) -> "list[NodeStatus]":
    """Return the status of the nodes that answer. A node that refuses the request ends the command."""
    from dynomite_mp.cli.admin_port import AdminPortError, AdminPorts
    from dynomite_mp.metrics.documents import restored
    from dynomite_mp.metrics.status import NodeStatus

    time.sleep(pause_s)
    ports, found = AdminPorts(options), []
    for index in range(len(ports)):
        try:
            found.append(restored(NodeStatus, ports.get(index, "/status")))
        except AdminPortError as error:
            if error.code is not ExitCode.NOT_RUNNING:
                fail(str(error), error.code)
            complain(str(error))
    return found


def exit_code_of(nodes: "list[NodeStatus]") -> ExitCode:
    if not nodes:
        return ExitCode.NOT_RUNNING
    if all(node.is_stale for node in nodes):
        return ExitCode.STALE
    return ExitCode.DEGRADED if any(node.has_hung_datastore for node in nodes) else ExitCode.OK


def show_json(nodes: "list[NodeStatus]", *, single: bool) -> None:
    import json

    from dynomite_mp.metrics.status import as_document

    documents = [as_document(node) for node in nodes]
    click.echo(json.dumps(documents[0] if single and documents else {"nodes": documents}, indent=2, default=str))


@commands.command("hash")
@click.argument("key")
@conf_option
def hash_command(key: str, conf: str | None) -> None:
    """Token of KEY, and the node of every rack that owns it.

    Without --conf there is no cluster to ask, and only the token is printed.
    """
    from dynomite_mp.membership.continuum import continuum_of
    from dynomite_mp.membership.token import hash_key, tagged
    from dynomite_mp.membership.view import configured_topology

    config = load(conf)
    hashed = tagged(os.fsencode(key), config.hash_tag or None)
    token = hash_key(config.hash, hashed) if hashed else 0
    click.echo(f"token {token} ({config.hash}{f' of {hashed!r}' if hashed != os.fsencode(key) else ''})")
    if conf is None:
        return
    for datacenter in configured_topology(config).datacenters:
        for rack in datacenter.racks:
            owner = rack.nodes[continuum_of(rack).owner(token)]
            tokens = ",".join(map(str, owner.tokens))
            click.echo(
                f"{rack.dc}/{rack.name}  {owner.address}  tokens {tokens}{'  this node' if owner.is_local else ''}"
            )


@commands.command()
def version() -> None:
    """Versions of dynomite-mp, Python and the datastore."""
    from dynomite_mp.datastore import managed
    from dynomite_mp.errors import StoreError

    click.echo(f"dynomite-mp {__version__}")
    click.echo(f"python {sys.version.split()[0]}")
    try:
        found = [f"{binary.label} ({binary.path})" for binary in map(managed.identify, managed.candidates(os.environ))]
    except StoreError as error:
        found = [str(error)]
    click.echo("datastore " + (", ".join(found) or "none found"))


@commands.command()
def secret() -> None:
    """Print 32 random bytes as text, for cluster_key or a password."""
    import secrets

    click.echo(secrets.token_hex(32))


@commands.group()
def conf() -> None:
    """Configuration files."""


@conf.command("check")
@click.argument("file", type=CONF)
def conf_check(file: str) -> None:
    """Everything that is wrong with FILE, by line and column.

    Exit code: 3 if anything is.
    """
    sys.exit(check_configuration(file))


@conf.command("describe")
def conf_describe() -> None:
    """A configuration file with every key, explained."""
    from dynomite_mp.config import reading as config

    click.echo(config.describe(), nl=False)


def check_configuration(file: str | None) -> ExitCode:
    from dynomite_mp.supervisor.checks import check

    config = load(file)
    for note in config.notes:
        click.echo(f"note: {note}")
    try:
        check(config)
    except DynomiteError as problem:
        fail(str(problem), ExitCode.CONFIG_INVALID)
    click.echo(f"{file or 'the default configuration'} is valid")
    return ExitCode.OK


# ---- orders ----------------------------------------------------------------------------------------------------------


@commands.command()
@conf_option
@click.option("--pid-file", "-p", type=CONF, metavar="FILE", help="Pidfile of the node.")
@click.option("--force", is_flag=True, help="Do not wait for requests in flight.")
@click.option("--timeout", type=click.FloatRange(min=0), default=None, help="Seconds to wait for the end of the node.")
def stop(conf: str | None, pid_file: str | None, force: bool, timeout: float | None) -> None:
    """Drain and stop a node.

    Waits until the last of its processes is gone.
    """
    lock, drain_s = lock_of(conf, pid_file)
    pid = running_pid(lock)
    send(pid, signal.SIGTERM)
    if force:
        time.sleep(POLL_S)  # two signals that are pending together are one
        send(pid, signal.SIGTERM)
    deadline_s = time.monotonic() + (drain_s + STOP_EXTRA_S if timeout is None else timeout)
    while holder(lock) is not None:
        if time.monotonic() >= deadline_s:
            fail(f"the node with pid {pid} has not ended yet", ExitCode.FAILURE)
        time.sleep(POLL_S)


@commands.command("reload")
@conf_option
@click.option("--pid-file", "-p", type=CONF, metavar="FILE", help="Pidfile of the node.")
def reload_command(conf: str | None, pid_file: str | None) -> None:
    """Let a node read its configuration and reopen its log.

    Prints each changed setting, and whether it needs a restart. A process that was given up is tried again.

    Exit code: 3 if the file or a certificate has an error. The node then goes on as it was.
    """
    from dynomite_mp.node import reload_result

    pid = running_pid(lock_of(conf, pid_file)[0])
    told = next((node.identity for node in look(conf, 0.0) if node.supervisor_pid == pid), {})
    sent_ns = time.monotonic_ns()
    send(pid, signal.SIGHUP)
    if not told.get("reports_reloads"):  # an earlier release
        click.echo("the node's log says what has changed")
        return
    while not (result := reload_result.read(Path(str(told["runtime_dir"])))) or not (
        sent_ns <= result.begun_ns <= time.monotonic_ns()  # a file from before a reboot may have any time
    ):
        if time.monotonic_ns() > sent_ns + RELOAD_NS:
            fail(f"the node with pid {pid} has not reported the reload; see its log", ExitCode.FAILURE)
        time.sleep(POLL_S)
    if result.failed:
        fail("\n".join(result.lines), ExitCode.CONFIG_INVALID)
    click.echo("\n".join(result.lines))


def lock_of(conf: str | None, pid_file: str | None) -> tuple[Path, float]:
    """The file that is locked while the node runs, and its drain time-out.

    Without --conf it is the node that was started without --conf, else the only node there is.
    """
    from dynomite_mp.ipc.slab import Slab
    from dynomite_mp.metrics import status as reading
    from dynomite_mp.node.paths import NodePaths

    config = load(conf)
    drain_s = config.drain_timeout_ms / 1000
    if pid_file is not None:
        if conf is not None and (pid := holder(Path(pid_file))):
            for node in look(None, 0.0):
                if not node.is_stale and holder(Path(str(node.identity["data_dir"])) / LOCK_NAME) == pid:
                    refuse_other_cluster(conf, config.cluster_names, node.identity)
        return Path(pid_file), drain_s
    name = reading.find(config)
    told = Slab.open(name).identity if name else {}
    lock = Path(told.get("data_dir") or NodePaths.of(config).data_dir) / LOCK_NAME
    if conf is not None and holder(lock) is not None:
        refuse_other_cluster(conf, config.cluster_names, told)
    if conf is not None or holder(lock) is not None:
        return lock, drain_s
    nodes = [node for node in look(None, 0.0) if not node.is_stale]
    if not nodes:
        fail("no node is running", ExitCode.NOT_RUNNING)
    if len(nodes) > 1:
        names = "\n".join(f"  --conf {node.identity.get('conf') or '?'}  {node.name}" for node in nodes)
        fail(f"several nodes are running; say which:\n{names}", ExitCode.USAGE)
    return Path(str(nodes[0].identity["data_dir"])) / LOCK_NAME, UNKNOWN_DRAIN_S


def refuse_other_cluster(conf: str, names: tuple[str, ...], told: Mapping[str, Any]) -> None:
    """Files of two clusters may have the same addresses. The node's own file may have been given another name."""
    own_file = told.get("conf") or ""
    is_own_file = own_file and Path(own_file).resolve() == Path(conf).resolve()
    if any(names) and set(names).isdisjoint(told.get("cluster_names", names)) and not is_own_file:
        fail(
            f"--conf is for the cluster {max(names)!r}, but the running node was started with "
            f"{own_file or 'no file'}, and not with that cluster_name; give the file of that node",
            ExitCode.FAILURE,
        )


def running_pid(lock: Path) -> int:
    pid = holder(lock)
    if pid is None:
        fail("the node is not running", ExitCode.NOT_RUNNING)
    return pid


def send(pid: int, number: signal.Signals) -> None:
    try:
        os.kill(pid, number)
    except ProcessLookupError:
        if number is signal.SIGHUP:
            fail(f"the supervisor (pid {pid}) is gone; its processes are draining", ExitCode.STALE)
    except PermissionError:
        fail(f"the node with pid {pid} belongs to another user", ExitCode.FAILURE)


# ---- entry points ----------------------------------------------------------------------------------------------------


def main() -> NoReturn:
    """Entry point `dynomite-mp`."""
    commands(prog_name="dynomite-mp")
    sys.exit(ExitCode.OK)


def dynomite_main() -> NoReturn:
    """Entry point `dynomite`: the command line of C Dynomite."""
    from dynomite_mp.cli.c_dynomite import run

    sys.exit(run(sys.argv[1:], start_node))
