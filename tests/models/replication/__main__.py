"""Checks the models of the replication log with Spin: every scenario must pass, and must fail without each rule.

    python -m tests.models.replication                  everything
    python -m tests.models.replication merge FENCING    some scenarios and rules; a violation is shown with its trace

A model's verifier is compiled once and reads the bounds and the rules from its environment, because compiling takes
longer than most searches.
"""

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final, NamedTuple

from tests.models.replication.scenarios import LIMITS, MODELS, RULES, SCENARIOS, AnyBounds

MEMORY_MB: Final = 2000
JOBS: Final = 2
SHORT_TRACE_STEPS: Final = (12, 16, 20, 28)
VIOLATION: Final = re.compile(r"assertion violated (\w+) \(at depth")
INCOMPLETE: Final = re.compile(r"Search not completed|too small|out of memory|MEMLIM bound")


class Outcome(NamedTuple):
    states: int
    violated: str
    """The property; empty if the search was complete and found no violation."""
    trace: str


class SearchFailed(Exception):
    """The verifier ended without a verdict."""


def bounds_of(name: str) -> AnyBounds:
    return (SCENARIOS | LIMITS)[RULES[name].scenario if name in RULES else name]


def compile_verifier(root: Path, kind: type[AnyBounds]) -> None:
    folder = root / kind.__name__
    folder.mkdir()
    for source in Path(__file__).parent.glob("*.pml"):
        shutil.copy(source, folder)
    names = [*map(str.upper, kind._fields), *RULES]
    reads = "".join(f'{name} = atoi(getenv("{name}"));\n' for name in names)
    declarations = f"hidden byte {', '.join(names)};\ninline read_parameters() {{ c_code {{\n{reads}}} }}\n"
    (folder / "parameters.pml").write_text(declarations)
    subprocess.run(["spin", "-a", MODELS[kind]], cwd=folder, check=True)
    # All steps use global variables, so partial order reduction would save nothing.
    options = ["-O1", "-w", "-DSAFETY", "-DNOREDUCE", f"-DMEMLIM={MEMORY_MB}"]
    subprocess.run(["gcc", *options, "-o", "pan", "pan.c"], cwd=folder, check=True)


def search(folder: Path, bounds: AnyBounds, without: str, is_violation_expected: bool) -> Outcome:
    """Looks for a short trace first if one is expected. Only a complete search can pass."""
    values = {name.upper(): value for name, value in bounds._asdict().items()} | {one: one != without for one in RULES}
    environment = os.environ | {name: str(int(value)) for name, value in values.items()}
    own = tempfile.mkdtemp(dir=folder)  # for its trail file

    def pan(*arguments: str) -> str:
        ended = subprocess.run([folder / "pan", *arguments], cwd=own, env=environment, capture_output=True, text=True)
        return ended.stdout + ended.stderr

    for steps in (*(SHORT_TRACE_STEPS if is_violation_expected else ()), 10_000):
        output = pan("-n", "-w22", f"-m{steps}")
        if violation := VIOLATION.search(output):
            return Outcome(0, violation[1], pan("-S").partition("pan:")[0])
    states = re.search(r"(\d+) states, stored", output)
    if states is None or "errors: 0" not in output or INCOMPLETE.search(output):
        raise SearchFailed(output)
    return Outcome(int(states[1]), "", "")


def check(root: Path, name: str, shows_trace: bool) -> tuple[bool, str]:
    """Returns whether the outcome is the expected one, and the text to print."""
    rule = RULES.get(name)
    must_fail = name not in SCENARIOS
    bounds = bounds_of(name)
    label = f"{rule.scenario} without {name}" if rule else f"{name} (a known limit)" if must_fail else name
    try:
        outcome = search(root / type(bounds).__name__, bounds, name, must_fail)
    except SearchFailed as failure:
        return False, f"FAILED  {label}: the search did not finish; Spin's output follows\n{failure}"
    is_expected = bool(outcome.violated) == must_fail
    result = f"violates {outcome.violated}" if outcome.violated else f"no violation in {outcome.states:,} states"
    lines = [f"{'ok' if is_expected else 'FAILED':<8}{label:<52}{result}"]
    if shows_trace or not is_expected:
        lines += [f"        {rule.statement}"] if rule else []
        lines += [f"            {step}" for step in outcome.trace.splitlines()]
    return is_expected, "\n".join(lines)


def main() -> int:
    known = [*SCENARIOS, *RULES, *LIMITS]
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="NAME", help=", ".join(known))
    names = parser.parse_args().names
    if unknown := [name for name in names if name not in known]:
        parser.error(f"{unknown[0]} is no scenario or rule; --help lists them")
    if missing := [program for program in ("spin", "gcc") if not shutil.which(program)]:
        sys.exit(f"The model cannot be checked without {' and '.join(missing)}: apt-get install {' '.join(missing)}")
    failures = 0
    with tempfile.TemporaryDirectory() as folder, ThreadPoolExecutor(JOBS) as pool:
        for kind in {type(bounds_of(name)) for name in names or known}:
            compile_verifier(Path(folder), kind)
        for is_expected, text in pool.map(lambda name: check(Path(folder), name, bool(names)), names or known):
            print(text, flush=True)
            failures += not is_expected
    print(f"{failures} of {len(names or known)} checks failed" if failures else "All checks passed")
    return int(failures > 0)


if __name__ == "__main__":
    sys.exit(main())
