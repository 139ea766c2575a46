"""The .pyx files of a folder are compiled as one module (setup.py), so they have one set of names between them.
What the compiler would refuse of files that stand apart, and lets pass of joined ones, is refused here."""

import builtins
import importlib
import traceback
from collections import defaultdict
from pathlib import Path

import pytest
from Cython.Compiler import ExprNodes, Nodes
from Cython.Compiler.TreeFragment import parse_from_strings

ROOT = Path(__file__).resolve().parents[2]
FOLDERS = sorted({path.parent for path in (ROOT / "dynomite_mp").rglob("*.pyx")} - {ROOT / "dynomite_mp/protocol"})
SAME_EVERYWHERE = {"log", "_"}


def declared(declarator):
    while not hasattr(declarator, "name"):
        declarator = declarator.base
    return declarator.name


def targets(node):
    if node.is_sequence_constructor:
        return [name for one in node.args for name in targets(one)]
    return [node.name] if node.is_name else []


def bound(node, own):
    """The names that a statement at the top of a file binds, each with where it comes from."""
    match node:
        case Nodes.StatListNode():
            return [found for one in node.stats for found in bound(one, own)]
        case Nodes.CDefExternNode():
            return bound(node.body, own)
        case Nodes.FromCImportStatNode():
            return [(alias or name, node.module_name) for _, name, alias in node.imported_names]
        case Nodes.FromImportStatNode():
            return [(target.name, node.module.module_name.value) for _, target in node.items]
        case Nodes.SingleAssignmentNode(rhs=ExprNodes.ImportNode()):
            return [(node.lhs.name, "import")]
        case Nodes.SingleAssignmentNode():
            names = targets(node.lhs)
        case Nodes.ForInStatNode():
            names = targets(node.target) + [name for name, _ in bound(node.body, own)]
        case Nodes.CEnumDefNode():
            names = [item.name for item in node.items] + ([node.name] if node.name else [])
        case Nodes.CVarDefNode():
            names = [declared(one) for one in node.declarators]
        case Nodes.CFuncDefNode() | Nodes.CTypeDefNode():
            names = [declared(node.declarator)]
        case Nodes.CClassDefNode():
            names = [node.class_name]
        case Nodes.DefNode() | Nodes.PyClassDefNode() | Nodes.CStructOrUnionDefNode():
            names = [node.name]
        case _:
            names = []
    return [(name, own) for name in names]


def walk(node):
    yield node
    for attribute in node.child_attrs or ():
        children = getattr(node, attribute, None)
        for child in children if isinstance(children, list) else [children]:
            if isinstance(child, Nodes.Node):
                yield from walk(child)


def used(tree):
    """The names of classes and constants that a file uses; a name in small letters may be a local one."""
    named = (ExprNodes.NameNode, Nodes.CSimpleBaseTypeNode)
    return {node.name for node in walk(tree) if isinstance(node, named) and node.name and node.name[0].isupper()}


def faults(folder, root):
    origins, known, uses = defaultdict(set), defaultdict(set), defaultdict(set)
    for part in sorted(folder.glob("*.pyx")):
        own = ".".join(part.relative_to(root).with_suffix("").parts)
        for path in filter(Path.exists, (part, part.with_suffix(".pxd"))):
            level = "module_pxd" if path.suffix == ".pxd" else "module"
            tree = parse_from_strings(path.name, path.read_text(), level=level).body
            uses[part.stem] |= used(tree)
            for name, origin in bound(tree, own):
                origins[name].add(origin)
                known[part.stem].add(name)
    found = [f"{name} is of {' and of '.join(sorted(places))}: give it one home, or two names"
             for name, places in origins.items() if len(places) > 1 and name not in SAME_EVERYWHERE]
    found += [f"{name} hides Python's from all parts" for name in origins if hasattr(builtins, name)]
    found += [f"{part} uses {name} and does not import it"
              for part, names in uses.items() for name in sorted(names & origins.keys() - known[part])]
    return found


@pytest.mark.parametrize("folder", FOLDERS, ids=lambda folder: folder.name)
def test_a_name_means_one_thing_in_a_folder(folder):
    assert faults(folder, ROOT) == []


def test_what_joining_would_hide_is_named(tmp_path):
    (tmp_path / "a.pyx").write_text("LIMIT = 1\ncdef enum:\n    ROOM = 2\ndef filter():\n    pass\n")
    (tmp_path / "b.pyx").write_text("LIMIT = 2\ncdef int room():\n    return ROOM\n")
    assert faults(tmp_path, tmp_path) == [
        "LIMIT is of a and of b: give it one home, or two names",
        "filter hides Python's from all parts",
        "b uses ROOM and does not import it",
    ]


def test_a_part_is_imported_by_its_name_and_nothing_else_is():
    assert importlib.import_module("dynomite_mp.membership.token").hash_key
    with pytest.raises(ModuleNotFoundError):
        importlib.import_module("dynomite_mp.membership.no_such_part")


def test_a_traceback_names_the_file_and_line_of_the_source():
    from dynomite_mp.membership.token import hash_kind

    with pytest.raises(ValueError, match="unknown hash") as caught:
        hash_kind("no such hash")
    last = traceback.extract_tb(caught.tb)[-1]
    assert last.filename == "dynomite_mp/membership/token.pyx"
    assert "raise" in (ROOT / last.filename).read_text().splitlines()[last.lineno - 1]
