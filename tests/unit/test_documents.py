"""What the documents, the package and the metrics say of themselves is there."""

import re
import tomllib
from pathlib import Path

import click
import pytest
import yaml

from docs import reference_tables
from dynomite_mp import __version__
from dynomite_mp.cli import commands
from dynomite_mp.config.settings import SETTINGS
from dynomite_mp.datastore.redis.merge import MEANINGS, RULES
from dynomite_mp.errors import RETIRED_ERRORS, WIRE_ERRORS
from dynomite_mp.ipc import counter_table
from dynomite_mp.metrics.prometheus import METRICS, SCALES
from dynomite_mp.workers.admin.routes import ROUTES

ROOT = Path(__file__).parents[2]
PAGES = [*ROOT.glob("*.md"), *ROOT.glob("docs/*.md"), *ROOT.glob("docs/[cir]*/*.md")]


def test_links_and_files_that_are_named_exist():
    missing = []
    for path in PAGES:
        for name in re.findall(r"(?:\]\((?!http)|`(?=\w+/))([\w./-]+\.(?:md|yml|pyx?|pxd))\b", path.read_text()):
            if not any((folder / name).exists() for folder in (path.parent, ROOT, ROOT / "dynomite_mp")):
                missing.append(f"{path.name}: {name}")
    assert not missing


@pytest.mark.parametrize(
    ("page", "rows"),
    [
        ("reference/settings.md", [f"`{key}`" for key in SETTINGS]),
        ("reference/metrics.md", [f"`dynomite_mp_{name}" for name in [*METRICS.values(), "memcached_requests_total"]]),
        ("reference/errors.md", sorted(WIRE_ERRORS.keys() - RETIRED_ERRORS)),
        ("reference/command-line.md", ["## dynomite-mp start", "## dynomite-mp cluster up", "--daemonize"]),
        ("datacenters.md", [*RULES.values(), *(name.decode().upper() for name in MEANINGS)]),
        ("operations.md", [route.path.partition("{")[0] for route in ROUTES]),
    ],
)
def test_a_reference_page_has_every_row_of_its_table(page, rows):
    text = (ROOT / "docs" / page).read_text()
    assert [row for row in rows if row not in text] == []


def test_the_generated_tables_are_current():
    assert not list(reference_tables.outdated()), "run `make tables`"


def test_the_command_reference_says_where_a_command_runs():
    groups = re.findall(r"\*\*(.*)\*\*\n\n(.*)", reference_tables.commands())
    where = {name: title for title, names in groups for name in names.split(", ")}
    assert where["GET"].startswith("Read") and where["SETEX"].startswith("Overwrite")
    assert where["INCR"] == where["LPUSH"] == "Write: the key's leader."
    assert "admin_commands" in where["CONFIG SET"] and "admin_commands" in where["MIGRATE"]


def test_the_errors_that_troubleshooting_explains_exist():
    errors = (ROOT / "docs/troubleshooting.md").read_text().partition("\n## ")[2].partition("## A node does not")[0]
    errors += (ROOT / "docs/fanout.md").read_text().split("\n## Troubleshooting")[1]
    quoted = re.findall(r"^(?:###|\|) `(.+?)`", errors, re.MULTILINE)
    reference = reference_tables.errors()
    assert quoted and [text for text in quoted if text not in reference] == []


def test_the_metrics_that_monitoring_names_exist():
    named = set(re.findall(r"dynomite_mp_\w+", (ROOT / "docs/monitoring.md").read_text()))
    reference = reference_tables.metrics()
    assert named and [one for one in named if f"`{re.sub('_(bucket|count)$', '', one)}`" not in reference] == []


def test_no_retired_error_is_sent():
    sources = [path for suffix in ("py", "pyx") for path in (ROOT / "dynomite_mp").rglob(f"*.{suffix}")]
    used = re.compile(rf"[\"@:]({'|'.join(RETIRED_ERRORS)})\b")
    assert [path.name for path in sources if used.search(path.read_text())] == ["errors.py"]


def test_the_package_and_the_program_have_one_version():
    assert tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"] == __version__


def test_the_chart_and_the_compose_file_name_this_version():
    chart = yaml.safe_load((ROOT / "packaging/helm/dynomite-mp/Chart.yaml").read_text())
    services = yaml.safe_load((ROOT / "compose.yaml").read_text())["services"]
    assert chart["appVersion"] == __version__
    assert {service["image"] for service in services.values()} == {f"dynomite-mp:{__version__}"}


def test_a_plain_installation_can_encrypt():
    needed = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    assert any(name.startswith("cryptography") for name in needed)


def test_no_metric_in_seconds_is_explained_in_another_unit():
    lines = [line for line in counter_table.describe().splitlines() if set(line.split()[:1]) & SCALES.keys()]
    assert len(lines) == len(SCALES)
    assert not [line for line in lines if re.search(r"\b(ms|ns|nanoseconds|milliseconds)\b", line)]


def test_the_alerts_and_the_dashboard_use_only_metrics_that_exist():
    reference = reference_tables.metrics()
    for name in ("alerts.yml", "dashboard.json"):
        used = set(re.findall(r"dynomite_mp_\w+", (ROOT / "conf/monitoring" / name).read_text()))
        assert used and [one for one in used if f"`{re.sub('_(bucket|count)$', '', one)}`" not in reference] == []


def test_every_alert_has_a_test_and_a_section_of_the_manual():
    rules = yaml.safe_load((ROOT / "conf/monitoring/alerts.yml").read_text())["groups"][0]["rules"]
    names = [rule["alert"] for rule in rules]
    page = "docs/troubleshooting.md"
    assert re.findall(r"^### (Dynomite\w+)$", (ROOT / page).read_text(), re.MULTILINE) == names
    assert [rule["annotations"]["manual"] for rule in rules] == [f"{page}#{name.lower()}" for name in names]
    cases = (ROOT / "tests/accept/monitoring/alert_cases.yml").read_text()
    assert set(re.findall(r"alertname: (\w+)", cases)) == set(names)


def test_every_command_that_asks_before_it_deletes_is_in_the_table_of_safeguards():
    def asking(command, words):
        if isinstance(command, click.Group):
            for name in command.list_commands(None):
                yield from asking(command.get_command(None, name), [*words, name])
        elif any(one.name == "yes" for one in command.params):
            yield " ".join(words)

    names, page = list(asking(commands, [])), (ROOT / "docs/safeguards.md").read_text()
    assert names and [name for name in names if f"\n| `{name}" not in page] == []
