"""What all commands share: the options that name a node, reading its configuration, and ending with an error."""

import sys
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, NoReturn, TypeVar

import click

from dynomite_mp.enums import ExitCode

if TYPE_CHECKING:
    from dynomite_mp.config.reading import Config

CONF = click.Path(dir_okay=False, path_type=str)
conf_option = click.option("--conf", "-c", type=CONF, metavar="FILE", help="Configuration file of the node.")
FILE = click.Path(exists=True, dir_okay=False)

F = TypeVar("F", bound=Callable[..., Any])


def together(*decorators: Callable[[Any], Any]) -> Callable[[F], F]:
    def decorate(function: F) -> F:
        for decorator in reversed(decorators):
            function = decorator(function)
        return function

    return decorate


cluster_options = together(
    conf_option,
    click.option("--node", "nodes", metavar="URL", multiple=True,
                 help="Admin port of a node: HOST[:PORT], after https:// for TLS. Can be repeated."),
    click.option("--user", help="ACL user. Default: the user `default`."),
    click.option("--password-file", type=FILE, help="File with the user's password. Default: requirepass."),
    click.option("--token-file", type=FILE, help="File with the admin token. Default: admin_token."),
    click.option("--cacert", type=FILE, help="CAs that sign the nodes' certificates."),
    click.option("--cert", type=FILE, help="Client certificate, if the nodes require one."),
    click.option("--key", type=FILE, help="Private key of --cert."),
)  # fmt: skip


def load(conf: str | None) -> "Config":
    """The configuration; an error in it ends the command."""
    from dynomite_mp.supervisor.boot import BootError, StartOptions, read_config

    try:
        return read_config(StartOptions(conf=conf))
    except BootError as error:
        fail(str(error), error.code)


def complain(text: str) -> None:
    click.echo(f"dynomite-mp: {text}", err=True)


def fail(text: str, code: ExitCode) -> NoReturn:
    complain(text)
    sys.exit(code)
