"""Run the commands of the README, the getting-started page and the tutorial, and compare the output with the page.

Each page runs in its own network, mount and pid namespaces. There it can use the addresses that it prints, it sees no
other node in /dev/shm, and all its processes end with it. The three machines of the tutorial are three addresses.

How a page is read:
- In a `console` block, a line with a prompt is a command, and the lines below are its output. `...` matches any text.
- A `yaml` block is written to the file that the sentence before it names, or appended if that says "to the end of".
- `sh` blocks install software, and are not run.
"""

import os
import re
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]
PAGES = ("README.md", "docs/getting-started.md", "docs/tutorial.md")
NAMESPACES = ("unshare", "--map-root-user", "--net", "--mount", "--pid", "--fork", "--mount-proc", "--kill-child")
SET_UP = "mount -t tmpfs tmpfs /dev/shm && ip link set lo up && ip address add 10.0.0.0/24 dev lo"
WAIT_S = 40

BLOCK = re.compile(r"([^\n]*)\n\n```(console|yaml)\n(.*?)```", re.DOTALL)
PROMPT = re.compile(r"^\w*\$ (.*)\n", re.MULTILINE)
FOREGROUND = re.compile(r"make run|dynomite-mp start")
REPEATABLE = re.compile(r"curl |dynomite-mp (status|repair)|redis-cli .* (get|set) ")  # a reader would try again
SHOWN_BLOCK, CHOSEN_BLOCK = "127.90.15.", re.compile(r"127\.(?:6[4-9]|[7-9]\d|1\d\d)\.\d+\.")  # of `cluster up`
VARYING = re.compile(r"\d+\.\d+ s\b|(?<=:22222) +\d+$", re.MULTILINE)  # durations and pids

# redis-cli prints as it does at a terminal. The tree is already built, and there is no network to build it with.
SHELL = 'redis-cli() { command redis-cli --no-raw "$@"; }; make() { command make -s -o build "$@"; }; '


def normalised(text: str) -> str:
    return "".join(" ".join(line.split()) + "\n" for line in VARYING.sub("N", text).splitlines())


def matches(shown: str, output: str) -> bool:
    parts = re.split(r"^\.\.\.\n|\.\.\.", normalised(shown), flags=re.MULTILINE)
    return re.fullmatch(".*".join(map(re.escape, parts)), normalised(output), re.DOTALL) is not None


def commands(block: str) -> Iterator[tuple[str, str]]:
    parts = PROMPT.split(block)[1:]
    return zip(parts[::2], parts[1::2], strict=True)


class Reader:
    """Someone who follows one page at a terminal."""

    def __init__(self, directory: Path, scratch: Path) -> None:
        self.directory = directory
        self.scratch = scratch
        self.block = SHOWN_BLOCK
        self.commands_run = 0

    def follow(self, page: str) -> None:
        for sentence, language, block in BLOCK.findall(page):
            if language == "yaml":
                with open(self.directory / re.findall(r"`(\S+\.yml)`", sentence)[-1], "a") as file:
                    assert (file.tell() > 0) == ("to the end of" in sentence)
                    file.write(block)
            else:
                for command, shown in commands(block):
                    self.run(command.replace(SHOWN_BLOCK, self.block), shown)

    def run(self, command: str, shown: str) -> None:
        self.commands_run += 1
        log = self.scratch / f"output-{self.commands_run}"
        stays = FOREGROUND.fullmatch(command) is not None
        process = self.start(command, log)
        deadline = time.monotonic() + WAIT_S
        while True:
            code = process.poll() if stays else process.wait(WAIT_S)
            output = log.read_text()
            if found := CHOSEN_BLOCK.search(output):
                self.block = found[0]
            if not code and matches(shown + "...\n" * stays, output.replace(self.block, SHOWN_BLOCK)):
                return
            may_wait = code is None or REPEATABLE.match(command)
            assert may_wait and time.monotonic() < deadline, f"$ {command}\n{output}exit code {code}; shown:\n{shown}"
            time.sleep(0.1)
            process = process if stays else self.start(command, log)

    def start(self, command: str, log: Path) -> subprocess.Popen[bytes]:
        with log.open("w") as output:
            return subprocess.Popen(["bash", "-c", SHELL + command], cwd=self.directory, stdout=output, stderr=output)


@pytest.fixture(scope="module")
def namespaces() -> None:
    if subprocess.run(f"{' '.join(NAMESPACES)} sh -c '{SET_UP}' && redis-cli -v && curl -V", shell=True).returncode:
        pytest.skip("needs user namespaces, and unshare, ip, redis-cli and curl")


@pytest.mark.parametrize("page", PAGES)
def test_the_commands_of_a_page_give_the_output_that_it_shows(namespaces, page, tmp_path_factory):
    scratch = tmp_path_factory.mktemp("m")  # short, because it holds unix sockets
    environment = os.environ | {
        "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
        "XDG_STATE_HOME": str(scratch),
        "RUNTIME_DIRECTORY": str(scratch),
    }
    script = [*NAMESPACES, "sh", "-c", f'{SET_UP} && "$@"', "sh", sys.executable, __file__, page, str(scratch)]
    done = subprocess.run(script, env=environment, capture_output=True, text=True, timeout=280, start_new_session=True)
    assert done.returncode == 0, done.stderr
    assert int(done.stdout) == len(PROMPT.findall((ROOT / page).read_text())) > 0


def test_output_that_differs_from_the_page_is_noticed():
    assert matches("...\nup after 0.5 s, in ...\n", "a\nb\nup  after 1.25 s, in /x\n")
    assert not matches('"hello"\n', "(nil)\n")
    assert not matches("", "a warning\n")
    assert not matches("...\n0 differed, ...\n", "done: 0 keys, 1 differed, 1 mended\n")


if __name__ == "__main__":
    page_name, scratch_name = sys.argv[1:]
    reader = Reader(ROOT if page_name == "README.md" else Path(scratch_name), Path(scratch_name))
    reader.follow((ROOT / page_name).read_text())
    print(reader.commands_run)
