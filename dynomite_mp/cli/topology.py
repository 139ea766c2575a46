"""`dynomite-mp topology`: adds and removes nodes, racks and datacenters, through the admin port of any member."""

import json
import time
from collections.abc import Callable, Sequence
from typing import Any, TypeVar
from urllib.parse import quote

import click

from dynomite_mp.cli.console import cluster_options, confirm, fail, yes_option
from dynomite_mp.cli.contact import Contact, RefusedError, ask, cluster_of, contact_of
from dynomite_mp.enums import ExitCode

POLL_S = 0.1
PROGRESS_S = 1.0
ABSENT_S = 30.0  # the node that is asked may restart while the change goes on
MB = 1 << 20

T = TypeVar("T")

json_option = click.option("--json", "as_json", is_flag=True, help="Print JSON.")


def change_options(command: Callable[..., None]) -> Callable[..., None]:
    nodes = "Give a peer address, DATACENTER/RACK or DATACENTER."
    for option in reversed((
        cluster_options,
        click.option("--add", multiple=True, metavar="ADDRESS", help="The peer address of a waiting node, or `all`."),
        click.option("--remove", multiple=True, metavar="NODES", help=f"Running nodes that are to leave. {nodes}"),
        click.option("--lost", multiple=True, metavar="NODES", help=f"Nodes that are dead for good. {nodes}"),
        click.option("--rebalance", is_flag=True, help="Give the nodes of each rack equal shares."),
        click.option(
            "--rate", type=click.IntRange(0, 10**12 - 1), metavar="BYTES_PER_S",
            help="The most that a node copies per second. 0: no limit. [default: 32 MiB]",
        ),
        json_option,
    )):  # fmt: skip
        command = option(command)
    return command


@click.group()
def topology() -> None:
    """Add and remove nodes, racks and datacenters while the cluster serves."""


@topology.command()
@change_options
def plan(as_json: bool, **options: Any) -> None:
    """Show what a change would move, and change nothing."""
    document = request(contact_of(options), "POST", f"/topology/plan/{_changes_in(options)}")
    click.echo(json.dumps(document) if as_json else plan_text(document))


@topology.command()
@change_options
@click.option("--no-wait", is_flag=True, help="Return as soon as the change has begun.")
@yes_option
def apply(as_json: bool, no_wait: bool, yes: bool, **options: Any) -> None:
    """Make a change, and show its progress. It goes on if this command is interrupted."""
    contact, text = contact_of(options), _changes_in(options)
    if options["remove"] or options["lost"]:
        confirm_removal(contact, text, is_agreed=yes)
    apply_change(contact, text, as_json=as_json, waits=not no_wait)


def confirm_removal(contact: Contact, changes: str, *, is_agreed: bool) -> None:
    def leaving(plan: dict[str, Any]) -> str:
        return ", ".join(row["address"] for row in plan["nodes"] if row["action"] in ("leaves", "lost"))

    planned = request(contact, "POST", f"/topology/plan/{changes}")
    if not planned.get("changes"):
        return
    if planned.get("refusal"):  # the cause may end before the order arrives, which nobody has confirmed
        fail(planned["refusal"], ExitCode.FAILURE)
    keys = f", which has about {planned['keys']:,} keys" if "keys" in planned else ""
    for warning in planned["warnings"]:
        click.echo(f"warning: {warning}", err=True)
    confirm(f"remove {leaving(planned)} from {cluster_name(contact)}{keys}", is_agreed=is_agreed)
    if not is_agreed and leaving(request(contact, "POST", f"/topology/plan/{changes}")) != leaving(planned):
        fail("nothing was changed, because other nodes would leave now; run the command again", ExitCode.FAILURE)


@topology.command()
@cluster_options
@json_option
def status(as_json: bool, **options: Any) -> None:
    """Show the cluster map, the progress of a change, and the nodes that wait to be added."""
    cluster_name(contact := contact_of(options))
    document = request(contact, "GET", "/topology")
    click.echo(json.dumps(document) if as_json else status_text(document))


@topology.command()
@cluster_options
def abort(**options: Any) -> None:
    """End the change that is under way, and delete the copies that it has made."""
    request(contact_of(options), "POST", "/topology/abort")
    click.echo("the change is aborted")


def _changes_in(options: dict[str, Any]) -> str:
    return changes_text(options["add"], options["remove"], options["lost"], options["rebalance"], options["rate"])


def changes_text(
    add: Sequence[str] = (), remove: Sequence[str] = (), lost: Sequence[str] = (), rebalance: bool = False,
    rate: int | None = None,
) -> str:  # fmt: skip
    parts = [f"{word}={one}" for word, own in (("add", add), ("remove", remove), ("lost", lost)) for one in own]
    parts += ["rebalance"] * rebalance
    if not parts:
        raise click.UsageError("give --add, --remove, --lost or --rebalance")
    return quote(",".join(parts if rate is None else [*parts, f"rate={rate}"]), safe="=,:")


