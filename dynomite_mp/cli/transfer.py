"""`dynomite-mp restore`, `import` and `export`."""

import contextlib
import os
import tempfile
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import click

from dynomite_mp.backup import catalog
from dynomite_mp.backup.cluster import Cluster
from dynomite_mp.backup.create import CreateOptions, Creation
from dynomite_mp.backup.export import export
from dynomite_mp.backup.importer import CutOver, Importer
from dynomite_mp.backup.load import Loader, LoadOptions, Outcome, import_file
from dynomite_mp.backup.location import Directory, local_path, open_location
from dynomite_mp.backup.progress import Problems, time_text
from dynomite_mp.backup.restore import Backup, refuse_newer_backup, restore
from dynomite_mp.backup.source import endpoint_of
from dynomite_mp.backup.target import open_target
from dynomite_mp.cli.console import FILE, cluster_options, together, yes_option
from dynomite_mp.cli.transfer_options import (
    Moment,
    Options,
    Run,
    access_of,
    graceful_stop,
    output_options,
    secret_in,
    server_option,
    tls_context,
    work_dir_option,
)
from dynomite_mp.errors import BackupError

LEVELS: Final = ("DC_ONE", "DC_QUORUM", "DC_SAFE_QUORUM", "DC_EACH_SAFE_QUORUM")

selection_options = together(
    click.option("--database", type=click.IntRange(0, 15), metavar="N", help="Only the keys of this database."),
    click.option("--match", metavar="PATTERN", help="Only the keys that match, as in SCAN."),
    click.option("--drop-field-expiries", is_flag=True, help="Make expiring hash fields permanent."),
    work_dir_option,
)
writing_options = together(
    cluster_options,
    selection_options,
    click.option("--replace", is_flag=True, help="First delete the cluster's keys, or those that are selected."),
    click.option("--merge", is_flag=True, help="Keep the cluster's keys, and overwrite those with the same names."),
    yes_option,
    click.option("--dry-run", is_flag=True, help="Make all checks and count the keys, and change nothing."),
    click.option("--restart", is_flag=True, help="Begin again instead of resuming an interrupted run."),
    click.option("--verify", is_flag=True, help="Afterwards, compare every key's value and expiry."),
    click.option("--verify-only", is_flag=True, help="Compare, and write nothing."),
    click.option("--consistency", type=click.Choice(LEVELS, case_sensitive=False), default="DC_QUORUM",
                 show_default=True, help="Consistency level of the writes."),
)  # fmt: skip
at_option = together(
    click.option("--at", type=Moment(), help="The state at this time, from a backup taken with --follow."),
    click.option("--allow-stale", is_flag=True, help="Accept a time at which the recorded nodes may have been stale."),
)


def refuse_together(options: Options, *names: str) -> None:
    given = [f"--{name.replace('_', '-')}" for name in names if options[name] not in (None, False)]
    if len(given) > 1:
        raise click.UsageError(f"{' and '.join(given)} cannot be combined")


def load_options(options: Options) -> LoadOptions:
    return LoadOptions(
        database=options["database"],
        pattern=None if options["match"] is None else os.fsencode(options["match"]),
        replaces=options.get("replace", False),
        merges=options.get("merge", False),
        restarts=options.get("restart", False),
        drops_field_expiries=options["drop_field_expiries"],
        writes=not (options.get("verify_only") or options.get("dry_run")),
        verifies=bool(options.get("verify") or options.get("verify_only")),
        work_dir=options["work_dir"],
    )


@contextlib.contextmanager
def loader_of(options: Options, run: Run) -> Iterator[Loader]:
    cluster = Cluster(access_of(options))
    if cluster.settings.get("is_outside") and len(cluster.members) == 1:
        raise BackupError(
            f"{cluster.contact.address} is no member of its cluster, or serves no keys",
            "name another node with --node or --conf, or see `dynomite-mp status` at that one",
        )
    with contextlib.closing(open_target(cluster, options["consistency"], run.progress)) as target:
        yield Loader(target, load_options(options), run.progress, run.confirm)


def report(run: Run, outcome: Outcome, verb: str, **more: object) -> None:
    """An empty `verb` means that nothing was to be written."""
    expired = f"; {outcome.expired:,} had expired" if outcome.expired else ""
    lines = [f"{verb} {outcome.written:,} keys{expired}"] if verb else []
    lines += listed("not written", outcome.failed)
    if outcome.compared is not None:
        lines.append(f"compared {outcome.compared:,} keys: {outcome.differences.count:,} differ")
        lines += listed("differs", outcome.differences)
    problems = [f"{outcome.failed.count:,} keys were not written"] * bool(outcome.failed.count)
    problems += [f"{outcome.differences.count:,} keys differ"] * bool(outcome.differences.count)
    result = {
        **more, "written": outcome.written, "expired": outcome.expired, "resumed": outcome.is_resumed,
        "failed": outcome.failed.count, "failed_keys": outcome.failed.first, "compared": outcome.compared,
        "different": outcome.differences.count, "different_keys": outcome.differences.first,
    }  # fmt: skip
    run.finish(result, "\n".join(lines), " and ".join(problems))


def listed(title: str, problems: Problems) -> list[str]:
    more = problems.count - len(problems.first)
    return [f"{title}: {text}" for text in (*problems.first, *[f"{more:,} more"] * bool(more))]


