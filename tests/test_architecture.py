"""Which module may import which, kept by reading every .py, .pyx, .pxd and .pyi of the package.

    L9  cli
    L8  deploy
    L7  local_cluster
    L6  supervisor
    L5  workers  compat     io, replication, gossip, admin: none imports another; all use links and base
    L4  metrics  client  disk  backup
    L3  replication
    L2  membership  datastore  node
    L1  protocol  ipc  config
    L0  errors, enums, log, atomic_file, checked_files, page_cache

A module imports strictly lower layers and its own package; `cimport` counts. compat/ builds on the workers' parts, and
only the wiring imports it or tests the replication mode. Code that decides (PURE) holds no clock, socket, randomness or
event loop: what it needs of those is passed in. Replication asks a datastore through its dialect, and names no command
of any store. Every file is imported by something.

Tests share code through tests/kit: nothing else imports tests/e2e or tests/accept, and neither imports the other.
"""

import ast
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

import pytest

from dynomite_mp.protocol.redis.commands import COMMANDS

ROOT = Path(__file__).resolve().parents[1]
PACKAGE = "dynomite_mp"

# By the first folder or file below the package.
LAYERS = {
    "errors": 0, "enums": 0, "log": 0, "joined_parts": 0, "atomic_file": 0, "checked_files": 0, "page_cache": 0,
    "protocol": 1, "ipc": 1, "config": 1,
    "membership": 2, "datastore": 2, "node": 2,
    "replication": 3,
    "metrics": 4, "client": 4, "disk": 4, "backup": 4,
    "workers": 5, "compat": 5,
    "supervisor": 6,
    "local_cluster": 7,
    "deploy": 8,
    "cli": 9, "__main__": 9, "settings": 9,
}  # fmt: skip
# Beyond the layers: the client library works where there is no shared memory.
FORBIDDEN = {("client", "ipc")}
# Started by name, not imported.
ENTRY_POINTS = {"cli", "__main__", "settings", "disk.__main__"}
# Each is a process of its own.
ROOMS = {"workers.io", "workers.replication", "workers.gossip", "workers.admin"}
# These create and connect the parts of a process, or try that before a start.
WIRING = {"supervisor.boot", "supervisor.checks", *(f"{process}.worker" for process in ROOMS)}
# compat/ decides the replication mode. config/ checks the setting `replication`.
KNOWS_MODE = ("compat.", "config.")
LOGGED, ALONE = r"(?<![\w.])[\w.]*is_logged", r"(?<![\w.])[\w.]*is_alone"
REPLICATED = r"(?<![\w.])([\w.]*(has_replicas(\(\w*\))?|\.remote)|len\([\w.]*near\) < [\w.]*nodes)"
MODE = re.compile(
    r"\b(fans_out|has_primary|has_netflix_nodes|config\.has_log|Replication\.(LOG|FANOUT)|stored_phase)\b"
    r'|\.replication (is|==|!=)|(==|!=) "fanout"|"fanout" if|(?<!compat)\.fanout\b|\bmode\.name (==|!=|in)'
    r"|\b(if|not|and|or) [\w.()]*\.(modes|mode\.reason)\b"
)
# "Other nodes, but no log" is fan-out under another name.
INDIRECT_MODE = re.compile(
    rf"{LOGGED} or {ALONE}|{ALONE} or {LOGGED}|not {LOGGED} and not {ALONE}|not {ALONE} and not {LOGGED}"
    rf"|{LOGGED} and {REPLICATED}|{REPLICATED} and (not )?{LOGGED}"
)

ANCESTORS_MOST = 2
SUITES = ("tests.e2e.", "tests.accept.")

