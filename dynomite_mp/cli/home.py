"""`dynomite-mp home`: shows and moves the home datacenters, by way of a running node's admin port."""

import json
import time
from typing import Any
from urllib.parse import quote

import click

from dynomite_mp.cli.console import cluster_options, confirm, fail, yes_option
from dynomite_mp.cli.contact import contact_of
from dynomite_mp.cli.topology import cluster_name, request
from dynomite_mp.enums import ExitCode

POLL_S = 0.1
ORDER_AGAIN_S = 2.0  # a shard may have had no leader


@click.group()
def home() -> None:
    """Show or move the datacenters that order chosen keys (the setting `homes`)."""


@home.command("list")
@cluster_options
@click.option("--json", "as_json", is_flag=True, help="Print the homes as JSON.")
def list_homes(as_json: bool, **options: Any) -> None:
    """Print each rule with its current home."""
    cluster_name(contact := contact_of(options))
    homes = request(contact, "GET", "/homes")["homes"]
    click.echo(json.dumps(homes) if as_json else "\n".join(f"{one['rule']}: {one['datacenter']}" for one in homes))


@home.command()
@click.argument("rule")
@click.argument("datacenter")
@cluster_options
@click.option("--force", is_flag=True, help="Do not ask the old home. Use it only if that datacenter is lost.")
@click.option("--wait", "wait_s", default=15.0, show_default=True, metavar="SECONDS", help="How long to wait.")
@yes_option
def move(rule: str, datacenter: str, force: bool, wait_s: float, yes: bool, **options: Any) -> None:
    """Make DATACENTER the home of RULE, such as "database 1" or "streams"."""
    name = cluster_name(contact := contact_of(options))
    rules = [one["rule"] for one in request(contact, "GET", "/homes")["homes"]]
    if rule not in rules:
        fail(f"{rule!r} is no rule of `homes`; choose from: {', '.join(rules)}", ExitCode.FAILURE)
    if force:
        step = f"make {datacenter} the home of {rule} in {name}, without the old home's last writes"
        confirm(step, is_agreed=yes)
    number, end_s, order_s = rules.index(rule), time.monotonic() + wait_s, 0.0
    while (homes := request(contact, "GET", "/homes")["homes"][number]["datacenter"]) != datacenter:
        if time.monotonic() > end_s:
            advice = "see dynomite-mp status" if force else "if the old home is lost, add --force"
            if not force and ", " in homes:
                advice = f"its keys are in {homes}; move it to one of them when all their nodes run, or {advice}"
            fail(f"the home of {rule} has not moved within {wait_s:g} s; {advice}", ExitCode.FAILURE)
        if time.monotonic() > order_s:
            order_s = time.monotonic() + ORDER_AGAIN_S
            request(contact, "POST", f"/homes/{'force' if force else 'move'}/{number}/{quote(datacenter, safe='')}")
        time.sleep(POLL_S)
    click.echo(f"{rule}: {datacenter}")
