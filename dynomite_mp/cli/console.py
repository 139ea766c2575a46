"""What all commands share: the options that name a node, reading its configuration and status, and error exits."""

import sys
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import TYPE_CHECKING, Any, NoReturn, TypeVar

import click

from dynomite_mp.enums import ExitCode

if TYPE_CHECKING:
    from dynomite_mp.config.reading import Config
    from dynomite_mp.metrics.status import NodeStatus

CONF = click.Path(dir_okay=False, path_type=str)
conf_option = click.option("--conf", "-c", type=CONF, metavar="FILE", help="Configuration file of the node.")
yes_option = click.option("--yes", "-y", is_flag=True, help="At a terminal, do not ask before deleting or overwriting.")
FILE = click.Path(exists=True, dir_okay=False)
CHECKED_AS_SETTINGS = ("conf", "hash_tag")

F = TypeVar("F", bound=Callable[..., Any])


class LocalDirectory(click.Path):
    """Expands a leading `~`, which a shell leaves alone in quotes and after `--option=`."""

    def __init__(self) -> None:
        super().__init__(file_okay=False, path_type=Path)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        try:
            path = Path(value).expanduser() if str(value).startswith("~") else value
        except RuntimeError:
            self.fail(f"{value} names the home directory of an unknown user", param, ctx)
        return super().convert(path, param, ctx)


def together(*decorators: Callable[[Any], Any]) -> Callable[[F], F]:
    def decorate(function: F) -> F:
        for decorator in reversed(decorators):
            function = decorator(function)
        return function

    return decorate


cluster_options = together(
    conf_option,
    click.option("--node", "nodes", metavar="URL", multiple=True,
                 help="Admin port of a node: HOST[:PORT], after https:// for TLS. Can be repeated."
                      " Beside it, --conf only supplies credentials."),
    click.option("--user", help="ACL user. Default: the user `default`."),
    click.option("--password-file", type=FILE, help="File with the user's password. Default: requirepass."),
    click.option("--token-file", type=FILE, help="File with the admin token. Default: admin_token."),
    click.option("--cacert", type=FILE, help="CAs that sign the nodes' certificates."),
    click.option("--cert", type=FILE, help="Client certificate, if the nodes require one."),
    click.option("--key", type=FILE, help="Private key of --cert."),
)  # fmt: skip


def refuse_ambiguous_arguments(command: click.Command, parent: click.Context, words: list[str]) -> None:
    """Raise UsageError for an empty value, and for a repeated option with one value.

    An unset shell variable would select a default or the current directory, and click uses only the last value.
    """
    context = click.Context(command, parent, command.name, resilient_parsing=True)
    values, rest, given = command.make_parser(context).parse_args(list(words))
    for option in given:
        if isinstance(option, click.Option) and not (option.multiple or option.is_flag) and given.count(option) > 1:
            raise click.UsageError(f"{option.opts[0]} can be given only once", context)
        value = values.get(option.name or "")
        if option.name not in CHECKED_AS_SETTINGS and "" in (value if isinstance(value, list | tuple) else [value]):
            name = option.opts[0] if isinstance(option, click.Option) else option.human_readable_name
            raise click.UsageError(f"{name} is empty", context)
    if rest and isinstance(command, click.Group) and (inner := command.get_command(context, rest[0])):
        refuse_ambiguous_arguments(inner, context, rest[1:])


def load(conf: str | None) -> "Config":
    """The configuration; an error in it ends the command."""
    from dynomite_mp.supervisor.boot import BootError, StartOptions, read_config

    try:
        return read_config(StartOptions(conf=conf))
    except BootError as error:
        fail(str(error), error.code)


def is_confirmed(*, is_agreed: bool) -> bool:
    """Ask whether to go on with the announced step. A script has agreed by an option such as --replace."""
    is_terminal = all(stream is not None and stream.isatty() for stream in (sys.stdin, sys.stderr))
    try:
        return is_agreed or not is_terminal or click.confirm("Go on?", err=True)
    except click.Abort:
        return False


def confirm(step: str, *, is_agreed: bool) -> None:
    """Announce a step that deletes or overwrites. At a terminal, end the command unless the user agrees."""
    click.echo(f"about to {step}", err=True)
    if not is_confirmed(is_agreed=is_agreed):
        fail("cancelled; nothing was changed", ExitCode.FAILURE)


def complain(text: str) -> None:
    click.echo(f"dynomite-mp: {text}", err=True)


def fail(text: str, code: ExitCode) -> NoReturn:
    complain(text)
    sys.exit(code)


def look(conf: str | None, interval_s: float) -> "list[NodeStatus]":
    """Return the status of the node with this configuration, or of all nodes on this machine."""
    from dynomite_mp.ipc.slab import SlabError
    from dynomite_mp.metrics import status as reading

    names: Iterable[str] = reading.find_all()
    if conf is not None:
        name = reading.find(load(conf))
        names = [name] if name else []
    found = []
    for name in names:
        try:
            found.append(reading.collect(name, interval_s))
        except SlabError as error:  # ended meanwhile, or made by another version
            complain(str(error))
    return found
