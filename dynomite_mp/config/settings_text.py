"""The settings table as text: conf/dynomite.yml, and the page of the documentation."""

import textwrap

from dynomite_mp.config.setting_row import Setting
from dynomite_mp.config.settings import DEFAULT_POOL, SECTIONS, SETTINGS

FILE_HEAD = """\
Every setting of dynomite-mp, with its meaning and default. As it stands, this file starts one node with a managed
datastore. A commented line shows the default, or an example if there is no default. Numbers are plain decimal digits.
# A size in bytes may have a unit, as in redis.conf: 64kb, 512mb or 4gb.
`python -m dynomite_mp.settings` generates this file from the table in config/settings.py.
An environment variable DYNOMITE_MP_<SETTING> overrides the setting in this file.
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
    if row.secret:
        parts.append("To read it from a file, add `_file` to the name of the setting.")
    if row.differs:
        parts.append(row.differs + ".")
    if row.pending:
        parts.append("This version accepts the setting but ignores it.")
    return " ".join(parts)


def example_lines(key: str, row: Setting) -> list[str]:
    text = row.default if row.default is not None else row.example
    return [f"{key}:", f"- {text}"] if row.shape == "list" else [f"{key}: {text}"]


def describe_markdown() -> str:
    """Return the tables of the manual's settings reference, one for each section."""
    lines = []
    for section, title in SECTIONS.items():
        lines += [f"## {title[0].upper() + title[1:]}", ""]
        lines += ["| Setting | Default | Reload | Meaning |", "|---|---|---|---|"]
        for key, row in SETTINGS.items():
            if row.section == section:
                default = f"`{row.default}`" if row.default is not None else ""
                meaning = describe_row(row).replace("|", "\\|").replace("<", "&lt;").replace("$", "\\$")
                name = f"`{key}`" + (" (D)" if row.since_c else "")
                lines.append(f"| {name} | {default} | {'yes' if row.live else ''} | {meaning} |")
        lines.append("")
    return "\n".join(lines).rstrip() + "\n"
