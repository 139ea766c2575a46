"""Lets Python import a .pyx file by its own name, although all those of its folder are compiled as one module.

setup.py makes that module, `_joined`. A part is known by its stub, which is installed with it. It forwards attribute
lookups to the joined module, so a test that replaces a name must replace it there.
"""

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path
from types import ModuleType
from typing import Final

JOINED: Final = "_joined"


class JoinedParts:
    """A finder and its loader, for `sys.meta_path`. It comes first, or a file of an older build could be found."""

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        folder, _, part = name.rpartition(".")
        if not (path and folder.startswith(f"{__package__}.") and Path(path[0], f"{part}.pyi").exists()):
            return None
        joined = PathFinder.find_spec(f"{folder}.{JOINED}", path)
        if joined is None:
            return None
        # To derive from importlib.abc.Loader would cost every process the import of importlib.resources.
        return ModuleSpec(name, self, origin=joined.origin)  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        """Forward lookups first, because the joined module may import Python code that imports this part."""
        joined = f"{module.__package__}.{JOINED}"
        vars(module)["__getattr__"] = lambda name: getattr(sys.modules[joined], name)
        import_module(joined)
