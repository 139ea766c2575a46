"""The command table as a page of the documentation: docs/command-table.md."""

from typing import Final

from dynomite_mp.errors import WIRE_ERRORS
from dynomite_mp.proto.redis.commands import COMMANDS, WITH_SLOTS, Command, key_spec

HEAD: Final = """\
# Table of commands

Made from `proto/redis/command_rows.py`. [Commands in a cluster](commands.md) says what differs from one Redis.

| served by | commands |
|---|---|
"""
BY_ROUTING: Final = {"local_node": "this node's datastore", "all_nodes": "all nodes"}
BY_FAMILY: Final = {
    "blocking": "the keys' owners; the client waits at its node",
    "transaction": "one owner, as one unit",
    "pubsub": "all nodes, without a datastore",
    "script": "all nodes",
}


def _served_by(row: Command) -> str:
    if row.name in WITH_SLOTS:
        return "this node, with `cluster_mode: slots`"
    if row.refusal:
        return "nobody: " + WIRE_ERRORS[row.refusal].text.removeprefix("-ERR ").removeprefix("dynomite-mp: ")
    if row.routing == "answered":
        return BY_FAMILY.get(row.tested_by, "this node" if row.access == "none" else "the owners of the database")
    if row.routing in BY_ROUTING:
        return BY_ROUTING[row.routing]
    if row.split != "none":
        return "each key's owner: the command is split"
    spec = key_spec(row)
    return "the key's owner" if spec.kind == "range" and spec.first == spec.last else "one owner of all its keys"


def page() -> str:
    names: dict[str, list[str]] = {}
    for row in COMMANDS:
        if row.tested_by != "between_nodes" and row.refusal not in ("unknown_subcommand", "cross_protocol"):
            names.setdefault(_served_by(row), []).append(row.name.upper().replace("|", " "))
    return HEAD + "".join(f"| {where} | {', '.join(sorted(own))} |\n" for where, own in names.items())
