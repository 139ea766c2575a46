"""`dynomite-mp backup create | list | verify | prune`."""

import threading
from typing import Any

import click

from dynomite_mp.backup import catalog
from dynomite_mp.backup.change_log import ContinuousBackup, span_of
from dynomite_mp.backup.cluster import Cluster
from dynomite_mp.backup.create import CreateOptions, Creation, record_time
from dynomite_mp.backup.location import PART_BYTES, Location, open_location
from dynomite_mp.backup.manifest import Manifest
from dynomite_mp.backup.progress import time_text
from dynomite_mp.cli.console import cluster_options, yes_option
from dynomite_mp.cli.transfer_options import (
    Run,
    access_of,
    graceful_stop,
    json_option,
    output_options,
    server_option,
    size_text,
    work_dir_option,
)


@click.group()
def backup() -> None:
    """Create, list, verify and prune backups of a cluster.

    LOCATION is a directory or s3://BUCKET/PREFIX.
    """


def summary(location: Location, manifest: Manifest) -> dict[str, Any]:
    span = span_of(location, manifest)
    return {
        "name": manifest.name,
        "time": time_text(manifest.started_ms),
        "keys": manifest.keys,
        "size_bytes": sum(file.size_bytes for file in manifest.files),
        "sources": [file.node for file in manifest.files],
        "is_stale": any(file.is_stale for file in manifest.files),
        "restorable": {"from": time_text(span[0]), "to": time_text(span[1])} if span else None,
    }


def summary_text(row: dict[str, Any]) -> str:
    text = f"{row['name']}: {row['keys']:,} keys, {size_text(row['size_bytes'])}, taken at {row['time']}"
    text += ", stale" if row["is_stale"] else ""
    span = row["restorable"]
    return f"{text}, restorable from {span['from']} to {span['to']}" if span else text


@backup.command()
@click.argument("location")
@cluster_options
@click.option("--name", help="Name of the backup. Default: the time in UTC.")
@click.option("--datacenter", help="Read this datacenter. Default: that of the contacted node.")
@click.option("--rack", help="Prefer this rack. If it is stale or fails, a note names the rack that is read.")
@click.option("--allow-stale", is_flag=True, help="If necessary, read a node that may be missing writes.")
@click.option(
    "--pause", is_flag=True, help="Pause writes until all snapshots have begun, so that they are of one moment."
)
@click.option("--follow", is_flag=True, help="Keep running, and record all later writes for `restore --at`.")
@click.option("--interval", type=click.FloatRange(0.1, 3600), default=10, show_default=True, metavar="SECONDS",
              help="With --follow: store the recorded writes this often.")  # fmt: skip
@click.option("--new-backup-hours", type=click.FloatRange(0, min_open=True), default=24, show_default=True,
              metavar="HOURS", help="With --follow: take a new backup this often.")  # fmt: skip
@click.option("--part-mib", type=click.IntRange(5, 5120), default=PART_BYTES >> 20, show_default=True, metavar="MIB",
              help="Size of an upload's parts. S3 allows 10,000 for each node's file.")  # fmt: skip
@output_options
def create(location: str, **options: Any) -> None:
    """Back up the whole cluster while it serves clients."""
    with Run(options) as run:
        place, access = open_location(location, options["part_mib"] << 20), access_of(options)
        chosen = CreateOptions(
            options["name"], options["datacenter"], options["rack"], options["allow_stale"], options["pause"],
            options["interval"] if options["follow"] else 0,
        )  # fmt: skip
        if options["follow"]:
            continuous, stop = ContinuousBackup(access, place, chosen, run.progress), threading.Event()
            with graceful_stop(stop, lambda: bool(continuous.manifests)):
                continuous.run(stop, options["new_backup_hours"] * 3600)
            manifest = continuous.manifests[-1]
        else:
            cluster = Cluster(access)
            manifest = Creation(cluster, place, chosen, run.progress).run()
            record_time(cluster, manifest.started_ms, run.progress)
        row = summary(place, manifest)
        run.finish(row, summary_text(row))


@backup.command("list")
@click.argument("location")
@json_option
def list_command(location: str, **options: Any) -> None:
    """List the backups, oldest first."""
    with Run(options) as run:
        place, rows, lines = open_location(location), [], []
        for one in catalog.list_backups(place):
            row = summary(place, one.manifest) if one.manifest else {"name": one.name, "problem": one.problem}
            rows.append(row | {"state": one.state})
            lines.append(summary_text(row) if one.manifest else f"{one.name}: {one.problem or one.state}")
        run.finish({"backups": rows}, "\n".join(lines) or f"{place.url} has no backups")


@backup.command()
@click.argument("location")
@click.argument("name", required=False)
@click.option("--deep", is_flag=True, help="Also decode every value, and load each file into a temporary server.")
@server_option
@work_dir_option
@output_options
def verify(location: str, name: str | None, **options: Any) -> None:
    """Check that a backup is complete and undamaged. Default: the newest."""
    with Run(options) as run:
        place = open_location(location)
        manifest = catalog.choose(place, name)
        catalog.verify(place, manifest, run.progress, is_deep=options["deep"])
        if options["deep"]:
            catalog.try_loading(place, manifest, options["server"], options["work_dir"], run.progress)
        row = summary(place, manifest)
        run.finish(row, f"{summary_text(row)}\nthe backup is intact")


@backup.command()
@click.argument("location")
@click.option("--keep", type=click.IntRange(min=1), required=True, metavar="N", help="Number of backups to keep.")
@click.option("--dry-run", is_flag=True, help="Only print what would be deleted.")
@click.option("--rate", type=click.IntRange(min=0), default=0, metavar="N", help="At most N files per second.")
@yes_option
@json_option
def prune(location: str, **options: Any) -> None:
    """Delete all but the newest intact backups, and incomplete ones older than a day."""
    with Run(options) as run:
        place = open_location(location)
        names = catalog.prune(place, options["keep"], run.progress, is_dry_run=options["dry_run"], confirm=run.confirm)
        verb = "would delete" if options["dry_run"] else "deleted"
        run.finish({"deleted": names, "dry_run": options["dry_run"]}, f"{verb} {', '.join(names) or 'nothing'}")
