"""Runs the acceptance scripts: `python -m tests.accept [TOPIC ...] [--list] [--short [--jobs N]] [-- ARGS]`.

An acceptance script is a module in a folder here with TOPIC (one word), TITLE (one line) and main(argv) -> int. It
measures one thing that is promised, prints the figure, and returns 0 when the promise holds. It may be slow, and it
may need programs that are not everywhere; SKIPPED says so.

Every script has a short form. Its arguments are `--short`, unless the module names others in SHORT. Several short
forms run at once. A script whose figures need an idle machine sets ALONE, and runs after the others.
"""

import argparse
import importlib
import os
import signal
import subprocess
import sys
import threading
import time
import traceback
from collections import Counter
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from tests.kit.nodes import hear_interrupts
from tests.kit.one_node import MISSED, SKIPPED

OUTPUTS = Path("build/accept")
SHORT_LIMIT_S = 900
WORDS = {0: "holds", SKIPPED: "skipped", MISSED: "MISSES"}
PASSING = {0, SKIPPED}


@dataclass(frozen=True)
class Script:
    """One acceptance script."""

    name: str
    topic: str
    title: str
    main: Callable[[Sequence[str]], int]
    short: str
    is_alone: bool


def scripts(pattern: str = "[!_]*") -> list[Script]:
    """All scripts of all folders, by topic and name. Modules without TOPIC are parts that scripts share."""
    found = []
    for path in Path(__file__).parent.glob(f"*/{pattern}.py"):
        module = importlib.import_module(f"tests.accept.{path.parent.name}.{path.stem}")
        if hasattr(module, "TOPIC"):
            short, is_alone = getattr(module, "SHORT", "--short"), getattr(module, "ALONE", False)
            found.append(Script(path.stem, module.TOPIC, module.TITLE, module.main, short, is_alone))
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
    start, cpu_s = time.monotonic(), sum(os.times()[:4])
    try:
        code = script.main(argv)
    except SystemExit as error:
        code = error.code if isinstance(error.code, int) else 1
        if not isinstance(error.code, int) and error.code is not None:
            print(error.code)
    except Exception:
        traceback.print_exc()
        code = 1
    took = f"{time.monotonic() - start:.1f} s, with {sum(os.times()[:4]) - cpu_s:.1f} s of CPU time"
    print(f"-- {WORDS.get(code, 'FAILS')} after {took}", flush=True)
    return code


def run_short(interrupted: threading.Event, script: Script) -> int:
    """Run the short form in a process of its own, and print one line. The script's output goes to a file."""
    OUTPUTS.mkdir(parents=True, exist_ok=True)
    path, start = OUTPUTS / f"{script.name}.log", time.monotonic()
    command = [sys.executable, "-u", "-m", "tests.accept", "--one", script.name, "--", *script.short.split()]
    # Linux divides the CPU between sessions, and each node has its own. Scripts that shared one would starve.
    start_process = partial(subprocess.Popen, start_new_session=True, preexec_fn=hear_interrupts)
    with path.open("w") as output, start_process(command, stdout=output, stderr=output) as process:
        while process.poll() is None:
            if interrupted.wait(0.1) or time.monotonic() > start + SHORT_LIMIT_S:
                process.send_signal(signal.SIGINT)  # so that it ends its nodes
                break
    word = WORDS.get(process.returncode, "FAILS")
    remark = script.title if process.returncode == 0 else f"see {path}"
    print(f"{word:<8} {script.name:<28} {time.monotonic() - start:4.0f} s  {remark}\n", end="", flush=True)
    return process.returncode


def run_all_short(selected: Sequence[Script], jobs: int) -> list[int]:
    """Run the short forms, and print the totals. Return their exit codes."""
    start, codes, interrupted = time.monotonic(), list[int](), threading.Event()
    for is_alone in (False, True):
        group = [script for script in selected if script.is_alone == is_alone]
        with ThreadPoolExecutor(1 if is_alone else jobs) as pool:
            try:
                codes += pool.map(partial(run_short, interrupted), group)
            except KeyboardInterrupt:
                interrupted.set()
                raise
    totals = Counter(WORDS.get(code, "FAILS") for code in codes)
    counts = ", ".join(f"{word}: {count}" for word, count in totals.most_common())
    print(f"{len(codes)} scripts in {time.monotonic() - start:.0f} s; {counts}")
    return codes


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.accept", description="Measures what is promised.")
    parser.add_argument("topics", nargs="*", metavar="TOPIC", help="topic or script; without any, all of them")
    parser.add_argument("--list", action="store_true", help="only list the scripts")
    parser.add_argument("--short", action="store_true", help="run the short forms, and print one line for each")
    parser.add_argument("--jobs", type=int, default=3, help="short forms that run at once (default: 3)")
    parser.add_argument("--one", metavar="SCRIPT", help=argparse.SUPPRESS)
    own, _, passed_on = partition(sys.argv[1:], "--")
    options = parser.parse_args(own)
    if options.one:
        return run(scripts(options.one)[0], passed_on)
    selected = chosen(scripts(), options.topics)
    if options.list:
        for script in selected:
            print(f"{script.topic:<14} {script.name:<28} {script.title}")
        return 0
    if options.short:
        return int(not PASSING.issuperset(run_all_short(selected, options.jobs)))
    codes = {script.name: run(script, passed_on) for script in selected}
    print("== summary")
    for script in selected:
        print(f"{WORDS.get(codes[script.name], 'FAILS'):<8} {script.topic}: {script.title}")
    return int(not PASSING.issuperset(codes.values()))


def partition(words: Sequence[str], mark: str) -> tuple[list[str], str, list[str]]:
    """Like str.partition, for a list."""
    at = list(words).index(mark) if mark in words else len(words)
    return list(words[:at]), mark, list(words[at + 1 :])


if __name__ == "__main__":
    sys.exit(main())
