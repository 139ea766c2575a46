"""Writes the project's own tables into the manual: `make tables`.

A page has a table between the lines `<!-- table: NAME -->` and `<!-- end of table -->`, where NAME is a key of
`TABLES`. The result is committed, so that the manual can be read in the repository. A test fails if it is out of date.
"""

import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final

import click

from dynomite_mp import cli
from dynomite_mp.config.settings_text import describe_markdown
from dynomite_mp.datastore.inspection import Usage
from dynomite_mp.datastore.redis.merge import MEANINGS, RULES
from dynomite_mp.errors import RETIRED_ERRORS, WIRE_ERRORS, Fate, WireError
from dynomite_mp.ipc.counter_table import histogram_names
from dynomite_mp.ipc.layout import HISTOGRAM_BUCKETS
from dynomite_mp.ipc.slab import HistogramValues
from dynomite_mp.metrics.node import NodeIdentity, NodeMetrics
from dynomite_mp.metrics.prometheus import MetricsInput, SlabCollector
from dynomite_mp.metrics.report import NodeReport
from dynomite_mp.protocol.redis.commands import COMMANDS, MOST_COMMANDS, WITH_SLOTS, Command, key_spec
from dynomite_mp.workers.admin.routes import ROUTES
from dynomite_mp.workers.io.commands.administration import PASSED_ON

END: Final = "<!-- end of table -->"
MARKED: Final = re.compile(rf"^<!-- table: ([\w-]+) -->$.*?^{END}$", re.MULTILINE | re.DOTALL)


def table(columns: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    lines = [columns, ["---"] * len(columns), *rows]
    return "".join("| " + " | ".join(cell.replace("|", "\\|") for cell in line) + " |\n" for line in lines)


def sentence(text: str) -> str:
    return (text[0].upper() + text[1:]).replace("<", "&lt;")


def metrics() -> str:
    """List the metrics that the real collector yields for a node that has counted every command once."""
    node = NodeMetrics(NodeIdentity(), commands=(1,) * (MOST_COMMANDS + 1))
    histograms = dict.fromkeys(histogram_names(), HistogramValues((0,) * HISTOGRAM_BUCKETS, 0, 0))
    report = NodeReport(datastore=Usage())
    families = SlabCollector(lambda: MetricsInput(node, histograms, {}, {}, 0, report=report)).collect()
    entries = {}
    for family in families:
        name = family.name + "_total" * (family.type == "counter")
        labels = ", ".join(family._labelnames)  # type: ignore[attr-defined]
        entries[name] = f"`{name}`", family.type, labels, sentence(family.documentation)
    return table(("Metric", "Type", "Labels", "Meaning"), (entries[name] for name in sorted(entries)))


def outcome(error: WireError) -> str:
    if error.fate & Fate.UNDONE:
        return "not executed"
    return "unknown" if error.fate & Fate.OPEN else "final"


def errors() -> str:
    """List each distinct error text once, with the names of the rows that share it."""
    by_text: dict[str, list[WireError]] = defaultdict(list)
    for error in WIRE_ERRORS.values():
        if error.name not in RETIRED_ERRORS:
            by_text[error.text[1:]].append(error)
    rows = []
    for text, same in sorted(by_text.items()):
        closes = "; the connection is closed" * same[0].closes
        rows.append((f"`{text}`", outcome(same[0]) + closes, ", ".join(error.name for error in same)))
    return table(("Reply", "Outcome", "Name"), rows)


BY_ROUTING: Final = {"local_node": "The datastore of the client's node", "all_nodes": "All nodes"}
BY_FAMILY: Final = {
    "blocking": "The keys' leaders; the client waits at its own node",
    "transaction": "The client's node queues the commands, and EXEC runs them at the keys' leader",
    "pubsub": "All nodes, without a datastore",
    "script": "All nodes",
}
BY_CLASS: Final = {
    "none": "Read: a replica of the key",
    "overwrite": "Overwrite: the key's leader",
}


def served_by(row: Command) -> str:
    if row.name in PASSED_ON:
        return "Refused, unless `admin_commands` is set"
    if row.name in WITH_SLOTS:
        return "The client's node, with `cluster_mode: slots`"
    if row.refusal:
        return "Refused: " + WIRE_ERRORS[row.refusal].text.removeprefix("-ERR ").removeprefix("dynomite-mp: ")
    if row.routing == "answered":
        return BY_FAMILY.get(row.tested_by, "The client's node" if row.access == "none" else "The database's owners")
    if row.routing in BY_ROUTING:
        return BY_ROUTING[row.routing]
    where = BY_CLASS.get(row.conflict, "Write: the key's leader")
    if row.split != "none":
        return f"{where}. Split if the keys have several owners"
    spec = key_spec(row)
    return where if spec.kind == "range" and spec.first == spec.last else f"{where}. All keys need one owner"


def commands() -> str:
    names: dict[str, list[str]] = defaultdict(list)
    for row in COMMANDS:
        if row.tested_by != "between_nodes" and row.refusal not in ("unknown_subcommand", "cross_protocol"):
            names[served_by(row)].append(row.name.upper().replace("|", " "))
    first = ("Read", "Overwrite", "Write", "The", "All", "Refused")
    order = sorted(names, key=lambda where: ([*map(where.startswith, first), True].index(True), where))
    return "".join(f"**{where}.**\n\n{', '.join(sorted(names[where]))}\n\n" for where in order)


WITHOUT_MEANING: Final = {
    "overwrite": "SET, MSET, DEL, RESTORE and other overwrites",
    "create": "SET NX, HSETNX",
    "none": "Any other write, and writes of different data types",
}
"""The merge rules that no command of MEANINGS selects."""


def merge_rules() -> str:
    def writes(action: str) -> str:
        names = [name.decode().upper() for name, meaning in MEANINGS.items() if meaning.action == action]
        return ", ".join(names) or WITHOUT_MEANING[action]

    return table(("Concurrent writes", "Result"), ((writes(action), rule) for action, rule in RULES.items()))


def routes() -> str:
    rows = ((f"`{route.shown}`", "yes" if route.mutating else "", sentence(route.help)) for route in ROUTES)
    return table(("Path", "Changes the node", "Meaning"), rows)


def help_sections(command: click.Command, name: str, parent: click.Context | None = None) -> Iterator[str]:
    context = click.Context(command, parent, name, terminal_width=90, **command.context_settings)
    yield f"## {context.command_path}\n\n```text\n{command.get_help(context)}\n```\n"
    if isinstance(command, click.Group):
        for child in command.list_commands(context):
            if (found := command.get_command(context, child)) and not found.hidden:
                yield from help_sections(found, child, context)


def command_line() -> str:
    return "\n".join(help_sections(cli.commands, "dynomite-mp"))


TABLES: Final[dict[str, Callable[[], str]]] = {
    "settings": describe_markdown,
    "metrics": metrics,
    "errors": errors,
    "commands": commands,
    "merge-rules": merge_rules,
    "routes": routes,
    "command-line": command_line,
}


def filled(page: str) -> str:
    return MARKED.sub(lambda found: f"<!-- table: {found[1]} -->\n\n{TABLES[found[1]]().strip()}\n\n{END}", page)


def outdated() -> dict[Path, str]:
    """Return the pages whose tables differ from the code, with their current text."""
    texts = {path: path.read_text() for path in Path(__file__).parent.rglob("*.md") if "_build" not in path.parts}
    return {path: current for path, text in texts.items() if (current := filled(text)) != text}


if __name__ == "__main__":
    for path, text in outdated().items():
        path.write_text(text)
