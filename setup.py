"""Builds the compiled modules; everything else about the package stands in pyproject.toml.

DYNOMITE_MP_SANITIZE=1 builds with the address and undefined-behaviour sanitizers (make asan).
DYNOMITE_MP_NO_EXTENSIONS=1 builds none: the Makefile installs the commands first and compiles in place afterwards.

An extension module costs Cython and the compiler a second or two whatever it holds, so the .pyx files of a folder are
compiled as one, `_joined`, and dynomite_mp/joined_parts.py lets Python import each by its own name. What is compiled
are copies in build/cython whose cimports name the joined modules; a copy has the path and the lines of its original.

A .py file is compiled too if it has a .pxd file, which gives the C types of its classes. It is a module of its own.
"""

import contextlib
import gc
import os
import re
from graphlib import TopologicalSorter
from pathlib import Path

from setuptools import Extension, setup
from setuptools.command.build_ext import build_ext

DIRECTIVES = {
    "language_level": 3,
    "boundscheck": False,
    "wraparound": False,
    "initializedcheck": False,
    "cdivision": True,
    "embedsignature": False,
    "freethreading_compatible": True,
    "auto_pickle": False,
    "emit_code_comments": False,
}
AS_PYTHON = (
    "# cython: boundscheck=True, wraparound=True, cdivision=False, annotation_typing=False, infer_types=True, "
    "binding=False\n"
)
"""A compiled .py file keeps Python's indexes and division. As C types, annotations would refuse subclasses."""
SUPPORT = "dynomite_mp._support"
"""Module of Cython's own functions, which the others share instead of each having them."""

COMPILE = ["-O2", "-g0", "-fno-strict-aliasing", "-fno-plt", "-DCYTHON_CLINE_IN_TRACEBACK=0"]
COMPILE += ["-Wno-sign-compare"]  # of Cython's own loops
LINK: list[str] = []
if os.environ.get("DYNOMITE_MP_SANITIZE"):
    # A load through NULL is caught by the address sanitizer; -fsanitize=null would also refuse offsetof by hand.
    SANITIZE = ["-fsanitize=address,undefined", "-fno-sanitize=null", "-fno-sanitize-recover=undefined"]
    SANITIZE += ["-fno-omit-frame-pointer"]
    COMPILE = ["-O1", "-g", "-fno-strict-aliasing", *SANITIZE]
    LINK = SANITIZE

JOBS = os.cpu_count() or 1
SECTION = "/* #### Code section: {} ### */"
LESS = {"init_module": "O0", "utility_code_def": "O1"}
"""Sections of a generated file that hold no code of ours, and how they are optimized from there on."""

PACKAGE = Path("dynomite_mp")
COPIES = Path("build/cython")
APART = {PACKAGE / "protocol"}
"""Folders whose files stay modules of their own: those of protocol/redis stand between them."""
SERVER_MODULE = PACKAGE / "disk/workbench_module.c"
"""Plain C that a Valkey loads, not Python. It is built as an extension only to be installed like one."""
IMPORT = re.compile(r"^from (dynomite_mp[\w.]+) c?import (?:\([^)]*\)|.*)", re.MULTILINE)


def dotted(path: Path) -> str:
    return ".".join(path.with_suffix("").parts)


def compiled_as() -> dict[Path, Path]:
    """Each .pyx, and the one that Cython is given for it."""
    sources = sorted(PACKAGE.rglob("*.pyx"))
    return {path: path if path.parent in APART else path.with_stem("_joined") for path in sources}


def typed_python() -> list[Path]:
    return sorted(path for path in PACKAGE.rglob("*.py") if path.with_suffix(".pxd").exists())


def python_copy(path: Path) -> str:
    """Hide from Cython the imports of the names that the .pxd file cimports, so that it calls them directly."""

    def names_in(line: re.Match[str]) -> list[str]:
        return re.findall(r"\w+(?: as \w+)?", line[0].partition("import ")[2].partition("#")[0])

    def without_cimported(line: re.Match[str]) -> str:
        left = ", ".join(name for name in names_in(line) if name not in cimported)
        hidden = ", ".join(name for name in names_in(line) if name in cimported)
        head = f"from {line[1]} import"
        parts = left and f"{head} {left}", hidden and f"exec('{head} {hidden}', globals())"
        return "; ".join(filter(None, parts)) + "\n" * line[0].count("\n")

    types = path.with_suffix(".pxd").read_text(encoding="utf-8")
    cimported = {name for line in IMPORT.finditer(types) for name in names_in(line)}
    return AS_PYTHON + IMPORT.sub(without_cimported, path.read_text(encoding="utf-8")).replace("\n\n", "\n", 1)


