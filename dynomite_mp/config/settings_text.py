"""The settings table as text: conf/dynomite.yml, and the page of the documentation."""

import textwrap

from dynomite_mp.config.setting_row import Setting
from dynomite_mp.config.settings import DEFAULT_POOL, SECTIONS, SETTINGS

FILE_HEAD = """\
Every setting of dynomite-mp, with its meaning and default. The file as it is starts one node with a datastore of its
own. It is made from the table in config/settings.py by `python -m dynomite_mp.settings`: edit the table, not this.
Commented lines show the default, or an example where there is none. Numbers are decimal digits.
"""
ACTIVE_KEYS = ("listen", "dyn_listen", "tokens")


def describe() -> str:
    """The text of conf/dynomite.yml."""
    lines = [f"# {line}" for line in FILE_HEAD.splitlines()]
    lines += ["", f"{DEFAULT_POOL}:"]
    for section, title in SECTIONS.items():
        lines += ["", f"  # ---- {title} " + "-" * (70 - len(title))]
        for key, row in SETTINGS.items():
            if row.section == section:
                lines += ["", *(f"  # {line}" for line in textwrap.wrap(describe_row(row), 112))]
                lines += [("  " if key in ACTIVE_KEYS else "  #") + line for line in example_lines(key, row)]
    return "\n".join(lines) + "\n"


def describe_row(row: Setting) -> str:
    """What a key means, in sentences."""
    parts = [row.doc]
    if row.unit:
        parts.append({"ms": "Milliseconds.", "bytes": "Bytes."}[row.unit])
    if row.default_doc:
        parts.append(f"Default: {row.default_doc}.")
    if row.differs:
        parts.append(row.differs + ".")
    if row.pending:
        parts.append("Not acted on yet.")
    return " ".join(parts)


def example_lines(key: str, row: Setting) -> list[str]:
    text = row.default if row.default is not None else row.example
    return [f"{key}:", f"- {text}"] if row.shape == "list" else [f"{key}: {text}"]


def describe_markdown() -> str:
    """The settings page of the documentation."""
    lines = ["# Settings", "", "Made from the settings table. Keys of C Dynomite are marked with C.", ""]
    for section, title in SECTIONS.items():
        lines += [f"## {title[0].upper() + title[1:]}", "", "| key | default | | meaning |", "|---|---|---|---|"]
        for key, row in SETTINGS.items():
            if row.section == section:
                default = f"`{row.default}`" if row.default is not None else ""
                meaning = describe_row(row).replace("|", "\\|").replace("<", "&lt;")
                lines.append(f"| `{key}` | {default} | {'C' if row.since_c else ''} | {meaning} |")
        lines.append("")
    return "\n".join(lines).rstrip() + "\n"