@click.command("restore")
@click.argument("location")
@click.argument("name", required=False)
@at_option
@server_option
@writing_options
@click.option("--shift-expiry", is_flag=True, help="Give each key the time to live that it had in the backup.")
@output_options
def restore_command(location: str, name: str | None, **options: Any) -> None:
    """Write a backup into a running cluster of any topology.

    LOCATION is a directory or s3://BUCKET/PREFIX. Without NAME, the newest backup is restored. After an interruption,
    run the same command again to resume.
    """
    refuse_together(options, "replace", "merge", "verify_only")
    refuse_together(options, "dry_run", "verify", "verify_only")
    refuse_together(options, "shift_expiry", "at", "verify_only")
    with Run(options) as run, loader_of(options, run) as loader:
        place = open_location(location)
        manifest = catalog.choose(place, name, options["at"], allows_stale=options["allow_stale"])
        if name is None and options["at"] is None and not options["verify_only"]:
            refuse_newer_backup(place, manifest, loader)
        backup = Backup(place, manifest, options["at"], options["server"])
        outcome = restore(backup, loader, shifts_expiry=options["shift_expiry"])
        verb = "" if options["verify_only"] else "would restore" if options["dry_run"] else "restored"
        what = f"{backup.manifest.name} at {time_text(options['at'])}" if options["at"] else backup.manifest.name
        report(run, outcome, verb and f"{what}: {verb}", name=backup.manifest.name)


@click.command("import")
@click.argument("source")
@click.option("--until-idle", type=click.FloatRange(min=0), metavar="SECONDS",
              help="Finish when the source has had no write for this long. 0: as soon as it is copied.")  # fmt: skip
@click.option("--source-password-file", type=FILE, help="File with the source's password.")
@click.option("--source-cacert", type=FILE, help="CAs that sign the source's certificate.")
@click.option("--source-cert", type=FILE, help="Client certificate, if the source requires one.")
@click.option("--source-key", type=FILE, help="Private key of --source-cert.")
@writing_options
@output_options
def import_command(source: str, **options: Any) -> None:
    """Copy an RDB file, a Redis, a Valkey or a Redis Cluster into the cluster.

    SOURCE is a file, redis://[USER:PASSWORD@]HOST[:PORT], rediss://... for TLS, or unix:///PATH.

    From a server, the command goes on to follow its writes. To cut over, stop the writers and press Ctrl-C once: the
    command applies the last writes and exits. If it is killed, run the same command again to resume.
    """
    refuse_together(options, "replace", "verify_only")
    refuse_together(options, "replace", "merge")
    refuse_together(options, "dry_run", "verify", "verify_only")
    with Run(options) as run, loader_of(options, run) as loader:
        if "://" in source:
            tls_files = options["source_cacert"], options["source_cert"], options["source_key"]
            endpoint = endpoint_of(source, secret_in(options["source_password_file"]), lambda: tls_context(*tls_files))
            is_following = threading.Event()
            cut_over = CutOver(idle_s=options["until_idle"], on_following=is_following.set)
            with graceful_stop(cut_over.requested, is_following.is_set):
                outcome = Importer(endpoint, loader, cut_over).run()
        else:
            outcome = import_file(local_path(source), loader)
        report(run, outcome, "" if options["verify_only"] else "would import" if options["dry_run"] else "imported")


@click.command("export")
@click.argument("arguments", nargs=-1, required=True, metavar="[LOCATION [NAME]] FILE")
@at_option
@server_option
@cluster_options
@selection_options
@click.option("--native", is_flag=True, help="Keep the datastore's own format. Only that kind of server loads it.")
@click.option("--overwrite", is_flag=True, help="Replace FILE if it exists.")
@output_options
def export_command(arguments: tuple[str, ...], **options: Any) -> None:
    """Write the cluster's keys, or a backup's, to one RDB file.

    Redis from 7.0 on and Valkey load the file. If FILE ends in .gz, it is compressed.
    """
    *origin, file = arguments
    if len(origin) > 2 or (options["at"] is not None and not origin):
        raise click.UsageError("give FILE for the running cluster, or LOCATION [NAME] FILE for a backup and for --at")
    with Run(options) as run, contextlib.ExitStack() as stack:
        path = local_path(file)
        if path.exists() and not (options["overwrite"] and path.is_file()):
            raise BackupError(f"{path} exists already", "name a new file, or give --overwrite")
        if catalog.is_part_of_backup(path):
            raise BackupError(f"{path} is a file of a backup", "name another file")
        if not path.parent.is_dir():
            raise BackupError(f"the directory {path.parent} does not exist")
        if origin:
            place = open_location(origin[0])
            name = origin[1] if origin[1:] else None
            if name is None and file.rstrip("/") in place.folders():
                raise BackupError(f"{file} is the name of a backup, so FILE is missing", "add the file to write")
            manifest = catalog.choose(place, name, options["at"], allows_stale=options["allow_stale"])
        else:
            place = Directory(
                Path(stack.enter_context(tempfile.TemporaryDirectory(prefix=".export-", dir=path.parent)))
            )
            chosen = CreateOptions(allows_stale=options["allow_stale"])
            manifest = Creation(Cluster(access_of(options)), place, chosen, run.progress).run()
        backup = Backup(place, manifest, options["at"], options["server"])
        outcome = export(
            backup, path, load_options(options), run.progress,
            is_native=options["native"], overwrites=options["overwrite"],
        )  # fmt: skip
        report(run, outcome, f"{path}: exported", file=str(path))


COMMANDS: Final = {"restore": restore_command, "import": import_command, "export": export_command}
