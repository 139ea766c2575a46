"""`dynomite-mp recover`: shows why shards or a topology change are stuck, and passes on what the operator decides."""

import json
import os
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import quote

import click

from dynomite_mp.cli.console import cluster_options, confirm, fail, load, yes_option
from dynomite_mp.cli.contact import Contact, contact_of
from dynomite_mp.cli.topology import cluster_name, request
from dynomite_mp.enums import ExitCode
from dynomite_mp.errors import DynomiteError
from dynomite_mp.membership.view import configured_topology
from dynomite_mp.node.identity import allow_move, last_start
from dynomite_mp.node.lock import LockedFile
from dynomite_mp.node.paths import NodePaths
from dynomite_mp.supervisor.checks import check_owner
from dynomite_mp.workers.cluster_view import read_stored
from dynomite_mp.workers.io.log.files import mark_as_copies

if TYPE_CHECKING:
    from dynomite_mp.config.reading import Config

POLL_S: Final = 0.25
SET_ASIDE: Final = """{node} has set aside old writes in {path}
  send that file to a client port, and then delete it: gives up any later writes of those keys
  only delete it: gives up the old writes"""
CONFLICTS: Final = """{node} has set aside old writes in {path}
  most of those values may be outdated: load that file into a separate Redis, copy what you need, and delete it"""
DAMAGED: Final = """{node} has found its outbox damaged, so SETs that it acknowledged just before it stopped may be lost
  {path} has the outbox's bytes: check the keys that `strings` shows in that file, and delete it"""
ADVICE_BY_SUFFIX: Final = {"conflicts": CONFLICTS, "damaged": DAMAGED}

Document = dict[str, Any]


@click.command()
@cluster_options
@click.option("--lost", metavar="NODES", multiple=True,
              help="Stop waiting for these nodes, given as HOST or HOST:PORT with commas between them.")  # fmt: skip
@click.option("--elect", metavar="NODE", help="Prefer this node's keys in the shards that offer it as a choice.")
@click.option("--accept-loss", is_flag=True, help="End the warning that an election has lost writes.")
@click.option("--restored", is_flag=True,
              help="Before this machine's node starts: its disk was rolled back to a snapshot.")  # fmt: skip
@click.option("--moved", is_flag=True,
              help="Before this machine's node starts: it replaces the original of its data_dir.")  # fmt: skip
@click.option("--json", "as_json", is_flag=True, help="Print the state as JSON.")
@click.option("--wait", "wait_s", default=30.0, show_default=True, metavar="SECONDS", help="How long to wait.")
@yes_option
def recover(
    lost: tuple[str, ...], elect: str | None, accept_loss: bool, restored: bool, as_json: bool,
    moved: bool, wait_s: float, yes: bool, **options: Any,
) -> None:  # fmt: skip
    """Show stuck shards and topology changes, what they wait for, and what each choice gives up. Then choose."""
    if not all(name.strip() for nodes in (*lost, elect) if nodes is not None for name in nodes.split(",")):
        raise click.UsageError("the name of a node is empty; give HOST or HOST:PORT")
    if sum(map(bool, (lost, elect, accept_loss, restored, moved))) > 1:
        raise click.UsageError("give only one of --lost, --elect, --accept-loss, --restored and --moved")
    if options["nodes"] and (restored or moved):
        raise click.UsageError("--restored and --moved change this machine's data_dir, so give --conf without --node")
    if restored:
        _mark_restored(load(options["conf"]))
        return
    if moved:
        _allow_move(load(options["conf"]), is_agreed=yes)
        return
    name = cluster_name(contact := contact_of(options))
    if lost or elect:
        verb, nodes = ("lost", ",".join(lost)) if lost else ("elect", elect or "")
        path = f"{verb}/{quote(nodes, safe=',:')}"
        named = set(request(contact, "GET", f"/recover/check/{path}")["nodes"])
        step = f"give up the writes that are only at {nodes}" if lost else f"continue with the keys of {nodes}"
        _confirm_losses(contact, f"--{verb}", named, f"{step} in {name}", is_agreed=yes)
        request(contact, "POST", f"/recover/{path}")
        _await(contact, wait_s, lambda state: _has_taken(state, verb, named))
    elif accept_loss:
        if _losses(request(contact, "GET", "/recover"), "--accept-loss", set()):
            step = f"delete the former owners' copies of the moved keys in {name}"
            _confirm_losses(contact, "--accept-loss", set(), step, is_agreed=yes)
        request(contact, "POST", "/recover/accept-loss")
        _await(contact, wait_s, lambda state: not state["lost_writes"])
    state = request(contact, "GET", "/recover")
    click.echo(json.dumps(state) if as_json else state_text(state))