def request(contact: Contact, method: str, path: str) -> Any:
    return answered(contact, lambda: ask(contact, method, path))


def cluster_name(contact: Contact) -> str:
    return answered(contact, lambda: cluster_of(contact))


def answered(contact: Contact, question: Callable[[], T]) -> T:
    try:
        return question()
    except OSError as error:
        fail(f"no answer at {contact.admin.address}: {error}", ExitCode.NOT_RUNNING)
    except RefusedError as error:
        fail(str(error), ExitCode.FAILURE)


def apply_change(contact: Contact, changes: str, *, as_json: bool = False, waits: bool = True) -> None:
    began_s, planned = time.monotonic(), request(contact, "POST", f"/topology/apply/{changes}")
    click.echo(json.dumps(planned) if as_json else plan_text(planned))
    if not (waits and planned["changes"]):
        return
    ended = follow(contact, sum(row["copies_keys"] for row in planned["nodes"]), quiet=as_json)
    wanted = {row["address"]: row["tokens"] for row in planned["nodes"] if row["tokens"]}
    if {row["address"]: row["tokens"] for row in ended["nodes"]} != wanted:
        fail("the change has been aborted", ExitCode.FAILURE)
    if not as_json:
        click.echo(f"done in {time.monotonic() - began_s:.1f} s")
        for row in (row for row in planned["nodes"] if row["action"] == "leaves"):
            click.echo(f"{row['address']} has left and can be stopped")


def follow(contact: Contact, keys: int, *, quiet: bool) -> Any:
    """Returns the status after the change. Prints a line whenever there is something new."""
    shown, shown_s, answered_s = "", 0.0, time.monotonic()
    while True:
        time.sleep(POLL_S)
        try:
            document = ask(contact, "GET", "/topology")
        except (OSError, RefusedError) as error:
            if time.monotonic() > answered_s + ABSENT_S:
                fail(f"no answer at {contact.admin.address}: {error}; the change goes on", ExitCode.NOT_RUNNING)
            continue
        if document["state"] == "stable":
            return document
        line, answered_s = progress(document, keys), time.monotonic()
        if line != shown and not quiet and answered_s > shown_s + PROGRESS_S:
            click.echo(line)
            shown, shown_s = line, answered_s


def progress(document: dict[str, Any], keys: int) -> str:
    line, rows = document["state"], document["nodes"]
    if line == "copying":
        line += f": {sum(row['copied_keys'] for row in rows)} of about {keys} keys"
    waiting = [f"{row['address']}: {row['waits_for']}" for row in rows if row["waits_for"]]
    more = f" (and {len(waiting) - 1} more)" if len(waiting) > 1 else ""
    if not waiting and document.get("last_pause"):
        return f"{line}; the last pause waited for {document['last_pause']}"
    return f"{line}; waiting for {waiting[0]}{more}" if waiting else line


def plan_text(document: dict[str, Any]) -> str:
    if not document["changes"]:
        return "nothing would change"
    rows = [("node", "rack", "action", "share", "copies")]
    for row in document["nodes"]:
        copies = f"{row['copies_keys']} keys, {row['copies_bytes'] / MB:.1f} MiB" if row["copies_keys"] else "-"
        shares = f"{row['share_before']:.1%} -> {row['share_after']:.1%}"
        rows.append((row["address"], f"{row['datacenter']}/{row['rack']}", row["action"], shares, copies))
    took = [] if document["seconds"] is None else [f"at this rate, the copy takes at least {document['seconds']} s"]
    refusal = [f"apply will refuse: {document['refusal']}"] if document.get("refusal") else []
    return "\n".join([*table(rows), *took, *(f"warning: {text}" for text in document["warnings"]), *refusal])


def status_text(document: dict[str, Any]) -> str:
    head = f"cluster map {document['version']}: {document['state']}" if document["version"] else "no cluster map yet"
    if document["failed_switches"]:
        head += f"; {document['failed_switches']} pauses have ended without a switch"
    if document.get("last_pause"):
        head += f"\nthe last pause waited for {document['last_pause']}"
    rows = [("node", "rack", "action", "copied", "waits for")]
    for row in document["nodes"]:
        copied = f"{row['copied_keys']} keys, {row['copied_bytes'] / MB:.1f} MiB" if row["copied_keys"] else "-"
        rack = f"{row['datacenter']}/{row['rack']}"
        rows.append((row["address"], rack, row["action"], copied, row["waits_for"] or "-"))
    others = [
        f"{row['address']} is no member: {row['state']}" + (f"; {row['waits_for']}" if "waits_for" in row else "")
        for row in document["others"]
    ]
    return "\n".join([head, *table(rows), *others, *(f"! {text}" for text in document["alerts"])])


def table(rows: Sequence[Sequence[str]]) -> list[str]:
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return ["  " + "  ".join(map(str.ljust, row, widths)).rstrip() for row in rows]
