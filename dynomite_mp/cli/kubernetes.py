"""`dynomite-mp kubernetes`: the commands that the pods and jobs of the Helm chart run."""

import contextlib
import signal
from collections.abc import Iterator
from pathlib import Path

import click

from dynomite_mp.cli.console import fail
from dynomite_mp.config.credentials import trusting
from dynomite_mp.deploy.pods import Pods
from dynomite_mp.deploy.release import Release
from dynomite_mp.deploy.rollout import Rollout
from dynomite_mp.enums import ExitCode
from dynomite_mp.errors import ConfigError, DynomiteError
from dynomite_mp.local_cluster.layout import conf_text

FILE = click.Path(exists=True, dir_okay=False, path_type=Path)
release_option = click.option(
    "--release", envvar="RELEASE", required=True, metavar="JSON", help="The release's layout and settings."
)
token_option = click.option("--token-file", type=FILE, required=True, help="File with the admin token.")
ca_option = click.option("--cacert", type=FILE, help="CAs that sign the nodes' certificates.")


@click.group()
def kubernetes() -> None:
    """Commands that the Helm chart runs in its pods."""


@kubernetes.command()
@release_option
@click.option("--initial-layout", envvar="INITIAL_LAYOUT", required=True, metavar="JSON", help="The first layout.")
@click.option("--pod", required=True, metavar="NAME", help="Name of the pod.")
@click.argument("file", type=click.Path(dir_okay=False, path_type=Path))
def configure(release: str, initial_layout: str, pod: str, file: Path) -> None:
    """Write the configuration of one pod to FILE."""
    with reported():
        current = Release.parse(release)
        file.write_text(conf_text(current.settings_of(pod, current.with_layout(initial_layout))))


@kubernetes.command()
@release_option
@token_option
@ca_option
def prepare(release: str, token_file: Path, cacert: Path | None) -> None:
    """Before an upgrade: check the new settings, and remove the nodes that it deletes."""
    with reported():
        wanted = Release.parse(release)
        wanted.settings_of(next(iter(wanted.hosts)), wanted)
        click.echo("the settings are valid")
        rollout_of(wanted, token_file, cacert).remove_nodes()


@kubernetes.command()
@release_option
@token_option
@ca_option
def rollout(release: str, token_file: Path, cacert: Path | None) -> None:
    """After an upgrade: restart the outdated pods one rack at a time, and add new nodes."""
    with reported():
        rollout_of(Release.parse(release), token_file, cacert).run()


def rollout_of(release: Release, token_file: Path, cacert: Path | None) -> Rollout:
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # process 1 ignores a signal that has no handler
    pods = Pods(release, token_file.read_text().strip(), trusting(cacert))
    return Rollout(release, pods, click.echo)


@contextlib.contextmanager
def reported() -> Iterator[None]:
    try:
        yield
    except ConfigError as error:
        fail(str(error), ExitCode.CONFIG_INVALID)
    except (DynomiteError, OSError) as error:
        fail(str(error), ExitCode.FAILURE)