PURE = (
    "protocol", "membership", "replication", "datastore.interface", "datastore.redis", "datastore.memcached",
    "compat.fanout.clock", "compat.fanout.quorum", "compat.netflix.crypto", "compat.netflix.gossip",
    "compat.netflix.resp3_shape",
)  # fmt: skip
IMPURE = {
    "asyncio", "datetime", "fcntl", "mmap", "multiprocessing", "os", "random", "secrets", "select", "selectors",
    "signal", "socket", "ssl", "subprocess", "tempfile", "threading", "time", "uuid", "uvloop",
}  # fmt: skip
# What is to work with another kind of store as well; its Cython modules carry commands of clients.
ANY_STORE = ("workers.replication", "compat.fanout.hint_", "compat.fanout.catch_up", "compat.fanout.incomplete_logs")
ONE_STORE = "datastore.redis.dialect"
# Workers go by the table of the cluster's protocol (protocol.protocol). What clients ask of a node itself is another
# thing with each protocol: a module there for each.
ANY_PROTOCOL = ("workers.", "compat.")
EACH_PROTOCOL = ("workers.io.commands.", "compat.netflix.resp3_shape")
ONE_PROTOCOL = ("protocol.redis.", "datastore.redis.")
NODES_WORDS = {"DYNO"}  # by which they ask each other
STORES_WORDS = {command.name.partition("|")[0].upper() for command in COMMANDS} - NODES_WORDS

# Types of what is passed in; tests/test_tidy.py sees to it that none is made here.
PASSED_IN = {"random.Random"}
# What Cython modules could reach the same things by.
IMPURE_C = re.compile(r"^(posix\.|libc\.time)|^cpython\.pythread")
IMPURE_HEADERS = re.compile(r"(sys/socket|sys/epoll|sys/time|sys/random|time|unistd|netinet/.*|poll|pthread)\.h")


@dataclass(frozen=True)
class Import:
    """One import statement: who imports what, where, and whether only type checkers see it."""

    importer: str  # path below the package without suffix, with dots
    target: str  # the imported module, dotted, absolute
    line: int
    typing_only: bool = False


