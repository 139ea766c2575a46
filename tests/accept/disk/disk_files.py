"""The files of conf/ as a new user starts them: `make run`, redis-cli, Ctrl-C, and the data are there again.

Only addresses are changed, in a copy, and HOME is a new directory. MySQL is a MariaDB that is started here.
"""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

from tests.kit.load.disk_store import MariaDB, chosen_engines
from tests.kit.nodes import CLIENT_PORT, REPO, AddressBlock, hear_interrupts, wait_for
from tests.kit.one_node import Findings

TOPIC = "disk"
TITLE = "make run with each engine's file; the data are there after a restart"
WRITTEN = "SET greeting hello\nINCRBY n 7\nSET soon x EX 1000\nHSET h a 1\nRPUSH l a b\nZADD z 1 m\nXADD s 1-1 f v\n"
READ = "GET greeting\nGET n\nEXISTS soon\nHGET h a\nLRANGE l 0 -1\nZSCORE z m\nXLEN s\nDBSIZE\n"
WANTED = "hello 7 1 1 a b 1 1 7"


def cli(host: str, lines: str) -> str:
    command = ["redis-cli", "-h", host, "-p", str(CLIENT_PORT)]
    return " ".join(subprocess.run(command, input=lines, capture_output=True, text=True, check=False).stdout.split())


@contextlib.contextmanager
def made_to_run(conf: Path, host: str) -> Iterator[None]:
    environ = {**os.environ, "HOME": str(conf.parent), "MAKEFLAGS": ""}
    with (
        (conf.parent / "log").open("a") as log,
        subprocess.Popen(
            ["make", "run", f"ARGS=--conf {conf}"], cwd=REPO, env=environ, stdout=log, stderr=log,
            start_new_session=True, preexec_fn=hear_interrupts,
        ) as make,
    ):  # fmt: skip
        try:
            wait_for(lambda: make.poll() is not None or cli(host, "GET nothing\nPING\n") == "PONG", 300, poll_s=0.2)
            assert make.poll() is None, (conf.parent / "log").read_text()
            yield
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(make.pid, signal.SIGINT)


def main(argv: Sequence[str]) -> int:
    (engines, _), findings = chosen_engines(argv, TITLE), Findings()
    for engine in engines:
        with contextlib.ExitStack() as stack:
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            host = stack.enter_context(AddressBlock.acquire()).take()
            text = (REPO / "conf" / f"{engine}.yml").read_text().replace("127.0.0.1", host)
            if engine == "mysql":
                stack.callback((mariadb := MariaDB(folder)).stop)
                text = text.replace("/run/mysqld/mysqld.sock", mariadb.socket_path) + "  datastore_user: root\n"
            (conf := folder / "node.yml").write_text(text)
            with made_to_run(conf, host):
                before = cli(host, WRITTEN) and cli(host, READ)
            with made_to_run(conf, host):
                after = cli(host, READ)
            findings.check(before == after == WANTED, f"{engine}: before {before!r}, after {after!r}")
    return findings.code