def extensions() -> list[Extension]:
    """The largest first, so that no core waits for it at the end."""
    if os.environ.get("DYNOMITE_MP_NO_EXTENSIONS"):
        return []
    sizes = {path: path.stat().st_size for path in typed_python()}
    for path, whole in compiled_as().items():
        sizes[whole] = sizes.get(whole, 0) + path.stat().st_size
    how = {
        "include_dirs": ["dynomite_mp/ipc"],
        "extra_compile_args": COMPILE,
        "extra_link_args": LINK,
    }
    found = [Extension(dotted(whole), [str(whole)], **how) for whole in sorted(sizes, key=sizes.get, reverse=True)]
    for extension in found:
        if extension.sources[0].endswith(".py"):  # it runs once after each wake-up, so its cost is cache misses
            extension.extra_compile_args = [flag.replace("-O2", "-Os") for flag in COMPILE]
    server_module = Extension(dotted(SERVER_MODULE), [str(SERVER_MODULE)], extra_compile_args=["-O2", "-g0"])
    return [*found, Extension(SUPPORT, [], **how), server_module]


def copies() -> dict[Path, str]:
    """The texts that Cython gets, by their paths."""
    wholes = compiled_as()
    homes = {dotted(path): dotted(whole) for path, whole in wholes.items()}
    texts = dict.fromkeys(PACKAGE.rglob("__init__.py"), "")
    texts |= {path: path.read_text(encoding="utf-8") for path in [*PACKAGE.rglob("*.h"), SERVER_MODULE]}
    texts |= {path: python_copy(path) for path in typed_python()}
    needs: dict[Path, list[Path]] = {path: [] for path in wholes}
    for path in [*PACKAGE.rglob("*.pxd"), *wholes]:
        part = path.with_suffix(".pyx")

        def redirected(line: re.Match[str], part: Path = part) -> str:
            home = homes.get(line[1])
            if home is not None and home == homes.get(dotted(part)) and line[1] != home:
                needs[part].append(part.with_stem(line[1].rpartition(".")[2]))
                return "\n" * line[0].count("\n")
            return line[0].replace(line[1], home or line[1], 1)

        texts[path] = IMPORT.sub(redirected, path.read_text(encoding="utf-8"))
    # A part stands behind those that it needs, as it would have been imported after them.
    for part in TopologicalSorter({part: sorted(needs[part]) for part in wholes}).static_order():
        for kind in (".pxd", ".pyx"):
            if wholes[part] != part and part.with_suffix(kind) in texts:
                whole = wholes[part].with_suffix(kind)
                texts[whole] = texts.get(whole, "") + f'include "{part.with_suffix(kind).name}"\n'
    return texts


def write_copies() -> None:
    """A copy that is right keeps its time: by that Cython knows what it has to do."""
    for path, text in copies().items():
        copy = COPIES / path
        if not copy.exists() or copy.read_text(encoding="utf-8") != text:
            copy.parent.mkdir(parents=True, exist_ok=True)
            copy.write_text(text, encoding="utf-8")


def optimize_less(path: Path) -> None:
    """Marks the sections of a generated file where it matters least. The file keeps its time: by that the next build
    knows whether its source has changed since, and whether it has to be compiled."""
    text = path.read_text(encoding="utf-8")
    times = path.stat()
    for name, level in LESS.items():
        section = SECTION.format(name)
        pragma = f'#pragma GCC optimize ("{level}")\n{section}'
        if pragma not in text:
            text = text.replace(section, pragma, 1)
    path.write_text(text, encoding="utf-8")
    os.utime(path, ns=(times.st_atime_ns, times.st_mtime_ns))


class CompileOnce(build_ext):
    """Cython runs where modules are built, not each time that somebody asks this file for a name or a version."""

    def finalize_options(self) -> None:
        super().finalize_options()
        self.parallel = self.parallel or JOBS

    def run(self) -> None:
        from Cython.Build import cythonize

        if self.extensions:
            write_copies()
            # Cython keeps nearly all that it makes until a module is done; to look for garbage takes 40 % of its time.
            gc.disable()
            with contextlib.chdir(COPIES):  # tracebacks name a file by its way from here
                self.extensions[:] = cythonize(
                    self.extensions,
                    compiler_directives=DIRECTIVES,
                    nthreads=JOBS,
                    shared_utility_qualified_name=SUPPORT,
                    shared_utility_features_disabled=["MemoryView"],
                )
            gc.enable()
            for extension in self.extensions:
                extension._needs_stub = False
                extension.sources = [str(COPIES / source) for source in extension.sources]
                extension.depends = [str(path) for path in PACKAGE.rglob("*.h")]
                for source in extension.sources:
                    optimize_less(Path(source))
        super().run()

    def get_source_files(self) -> list[str]:
        """For a source distribution, to which MANIFEST.in brings the real ones."""
        return []


setup(ext_modules=extensions(), cmdclass={"build_ext": CompileOnce})