class Tree:
    """The modules of a package and their imports."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.files = sorted(p for suffix in ("py", "pyx", "pxd", "pyi") for p in folder.rglob(f"*.{suffix}"))
        self.modules = {self.name(path) for path in self.files}
        self.packages = {self.name(path) for path in self.files if path.stem == "__init__"}
        self.imports = [found for path in self.files for found in self.read(path)]

    def name(self, path: Path) -> str:
        parts = path.relative_to(self.folder).with_suffix("").parts
        return ".".join(parts[:-1] if parts[-1] == "__init__" and len(parts) > 1 else parts)

    def read(self, path: Path) -> Iterator[Import]:
        text = path.read_text()
        package = [PACKAGE, *path.relative_to(self.folder).parent.parts]
        reader = python_imports if path.suffix in (".py", ".pyi") else cython_imports
        for names, line, typing_only in reader(text, package):
            for name in names:  # a .pyi is read by type checkers only
                yield Import(self.name(path), name, line, typing_only or path.suffix == ".pyi")

    def own_target(self, found: Import) -> str | None:
        """The module of this package that an import names; `from a.b import c` may name a.b.c or a.b."""
        if not found.target.startswith(PACKAGE + "."):
            return None
        name = found.target.removeprefix(PACKAGE + ".")
        while name and name not in self.modules:
            name = name.rpartition(".")[0]
        return name or None


Found = tuple[list[str], int, bool]


def python_imports(text: str, package: list[str]) -> Iterator[Found]:
    """Imports of Python source, also those inside functions."""
    tree = ast.parse(text)
    typing_only = {
        id(node)
        for branch in ast.walk(tree)
        if isinstance(branch, ast.If) and "TYPE_CHECKING" in ast.dump(branch.test)
        for part in branch.body
        for node in ast.walk(part)
    }
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield [alias.name for alias in node.names], node.lineno, id(node) in typing_only
        elif isinstance(node, ast.ImportFrom):
            base = package[: len(package) - node.level + 1] if node.level else []
            module = ".".join([*base, *([node.module] if node.module else [])])
            names = [f"{module}.{alias.name}" for alias in node.names]
            yield names, node.lineno, id(node) in typing_only


CYTHON_FROM = re.compile(r"^(\s*)from\s+(\.*)([\w.]*)\s+c?import\s+\(?\s*([^#)\n]*)")
CYTHON_PLAIN = re.compile(r"^(\s*)c?import\s+([\w., ]+)")
CYTHON_CLASS = re.compile(r"^cdef class (\w+)\((\w+)\)", re.MULTILINE)
CYTHON_HEADER = re.compile(r"""^\s*cdef\s+extern\s+from\s+["']<?([^"'>]+)>?["']""")


def cython_imports(text: str, package: list[str]) -> Iterator[Found]:
    """Imports and cimports of Cython source, and the C headers it names (as `header:NAME`)."""
    text = re.sub(r"\\\n", " ", text)
    text = re.sub(r"\(([^()]*)\)", lambda m: "(" + m[1].replace("\n", " ") + ")" + "\n" * m[1].count("\n"), text)
    for line_number, line in enumerate(text.splitlines(), 1):
        if match := CYTHON_FROM.match(line):
            _, dots, module, names = match.groups()
            base = package[: len(package) - len(dots) + 1] if dots else []
            full = ".".join([*base, *([module] if module else [])])
            items = [name.split(" as ")[0].strip() for name in names.split(",") if name.strip()]
            yield [f"{full}.{item}" for item in items], line_number, False
        elif match := CYTHON_PLAIN.match(line):
            items = [name.split(" as ")[0].strip() for name in match[2].split(",")]
            yield items, line_number, False
        elif match := CYTHON_HEADER.match(line):
            yield [f"header:{match[1]}"], line_number, False


def layer(module: str) -> int | None:
    """Layer of a module; supervisor_x belongs to supervisor, config_x to config."""
    return LAYERS.get(module.partition(".")[0])


def group(module: str) -> str:
    """What counts as "its own package"."""
    return module.partition(".")[0]


# ---- the rules: each returns sentences about what breaks it ----------------------------------------------------------


def wrong_directions(tree: Tree) -> list[str]:
    found = []
    for edge in tree.imports:
        target = tree.own_target(edge)
        if target is None or target == edge.importer:
            continue
        where = f"{edge.importer} -> {target} (line {edge.line})"
        upper, lower = layer(edge.importer), layer(target)
        if edge.importer == "__init__":
            found += [f"{where}: importing the package must start nothing"] if target != "joined_parts" else []
        elif upper is None or lower is None:
            found.append(f"{where}: {edge.importer if upper is None else target} is in no layer")
        elif group(edge.importer) == group(target):
            continue
        elif group(target) == "compat":
            if edge.importer not in WIRING and not edge.typing_only:
                found.append(f"{where}: only the wiring may use compat")
        elif (group(edge.importer), group(target)) == ("compat", "workers"):
            continue
        elif (group(edge.importer), group(target)) in FORBIDDEN:
            found.append(f"{where}: {group(edge.importer)} may not use {group(target)}")
        elif lower > upper:
            found.append(f"{where}: L{upper} imports L{lower}")
        elif lower == upper and upper > 0 and "." in edge.importer + target:
            found.append(f"{where}: siblings of L{upper}")
    return found


def room(module: str) -> str | None:
    """The process that a module belongs to; None for what all of them use."""
    name = ".".join(module.split(".")[:2])
    return name if name in ROOMS else None


def through_walls(tree: Tree) -> list[str]:
    found = []
    for edge in tree.imports:
        target = tree.own_target(edge)
        if target and room(target) and room(target) != room(edge.importer) and edge.importer.startswith("workers."):
            found.append(f"{edge.importer} -> {target} (line {edge.line}): {room(target)} is a process of its own")
    return found


def mode_tests(tree: Tree) -> list[str]:
    """Lines that ask whether the node replicates by fan-out. Without compat/, no such line would be needed."""
    return [
        f"{tree.name(path)} (line {number}) uses {match[0]}: let the wiring pass in what differs"
        for path in tree.files
        if tree.name(path) not in WIRING and not tree.name(path).startswith(KNOWS_MODE)
        for number, line in enumerate(path.read_text().split("\n"), 1)
        if (match := MODE.search(line) or ("is_logged" in line and INDIRECT_MODE.search(line)))
    ]


def without_layer(tree: Tree) -> list[str]:
    return [
        f"{module} is in no layer" for module in sorted(tree.modules) if module != "__init__" and layer(module) is None
    ]


def cycles(tree: Tree) -> list[str]:
    """Import cycles. Cimports count, and so do imports inside functions, which only hide a cycle."""
    edges: dict[str, set[str]] = {}
    for edge in tree.imports:
        target = tree.own_target(edge)
        if target and target != edge.importer and not edge.typing_only:
            edges.setdefault(edge.importer, set()).add(target)
    done: set[str] = set()
    found = []

    def visit(module: str, path: list[str]) -> None:
        if module in path:
            found.append(" -> ".join([*path[path.index(module) :], module]))
        elif module not in done:
            for target in sorted(edges.get(module, ())):
                visit(target, [*path, module])
            done.add(module)

    for module in sorted(edges):
        visit(module, [])
    return found


def impurities(tree: Tree) -> list[str]:
    found = []
    for edge in tree.imports:
        if not edge.importer.startswith(PURE) or edge.typing_only or edge.target in PASSED_IN:
            continue
        top = edge.target.partition(".")[0]
        header = edge.target.removeprefix("header:") if edge.target.startswith("header:") else ""
        if top in IMPURE or IMPURE_C.match(edge.target) or (header and IMPURE_HEADERS.fullmatch(header)):
            found.append(f"{edge.importer} (line {edge.line}) uses {edge.target}: pass it in")
    return found


def one_stores_words(tree: Tree) -> list[str]:
    """Commands in code, comments or docstrings that are to hold for every store, and ways around the dialect."""
    found = [
        f"{edge.importer} (line {edge.line}) uses {ONE_STORE}: ask datastore.dialect"
        for edge in tree.imports
        if tree.own_target(edge) == ONE_STORE and group(edge.importer) != group(ONE_STORE)
    ]
    for path in tree.files:
        if path.suffix == ".py" and tree.name(path).startswith(ANY_STORE):
            for number, line in enumerate(path.read_text().split("\n"), 1):
                for word in sorted(STORES_WORDS.intersection(re.findall(r"(?<![A-Z_.])[A-Z]{2,}(?!\w)", line))):
                    found.append(f"{tree.name(path)} (line {number}) says {word}: ask datastore.dialect")
    return found


def one_protocols_functions(tree: Tree) -> list[str]:
    return [
        f"{edge.importer} (line {edge.line}) uses {edge.target}: ask protocol.protocol or datastore.dialect"
        for edge in tree.imports
        if edge.importer.startswith(ANY_PROTOCOL)
        and not edge.importer.startswith(EACH_PROTOCOL)
        and (tree.own_target(edge) or "").startswith(ONE_PROTOCOL)
    ]


def unused(tree: Tree, elsewhere: Mapping[str, str]) -> list[str]:
    """Modules that nothing imports; `elsewhere` is further Python (tests). A dotted name in any text counts too."""
    edges = [edge for edge in tree.imports if tree.own_target(edge) != edge.importer]
    for name, text in elsewhere.items():
        edges += [Import(name, target, line) for targets, line, *_ in python_imports(text, []) for target in targets]
    used = {tree.own_target(edge) for edge in edges}
    texts = "\n".join([*(path.read_text() for path in tree.files), *elsewhere.values()])
    return [
        f"{module} is imported by nothing"
        for module in sorted(tree.modules - tree.packages - used - ENTRY_POINTS)
        if not re.search(rf"{PACKAGE}\.{re.escape(module)}\b", texts)
    ]


def deep_classes(tree: Tree) -> list[str]:
    """Classes of the data path with more ancestors than a reader of one method can look through."""
    bases: dict[str, str] = {}
    for path in tree.files:
        if path.suffix == ".pxd" and "workers" in path.parts:
            bases.update(CYTHON_CLASS.findall(path.read_text()))
    found = []
    for name in bases:
        line = [name]
        while line[-1] in bases:
            line.append(bases[line[-1]])
        if len(line) - 1 > ANCESTORS_MOST:
            found.append(" < ".join(line) + ": let one hold the other")
    return found


def imports_of_suites(sources: Mapping[str, str]) -> list[str]:
    """Imports of tests.e2e or tests.accept from outside that suite. `sources` maps dotted module names to text."""
    return [
        f"{module} (line {line}) imports {target}: move the shared code to tests/kit"
        for module, text in sources.items()
        for targets, line, *_ in python_imports(text, module.split(".")[:-1])
        for target in targets
        for suite in SUITES
        if f"{target}.".startswith(suite) and not module.startswith(suite)
    ]


# ---- the package obeys them ------------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def tree() -> Tree:
    return Tree(ROOT / PACKAGE)


def sources_of_tests() -> dict[str, str]:
    return {".".join(p.relative_to(ROOT).with_suffix("").parts): p.read_text() for p in (ROOT / "tests").rglob("*.py")}


def test_suites_share_code_only_through_the_kit():
    broken = imports_of_suites(sources_of_tests())
    assert not broken, "\n".join(broken)


def test_imports_point_downwards(tree):
    broken = wrong_directions(tree)
    assert not broken, "\n".join(broken)


def test_the_processes_share_only_links_and_base(tree):
    broken = through_walls(tree)
    assert not broken, "\n".join(broken)


def test_only_compat_and_the_wiring_test_the_replication_mode(tree):
    broken = mode_tests(tree)
    assert not broken, "\n".join(broken)


def test_the_data_path_is_made_of_parts(tree):
    broken = deep_classes(tree)
    assert not broken, "\n".join(broken)


def test_every_module_is_in_a_layer(tree):
    broken = without_layer(tree)
    assert not broken, "\n".join(broken)


def test_there_are_no_import_cycles(tree):
    broken = cycles(tree)
    assert not broken, "\n".join(broken)


def test_pure_packages_are_pure(tree):
    broken = impurities(tree)
    assert not broken, "\n".join(broken)


def test_replication_names_no_command_of_a_store(tree):
    broken = one_stores_words(tree)
    assert not broken, "\n".join(broken)


def test_workers_name_no_protocol(tree):
    broken = one_protocols_functions(tree)
    assert not broken, "\n".join(broken)


def test_every_file_is_imported_by_something(tree):
    broken = unused(tree, sources_of_tests())
    assert not broken, "\n".join(broken)


# ---- and they are able to fail ---------------------------------------------------------------------------------------


def package(tmp_path: Path, **files: str) -> Tree:
    """A small package; `protocol__resp_pyx="..."` is protocol/resp.pyx."""
    for name, text in files.items():
        stem, _, suffix = name.rpartition("_")
        path = tmp_path / PACKAGE / (stem.replace("__", "/") + "." + suffix)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    return Tree(tmp_path / PACKAGE)


def test_an_upward_import_is_named(tmp_path):
    tree = package(tmp_path, protocol__resp_py="def f():\n    from ..workers import base\n", workers__base_py="")
    assert wrong_directions(tree) == ["protocol.resp -> workers.base (line 2): L1 imports L5"]


def test_only_the_wiring_imports_compat(tmp_path):
    text = "from dynomite_mp.compat import switch\n"
    tree = package(tmp_path, workers__io__worker_py=text, workers__io__timer_py=text, compat__switch_py="")
    assert wrong_directions(tree) == ["workers.io.timer -> compat.switch (line 1): only the wiring may use compat"]


def test_a_test_of_the_mode_is_named(tmp_path):
    text = "if config.has_log:\n    pass\n"
    tree = package(tmp_path, workers__io__worker_py=text, workers__io__timer_py=text, compat__switch_py=text)
    assert mode_tests(tree) == ["workers.io.timer (line 1) uses config.has_log: let the wiring pass in what differs"]


@pytest.mark.parametrize(
    "condition",
    [
        "not (self._context.is_alone or self._context.command_path.is_logged)",
        "not (command_path.is_logged or context.is_alone)",
        "not context.is_alone and not path.is_logged",
        "len(context.near) < context.nodes and is_logged",
        "not owners.is_logged and owners.table.has_replicas",
        "has_replicas(topology) and not is_logged",
        "node.cluster.fanout",
        "node.cluster.modes",
        "source.read().cluster.mode.reason.endswith(STUCK)",
        'node.cluster.mode.name != "log"',
    ],
)
def test_an_indirect_test_of_the_mode_is_named(tmp_path, condition):
    assert len(mode_tests(package(tmp_path, workers__io__timer_py=f"if {condition}:\n    pass\n"))) == 1


def test_a_cycle_through_a_function_is_named(tmp_path):
    tree = package(tmp_path, cli__a_py="from .b import x\n", cli__b_py="def f():\n    from dynomite_mp.cli import a\n")
    assert cycles(tree) == ["cli.a -> cli.b -> cli.a"]


def test_a_protocol_on_the_way_is_named(tmp_path):
    tree = package(
        tmp_path,
        workers__links__conn_pyx="from dynomite_mp.protocol.redis.resp cimport next_reply\n",
        protocol__redis__resp_pxd="",
    )
    assert one_protocols_functions(tree) == [
        "workers.links.conn (line 1) uses dynomite_mp.protocol.redis.resp.next_reply: "
        "ask protocol.protocol or datastore.dialect"
    ]


def test_a_sibling_cimport_is_named(tmp_path):
    tree = package(
        tmp_path,
        ipc__ring_pyx="from dynomite_mp.protocol.buffer cimport (\n    Buf,\n    buf_len)\n",
        protocol__buffer_pxd="",
        protocol__buffer_pyx="cimport dynomite_mp.ipc.ring\n",
        ipc__ring_pxd="",
    )
    assert wrong_directions(tree) == [
        "ipc.ring -> protocol.buffer (line 1): siblings of L1",
        "ipc.ring -> protocol.buffer (line 1): siblings of L1",
        "protocol.buffer -> ipc.ring (line 1): siblings of L1",
    ]
    assert cycles(tree) == ["ipc.ring -> protocol.buffer -> ipc.ring"]


def test_stubs_may_name_each_other(tmp_path):
    files = {"ipc__a_pyx": "from .b import x\n", "ipc__b_pyx": "", "ipc__b_pyi": "from .a import y\n"}
    assert cycles(package(tmp_path, **files)) == []
    assert cycles(package(tmp_path, **files, ipc__b_pxd="from .a cimport y\n")) == ["ipc.a -> ipc.b -> ipc.a"]


def test_relative_imports_inside_a_package_are_fine(tmp_path):
    tree = package(
        tmp_path, protocol__a_pyx="from .b cimport x\nfrom . cimport c\n", protocol__b_pxd="", protocol__c_pxd=""
    )
    assert wrong_directions(tree) == []
    assert {tree.own_target(edge) for edge in tree.imports} == {"protocol.b", "protocol.c"}


def test_lower_layers_are_fine_and_the_client_stays_off_the_rings(tmp_path):
    tree = package(
        tmp_path,
        client__pool_py="from dynomite_mp.membership import token\nimport dynomite_mp.ipc.ring\n"
        "import dynomite_mp.errors",
        membership__token_py="", ipc__ring_py="", errors_py="", config__values_py="from dynomite_mp import errors\n",
    )  # fmt: skip
    assert wrong_directions(tree) == ["client.pool -> ipc.ring (line 2): client may not use ipc"]


def test_a_way_through_a_wall_is_named(tmp_path):
    tree = package(
        tmp_path,
        workers__io__path_pyx="from dynomite_mp.workers.links.conn cimport Conn\n",
        workers__links__conn_pyx="from dynomite_mp.workers.io import path\n",
        workers__admin__routes_py="import dynomite_mp.workers.io.path\n",
    )
    assert through_walls(tree) == [
        "workers.admin.routes -> workers.io.path (line 1): workers.io is a process of its own",
        "workers.links.conn -> workers.io.path (line 1): workers.io is a process of its own",
    ]


def test_a_chain_of_classes_is_named(tmp_path):
    tree = package(
        tmp_path,
        workers__conn_pxd="cdef class Conn:\n    pass\n\ncdef class Source(Conn):\n    pass\n",
        workers__client_pxd="cdef class Client(Source):\n    pass\n\n\ncdef class Guest(Client):\n    pass\n",
    )
    assert deep_classes(tree) == ["Guest < Client < Source < Conn: let one hold the other"]


def test_a_stray_module_is_named(tmp_path):
    tree = package(tmp_path, stray_py="", supervisor__signals_py="", config__values_py="")
    assert without_layer(tree) == ["stray is in no layer"]


def test_a_clock_is_named(tmp_path):
    tree = package(
        tmp_path,
        membership__failure_py="import time\nfrom typing import TYPE_CHECKING\nif TYPE_CHECKING:\n    import random\n",
        protocol__resp_pyx='from posix.time cimport clock_gettime\ncdef extern from "<sys/socket.h>":\n    pass\n',
        workers__io_py="import time\n",
    )
    assert impurities(tree) == [
        "membership.failure (line 1) uses time: pass it in",
        "protocol.resp (line 1) uses posix.time.clock_gettime: pass it in",
        "protocol.resp (line 2) uses header:sys/socket.h: pass it in",
    ]


def test_a_command_of_a_store_is_named(tmp_path):
    tree = package(
        tmp_path,
        workers__replication__sizes_py='ask("DBSIZE")\nsend(b"*1\\r\\n$4\\r\\nPING\\r\\n")\n# DYNO, OTHER_TYPE\n',
        workers__replication__missed_pyx='"""SET, of a client"""\n',
        workers__io__link_py="from dynomite_mp.datastore.redis.dialect import Redis\nPING = 1\n",
        datastore__dialect_py="from dynomite_mp.datastore.redis.dialect import Redis\n",
        datastore__redis__dialect_py="",
    )
    assert one_stores_words(tree) == [
        "workers.io.link (line 1) uses datastore.redis.dialect: ask datastore.dialect",
        "workers.replication.sizes (line 1) says DBSIZE: ask datastore.dialect",
        "workers.replication.sizes (line 2) says PING: ask datastore.dialect",
    ]


def test_a_file_that_nothing_imports_is_named(tmp_path):
    tree = package(
        tmp_path,
        cli_py="from dynomite_mp.protocol import used\n",
        protocol__used_py="",
        protocol__lost_py="",
        protocol__named_py="",
    )
    tests = {"t": 'import_module("dynomite_mp.protocol.named")'}
    assert unused(tree, tests) == ["protocol.lost is imported by nothing"]


def test_an_import_between_suites_is_named():
    sources = {
        "tests.e2e.node.test_a": "from tests.accept.node import b\nfrom tests.e2e.node import test_c\n",
        "tests.accept.node.b": "from tests.kit.nodes import Node\nfrom ...e2e import conftest\n",
        "tests.kit.nodes": "import tests.accept\n",
    }
    assert [line.partition(":")[0] for line in imports_of_suites(sources)] == [
        "tests.e2e.node.test_a (line 1) imports tests.accept.node.b",
        "tests.accept.node.b (line 2) imports tests.e2e.conftest",
        "tests.kit.nodes (line 1) imports tests.accept",
    ]