def _losses(state: Document, option: str, nodes: set[str]) -> set[str]:
    """Return what that choice gives up, in the shards and in a topology change."""
    waits = filter(None, (state.get("change"), *state["stuck"]))
    choices = (choice for stuck in waits for choice in stuck["choices"] if choice["option"] == option)
    return {one["gives_up"] for one in choices if not one["nodes"] or nodes.intersection(one["nodes"])}


def _confirm_losses(contact: Contact, option: str, nodes: set[str], step: str, *, is_agreed: bool) -> None:
    told = _losses(request(contact, "GET", "/recover"), option, nodes)
    for text in sorted(one for one in told if not any(one in other for other in told - {one})):
        click.echo(f"this gives up {text}", err=True)
    confirm(step, is_agreed=is_agreed)
    if not is_agreed and (more := _losses(request(contact, "GET", "/recover"), option, nodes) - told):
        fail(f"nothing was changed, because it would now give up {min(more)}; run the command again", ExitCode.FAILURE)


def _has_taken(state: Document, verb: str, nodes: set[str]) -> bool:
    choices = (choice for shard in state["stuck"] for choice in shard["choices"] if choice["option"] == f"--{verb}")
    return all(nodes.isdisjoint(choice["nodes"]) for choice in choices)


def _await(contact: Contact, wait_s: float, is_done: Callable[[Document], bool]) -> None:
    end_s = time.monotonic() + wait_s
    while not is_done(state := request(contact, "GET", "/recover")):
        if time.monotonic() > end_s:
            fail(f"not every replica has taken the order; run the command again\n{state_text(state)}", ExitCode.FAILURE)
        time.sleep(POLL_S)


def _lock_as_owner(paths: NodePaths) -> None:
    """Lock data_dir until this process ends. The node may be unable to read files that root has written there."""
    if (owner := paths.data_dir.stat().st_uid) != os.getuid():
        fail(f"{paths.data_dir} belongs to another user; run this command with sudo -u '#{owner}'", ExitCode.FAILURE)
    LockedFile.acquire(paths.lock_file)


def _mark_restored(config: "Config") -> None:
    paths = NodePaths.of(config)
    try:
        _lock_as_owner(paths)
        shards = mark_as_copies(paths.data_dir)
    except (DynomiteError, OSError) as problem:
        fail(str(problem), ExitCode.FAILURE)
    if not shards:
        fail(f"{paths.data_dir} has no replica; check --conf", ExitCode.FAILURE)
    click.echo("start the node; it counts in no clean election until it has caught up")


def _allow_move(config: "Config", *, is_agreed: bool) -> None:
    paths = NodePaths.of(config)
    if not last_start(paths.data_dir).boot:
        fail(f"no node has used {paths.data_dir}; check --conf", ExitCode.FAILURE)
    try:
        _lock_as_owner(paths)
        check_owner(config, configured_topology(config), read_stored(paths.data_dir), paths.data_dir)
        confirm(f"give up the writes that only the original of {paths.data_dir} has", is_agreed=is_agreed)
        mark_as_copies(paths.data_dir)
        allow_move(paths.data_dir)
    except (DynomiteError, OSError) as problem:
        fail(str(problem), ExitCode.FAILURE)
    if not config.enable_gossip:
        click.echo("first put this node's address into the peers' dyn_seeds and restart them, or it will serve alone")
    click.echo("start this node, and never start the original again")


def _wait_text(stuck: Document) -> str:
    lines = [stuck["reason"], *([f"  waits for {', '.join(stuck['waits_for'])}"] if stuck["waits_for"] else [])]
    for choice in stuck["choices"]:
        order = f"{choice['option']} {','.join(choice['nodes'])}".rstrip()
        lines.append(f"  recover {order}: gives up {choice['gives_up']}")
    return "\n".join(lines)


def state_text(state: Document) -> str:
    """Shards that are stuck in the same way are shown together."""
    shards: dict[str, list[str]] = {}
    for one in state["stuck"]:
        shards.setdefault(_wait_text(one), []).append(f"{one['datacenter']}/{one['shard']}")
    found = [f"topology change: {_wait_text(state['change'])}"] if state.get("change") else []
    found += [f"{', '.join(names)}: {text}" for text, names in shards.items()]
    found = found or ["no shard is stuck"]
    if state["declared_lost"]:
        found.append(f"declared lost: {', '.join(state['declared_lost'])}")
    if state["lost_writes"]:
        found.append(f"{', '.join(state['lost_writes'])}: an election has lost writes; see --accept-loss")
        found.append("  a merge can lose writes too; look for lost-writes and set-aside in each replica's data_dir")
    for node, path in state.get("set_aside", {}).items():
        found.append(ADVICE_BY_SUFFIX.get(path.rpartition("-")[2], SET_ASIDE).format(node=node, path=path))
    return "\n".join(found)
