"""Builds the compiled modules; everything else about the package stands in pyproject.toml.

DYNOMITE_MP_SANITIZE=1 builds with the address and undefined-behaviour sanitizers (make asan).
DYNOMITE_MP_NO_EXTENSIONS=1 builds none: the Makefile installs the commands first and compiles in place afterwards.

Most of what a compiler gets from Cython is no code of ours: what imports a module, and support code that every module
has. It is optimized less, which saves a third of the time; what requests pass is optimized fully.
"""

import gc
import os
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
}
SUPPORT = "dynomite_mp._support"
"""Module of Cython's own functions, which the others share instead of each having them."""

COMPILE = ["-O2", "-g0", "-fno-strict-aliasing", "-fno-plt", "-DCYTHON_CLINE_IN_TRACEBACK=0"]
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
"""Sections of a generated file, and how they are optimized from there on."""


def extensions() -> list[Extension]:
    """One extension per .pyx, named by its path."""
    if os.environ.get("DYNOMITE_MP_NO_EXTENSIONS"):
        return []
    found = [Extension(SUPPORT, [], extra_compile_args=COMPILE, extra_link_args=LINK)]
    for path in sorted(Path("dynomite_mp").rglob("*.pyx")):
        name = ".".join(path.with_suffix("").parts)
        found.append(
            Extension(
                name,
                [str(path)],
                include_dirs=["dynomite_mp/ipc"],
                depends=[str(p) for p in Path("dynomite_mp").rglob("*.h")],
                extra_compile_args=COMPILE,
                extra_link_args=LINK,
            )
        )
    return found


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
            # Cython keeps nearly all that it makes until a module is done; to look for garbage takes 40 % of its time.
            gc.disable()
            self.extensions[:] = cythonize(
                self.extensions,
                build_dir="build/cython",
                compiler_directives=DIRECTIVES,
                nthreads=JOBS,
                shared_utility_qualified_name=SUPPORT,
                shared_utility_features_disabled=["MemoryView"],
            )
            gc.enable()
            for extension in self.extensions:
                extension._needs_stub = False
                for source in extension.sources:
                    optimize_less(Path(source))
        super().run()


setup(ext_modules=extensions(), cmdclass={"build_ext": CompileOnce})
