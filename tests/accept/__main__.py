"""Runs the acceptance scripts: `python -m tests.accept [TOPIC ...] [--list] [--short] [-- ARGS]`.

An acceptance script is a module in a folder here with TOPIC (one word), TITLE (one line) and main(argv) -> int. It
measures one thing that is promised, prints the figure, and returns 0 when the promise holds. It may be slow, and it
may need programs that are not everywhere; SKIPPED says so.

Every script has a short form. Its arguments are `--short`, unless the module names others in SHORT.
"""

import argparse
import importlib
import signal
import subprocess
import sys
import time
import traceback
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from tests.kit.one_node import SKIPPED

OUTPUTS = Path("build/accept")
SHORT_LIMIT_S = 900
WORDS = {0: "holds", SKIPPED: "skipped"}


@dataclass(frozen=True)
class Script:
    """One acceptance script."""

    name: str
    topic: str
    title: str
    main: Callable[[Sequence[str]], int]
    short: str


def scripts() -> list[Script]:
    """All scripts of all folders, by topic and name. Modules without TOPIC are parts that scripts share."""
    found = []
    for path in Path(__file__).parent.glob("*/[!_]*.py"):
        module = importlib.import_module(f"tests.accept.{path.parent.name}.{path.stem}")
        if hasattr(module, "TOPIC"):
            short = getattr(module, "SHORT", "--short")
            found.append(Script(path.stem, module.TOPIC, module.TITLE, module.main, short))
    return sorted(found, key=lambda script: (script.topic, script.name))


def chosen(all_scripts: Sequence[Script], words: Sequence[str]) -> list[Script]:
    """Those whose topic or name is among the words; all without words. An unknown word ends the program."""
    known = {script.topic for script in all_scripts} | {script.name for script in all_scripts}
    unknown = [word for word in words if word not in known]
    if unknown:
        sys.exit(f"no such topic or script: {', '.join(unknown)}; there are: {', '.join(sorted(known))}")
    return [script for script in all_scripts if not words or script.topic in words or script.name in words]


def run(script: Script, argv: Sequence[str]) -> int:
    """Runs one script; a script that raises has failed."""
    print(f"== {script.topic}: {script.title} ({script.name})", flush=True)
    start = time.monotonic()
    try:
        code = script.main(argv)
    except SystemExit as error:
        code = error.code if isinstance(error.code, int) else 1
        if not isinstance(error.code, int) and error.code is not None:
            print(error.code)
    except Exception:
        traceback.print_exc()
        code = 1
    print(f"-- {WORDS.get(code, 'FAILS')} after {time.monotonic() - start:.1f} s", flush=True)
    return code


def run_short(script: Script) -> int:
    """Run the short form in a process of its own, and print one line. The script's output goes to a file."""
    OUTPUTS.mkdir(parents=True, exist_ok=True)
    path, start = OUTPUTS / f"{script.name}.log", time.monotonic()
    command = [sys.executable, "-m", "tests.accept", "--one", script.name, "--", *script.short.split()]
    with path.open("w") as output, subprocess.Popen(command, stdout=output, stderr=output) as process:
        try:
            process.wait(SHORT_LIMIT_S)
        except subprocess.TimeoutExpired:
            process.send_signal(signal.SIGINT)  # so that it ends its nodes
    word = WORDS.get(process.returncode, "FAILS")
    remark = script.title if process.returncode == 0 else f"see {path}"
    print(f"{word:<8} {script.name:<28} {time.monotonic() - start:4.0f} s  {remark}", flush=True)
    return process.returncode


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.accept", description="Measures what is promised.")
    parser.add_argument("topics", nargs="*", metavar="TOPIC", help="topic or script; without any, all of them")
    parser.add_argument("--list", action="store_true", help="only list the scripts")
    parser.add_argument("--short", action="store_true", help="run the short forms, and print one line for each")
    parser.add_argument("--one", metavar="SCRIPT", help=argparse.SUPPRESS)
    own, _, passed_on = partition(sys.argv[1:], "--")
    options = parser.parse_args(own)
    if options.one:
        return run(next(script for script in scripts() if script.name == options.one), passed_on)
    selected = chosen(scripts(), options.topics)
    if options.list:
        for script in selected:
            print(f"{script.topic:<14} {script.name:<28} {script.title}")
        return 0
    if options.short:
        return int(not {run_short(script) for script in selected} <= WORDS.keys())
    codes = {script.name: run(script, passed_on) for script in selected}
    print("== summary")
    for script in selected:
        print(f"{WORDS.get(codes[script.name], 'FAILS'):<8} {script.topic}: {script.title}")
    return int(any(code not in WORDS for code in codes.values()))


def partition(words: Sequence[str], mark: str) -> tuple[list[str], str, list[str]]:
    """Like str.partition, for a list."""
    at = list(words).index(mark) if mark in words else len(words)
    return list(words[:at]), mark, list(words[at + 1 :])


if __name__ == "__main__":
    sys.exit(main())
