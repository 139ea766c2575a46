"""What a release has offered to programs stays: options, settings, errors, names in modules, and what the admin port of
a node tells. testdata/released-names.txt has all of it, as this module finds it; a release adds its lines."""

from __future__ import annotations

import enum
import importlib
import inspect
import json
import re
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click

from tests.kit.nodes import STATS_PORT, Node

RELEASED = Path(__file__).parents[2] / "testdata" / "released-names.txt"

MODULES = ("dynomite_mp.config", "dynomite_mp.errors", "dynomite_mp.enums", "dynomite_mp.local_cluster")
DOCUMENTS = ("/info", "/cluster_describe")
SAMPLE = re.compile(r"^(\w+)(?:\{(.*)\})? ")
LABEL = re.compile(r'(\w+)="')
PATH = re.compile(r"/\S*")


def test_what_was_released_is_still_offered(node: Node) -> None:
    offered = dict(map(parted, [*by_itself(), *by_admin_port(f"http://{node.host}:{STATS_PORT}")]))
    missing = []
    for line in RELEASED.read_text().splitlines():
        name, released = parted(line)
        now = iter(offered.get(name, ()))
        if name not in offered or not all(argument in now for argument in released):  # in their order
            missing.append(line)
    assert not missing


def parted(line: str) -> tuple[str, list[str]]:
    """A name, and its arguments."""
    name, _, rest = line.partition("(")
    return name, rest.rstrip(")").split(", ") if rest.rstrip(")") else []


def by_itself() -> Iterator[str]:
    """Without a node."""
    from dynomite_mp.cli import commands
    from dynomite_mp.errors import WIRE_ERRORS
    from dynomite_mp.settings import SETTINGS

    yield from options(commands, "dynomite-mp")
    yield from (f"setting {name}" for name in SETTINGS)
    yield from (f"error {row.code} {name}" for name, row in WIRE_ERRORS.items())
    for module in MODULES:
        yield from names(module)


def options(command: click.Command, path: str) -> Iterator[str]:
    for one in command.params:
        yield f"option {path} {' '.join(one.opts)}"
    if isinstance(command, click.Group):
        context = click.Context(command, info_name=path)
        for name in command.list_commands(context):
            found = command.get_command(context, name)
            assert found is not None
            yield from options(found, f"{path} {name}")


def names(module: str) -> Iterator[str]:
    """Classes and functions, the members of enums, attributes, and the names of arguments."""
    for name, value in vars(importlib.import_module(module)).items():
        if name.startswith("_") or not getattr(value, "__module__", "").startswith("dynomite_mp"):
            continue
        yield f"name {module}.{name}{arguments(value)}"
        if inspect.isclass(value):
            members = value.__members__ if issubclass(value, enum.Enum) else vars(value)
            yield from (
                f"name {module}.{name}.{member}{arguments(getattr(value, member))}"
                for member in members
                if not member.startswith("_")
            )


def arguments(value: Any) -> str:
    if not callable(value) or (inspect.isclass(value) and issubclass(value, enum.Enum)):
        return ""
    return f"({', '.join(inspect.signature(value).parameters)})"


def by_admin_port(url: str) -> Iterator[str]:
    """Of a node without others."""
    yield from (f"path {found}" for found in PATH.findall(text_of(url + "/help")))
    for line in text_of(url + "/metrics").splitlines():
        if found := SAMPLE.match(line):
            yield f"metric {found[1]} {' '.join(LABEL.findall(found[2] or ''))}".rstrip()
    for path in DOCUMENTS:
        yield from (f"field {path} {field}" for field in fields(json.loads(text_of(url + path))))


def fields(value: Any, path: str = "") -> Iterator[str]:
    if isinstance(value, dict):
        for name, inner in value.items():
            yield from fields(inner, f"{path}/{name}")
    elif isinstance(value, list):
        for inner in value:
            yield from fields(inner, f"{path}/*")
    else:
        yield path


def text_of(url: str) -> str:
    with urllib.request.urlopen(url, timeout=10) as response:
        text: str = response.read().decode()
    return text
