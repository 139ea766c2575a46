"""`dynomite-mp init`: writes the files of a new cluster, or of further nodes, from a list of hosts."""

import shlex
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TextIO

import click

from dynomite_mp.cli.console import LocalDirectory, fail
from dynomite_mp.config.values import Address
from dynomite_mp.deploy import hosts as host_list
from dynomite_mp.enums import ExitCode
from dynomite_mp.errors import ConfigError
from dynomite_mp.local_cluster.addresses import PEER_PORT

INSTALLED_CONF = "/etc/dynomite-mp.yml"
DIRECTORY = click.Path(file_okay=False, path_type=Path)


@click.command()
@click.argument("entries", metavar="[HOST]...", nargs=-1)
@click.option("--hosts-file", type=click.File(encoding="utf-8-sig", errors="replace"), metavar="FILE",
              help="File with one host per line. # starts a comment.")
@click.option("--name", default="production", show_default=True, help="The setting cluster_name.")
@click.option("--racks", type=click.IntRange(min=1), metavar="N", help="Racks for hosts that name none.  [default: 3]")
@click.option("--config", "settings", multiple=True, metavar="KEY=VALUE",
              help="A setting of every node. An empty value removes the setting.")
@click.option("--sentinel", is_flag=True, help="Open port 26379 for Sentinel clients.")
@click.option("--cluster-mode", is_flag=True, help="Serve Redis Cluster clients: the setting cluster_mode.")
@click.option("--add", is_flag=True, help="Write files for further nodes of the cluster whose files are in DIR.")
@click.option("--directory", type=LocalDirectory(), default="cluster", show_default=True, metavar="DIR",
              help="Where to write the files. It must be new or empty, except with --add.")
@click.option("--secrets-dir", type=DIRECTORY, default="/etc/dynomite-mp", show_default=True, metavar="DIR",
              help="Where the secrets will be on the hosts.")  # fmt: skip
def init(
    entries: Sequence[str],
    hosts_file: TextIO | None,
    name: str,
    racks: int | None,
    settings: Sequence[str],
    sentinel: bool,
    cluster_mode: bool,
    add: bool,
    directory: Path,
    secrets_dir: Path,
) -> None:
    """Write the configurations and secrets of a new cluster, or with --add the configurations of further nodes.

    Write each host as HOST, RACK/HOST or DATACENTER/RACK/HOST. The command contacts no host.
    """
    listed = [entry for line in hosts_file or () if (entry := line.partition("#")[0].strip())]
    if any("=" not in text for text in settings):
        raise click.BadParameter("write KEY=VALUE", param_hint="--config")
    if not secrets_dir.is_absolute():
        raise click.BadParameter("write an absolute path", param_hint="--secrets-dir")
    given = dict(text.split("=", 1) for text in settings)
    given |= {"cluster_mode": "slots"} if cluster_mode else {}
    if add and (sentinel or cluster_mode or racks):
        raise click.UsageError("--add takes the cluster's own settings; leave out --sentinel, --cluster-mode, --racks")
    try:
        if add:
            files = host_list.joining_files([*entries, *listed], directory, given)
            host_list.add_files(directory, files)
            click.echo(next_steps_to_add(directory, files))
            return
        hosts = host_list.read_hosts([*entries, *listed], racks)
        files = host_list.cluster_files(hosts, name, given, secrets_dir, has_sentinel=sentinel)
        host_list.write_files(directory, files)
    except ConfigError as error:
        fail(str(error), ExitCode.CONFIG_INVALID)
    except OSError as error:
        fail(f"cannot write {error.filename or directory}: {error.strerror}", ExitCode.FAILURE)
    for host in sorted(hosts, key=lambda host: (host.datacenter, host.rack)):
        click.echo(f"{host.datacenter}/{host.rack}  {directory / host.name}.yml")
    for warning in host_list.layout_warnings(hosts):
        click.echo(f"warning: {warning}", err=True)
    click.echo(next_steps(directory, files, secrets_dir))


def next_steps_to_add(directory: Path, files: Mapping[str, str]) -> str:
    addresses = (Address(name.removesuffix(".yml"), PEER_PORT) for name in files)
    return (
        "".join(f"{directory / name}\n" for name in files)
        + "\nInstall and start each new node like the others, with the same secrets. Then, as root on a member:\n"
        + f"  dynomite-mp topology apply --conf {INSTALLED_CONF} "
        + " ".join(f"--add {shlex.quote(str(one))}" for one in addresses)
    )


def next_steps(directory: Path, files: Mapping[str, str], secrets_dir: Path) -> str:
    folder, target = host_list.SECRETS_FOLDER, shlex.quote(str(secrets_dir))
    commands = ["useradd --system --no-create-home --shell /usr/sbin/nologin dynomite-mp"]
    if any(name.startswith(f"{folder}/") for name in files):
        commands.append(f"install -D -o dynomite-mp -m 400 -t {target} {folder}/*")
    commands += [
        f"install -m 644 HOST.yml {INSTALLED_CONF}",
        f"install -m 644 {host_list.UNIT} /etc/systemd/system/",
        "systemctl enable --now dynomite-mp",
    ]
    text = f"\nInstall dynomite-mp on each host, copy {directory} there, and run these commands in it as root:\n"
    text += "".join(f"  {command}\n" for command in commands)
    if f"{folder}/password" in files:
        text += f"\nClients log in with the password in {directory / folder / 'password'}."
    return text.rstrip()
