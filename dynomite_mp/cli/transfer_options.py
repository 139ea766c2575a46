"""What `backup`, `restore`, `import` and `export` share: reaching the cluster, progress, and the result."""

import contextlib
import dataclasses
import datetime
import json
import os
import signal
import sqlite3
import ssl
import sys
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

import click

from dynomite_mp.backup.checkpoint import default_work_dir
from dynomite_mp.backup.cluster import Access
from dynomite_mp.backup.connection import port_of
from dynomite_mp.backup.identity import Identity
from dynomite_mp.backup.progress import Progress
from dynomite_mp.cli.console import FILE, LocalDirectory, complain, fail, is_confirmed, load, together
from dynomite_mp.config.credentials import node_files, trusting
from dynomite_mp.config.values import Address, ClientAuth
from dynomite_mp.enums import ExitCode
from dynomite_mp.errors import BackupError, DynomiteError
from dynomite_mp.node import connections
from dynomite_mp.node.connections import Destination

ADMIN_PORT: Final = 22222
TICK_S: Final = 1.0
TICKS_PER_LOG_LINE: Final = 5
INTERRUPTED: Final = 130
DETAILS: Final = {"lag_s": "lag {} s", "lag_bytes": "{:,} bytes behind", "idle_s": "last write {} s ago"}

Options = Mapping[str, Any]


json_option = click.option("--json", "as_json", is_flag=True, help="Print the result, and progress, as JSON.")
output_options = together(
    click.option("--rate", type=click.IntRange(min=0), default=0, metavar="N", help="At most N keys per second."),
    json_option,
)
work_dir_option = click.option(
    "--work-dir", type=LocalDirectory(), default=default_work_dir,
    help="Directory for checkpoints and temporary files. Default: ~/.local/state/dynomite-mp/transfers.",
)  # fmt: skip
server_option = click.option("--server", type=FILE, help="The redis-server or valkey-server that loads the backup.")


class Moment(click.ParamType):  # type: ignore[type-arg]
    """A time in ISO 8601 or as Unix seconds; the value is Unix milliseconds."""

    name = "time"

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> int:
        try:
            is_number = value.replace(".", "", 1).isdecimal()
            moment = (
                datetime.datetime.fromtimestamp(float(value)) if is_number else datetime.datetime.fromisoformat(value)
            )
            return round(moment.timestamp() * 1_000_000) // 1000
        except (ValueError, OverflowError, OSError):
            self.fail("write a time such as 2026-03-01T14:30:00Z, or Unix seconds", param, ctx)


def secret_in(path: str | None) -> str | None:
    return os.fsdecode(Path(path).read_bytes()).rstrip("\r\n") if path else None


def tls_context(cacert: str | None, cert: str | None, key: str | None) -> ssl.SSLContext:
    try:
        context = trusting(cacert)
        if cert:
            context.load_cert_chain(cert, key)
    except ssl.SSLError as error:
        raise BackupError(f"a certificate or key cannot be used: {error.reason}", "give files in PEM format") from None
    return context


def access_of(options: Options) -> Access:
    """Take the addresses and secrets from the options, and what they leave open from the configuration.

    --node chooses the cluster. Beside it, --conf only supplies credentials.
    """
    config = load(options["conf"])
    urls = [url if "://" in url else f"http://{url}" for url in options["nodes"]]
    context = None
    if options["cacert"] or options["cert"]:
        context = tls_context(options["cacert"], options["cert"], options["key"])
    elif config.stats_tls or config.tls_listen:
        with_key = config.tls_client_auth is ClientAuth.REQUIRED
        files = node_files(config, with_key=with_key)
        # Without a CA, the nodes may share one self-signed certificate.
        trusted = dataclasses.replace(files, ca=files.ca + files.chain, chain=files.chain if with_key else b"")
        context = trusted.context(is_server=False)
    elif any(url.startswith("https:") for url in urls):
        context = tls_context(None, None, None)
    inherited = config.datastore_password if config.inherit_password is not False and not config.aclfile else None
    password = secret_in(options["password_file"])
    return Access(
        admins=[_admin_at(url, context) for url in urls] or [connections.admin_port(config)],
        user=options["user"],
        password=password or config.requirepass or inherited,
        token=secret_in(options["token_file"]) or config.admin_token,
        context=context,
        client=connections.client_port(config) if options["conf"] and not (urls or options["cert"]) else None,
        is_password_optional=not (password or config.requirepass),
        expected=Identity() if urls else Identity.of_config(config),
        spare_admin=connections.admin_port(config) if urls and options["conf"] else None,
    )


def _admin_at(url: str, context: ssl.SSLContext | None) -> Destination:
    try:
        parts = urlsplit(url)
        if parts.scheme not in ("http", "https") or not parts.hostname or parts.username is not None:
            raise ValueError
        address = Address(parts.hostname, port_of(parts, ADMIN_PORT))
    except ValueError:
        raise click.UsageError("--node takes the admin port of a node, such as 10.0.0.1:22222") from None
    if parts.path.strip("/") not in ("", "console"):  # at a reverse proxy, the path may choose the cluster
        raise click.UsageError("--node takes no path; give the admin port of a node, such as 10.0.0.1:22222")
    return Destination(address, context if parts.scheme == "https" else None, address.host)


# ---- output


def size_text(size_bytes: float) -> str:
    for unit in ("B", "KiB", "MiB", "GiB"):
        if size_bytes < 1024 or unit == "GiB":
            break
        size_bytes /= 1024
    return f"{size_bytes:.{0 if unit == 'B' else 1}f} {unit}"


def status_text(status: Options) -> str:
    is_bytes = status["unit"] == "bytes"
    amount = size_text if is_bytes else "{:,}".format
    of_total = f" of {amount(status['total'])}" if status["total"] else ""
    parts = [f"{amount(status['done'])}{of_total}{'' if is_bytes else ' ' + status['unit']}"]
    parts.append(f"{amount(status['per_second'])}/s")
    if status["remaining_s"] is not None:
        parts.append(f"{datetime.timedelta(seconds=status['remaining_s'])} left")
    parts += (text.format(status[name]) for name, text in DETAILS.items() if name in status)
    return f"{status['phase']}: {', '.join(parts)}"


class Run:
    """One command. Progress and notes go to standard error, and the result to standard output."""

    def __init__(self, options: Options) -> None:
        self.progress = Progress(options.get("rate", 0), self._note)
        self._as_json = options["as_json"]
        self._is_terminal = sys.stderr.isatty() and not self._as_json
        self._is_agreed = options.get("yes", False)
        self._output = threading.Lock()  # progress must not overwrite a question
        self._began_s = time.monotonic()
        self._over = threading.Event()
        self._ticker = threading.Thread(target=self._tick, daemon=True)

    def __enter__(self) -> "Run":
        self._on_sigterm = signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that we clean up
        self._ticker.start()
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        self._stop_ticker()
        signal.signal(signal.SIGTERM, self._on_sigterm)
        if isinstance(error, KeyboardInterrupt):
            self._fail("interrupted", INTERRUPTED)
        elif isinstance(error, OSError):
            self._fail(f"{error.filename}: {error.strerror}" if error.filename else str(error), ExitCode.FAILURE)
        elif isinstance(error, MemoryError):
            self._fail("out of memory: a file is damaged, or a value is too large for this machine", ExitCode.FAILURE)
        elif isinstance(error, sqlite3.Error):
            self._fail(f"a checkpoint or temporary file failed: {error}; check --work-dir and TMPDIR", ExitCode.FAILURE)
        elif isinstance(error, DynomiteError):
            self._fail(str(error), ExitCode.FAILURE)

    def _fail(self, text: str, code: int) -> None:
        if self._as_json:
            click.echo(json.dumps({"ok": False, "error": text, "notes": self.progress.notes}))
        else:
            complain(text)
        sys.exit(code)

    def confirm(self, step: str) -> None:
        """Announce a step that deletes or overwrites. At a terminal, raise BackupError unless the user agrees."""
        self.progress.note(f"about to {step}")
        with self._output:
            if not is_confirmed(is_agreed=self._is_agreed):
                raise BackupError("cancelled; nothing was changed")

    def finish(self, result: Options, text: str, problem: str = "") -> None:
        """Print the result. With a `problem`, exit with an error."""
        self._stop_ticker()
        if self._as_json:
            head = {"ok": not problem, **({"error": problem} if problem else {})}
            seconds = round(time.monotonic() - self._began_s, 2)
            click.echo(json.dumps({**head, **result, "seconds": seconds, "notes": self.progress.notes}))
            sys.exit(ExitCode.FAILURE if problem else ExitCode.OK)
        click.echo(text)
        if problem:
            fail(problem, ExitCode.FAILURE)

    def _stop_ticker(self) -> None:
        self._over.set()
        self._ticker.join()
        self._show("", keeps_line=False)

    def _tick(self) -> None:
        ticks = 0
        while not self._over.wait(TICK_S):
            status = self.progress.status()
            with self._output:
                if self._as_json:
                    self._show(json.dumps(status), keeps_line=False)
                elif self._is_terminal or ticks % TICKS_PER_LOG_LINE == 0:
                    self._show(status_text(status), keeps_line=False)
            ticks += 1

    def _note(self, text: str) -> None:
        self._show(json.dumps({"note": text}) if self._as_json else f"note: {text}", keeps_line=True)

    def _show(self, text: str, *, keeps_line: bool) -> None:
        if self._is_terminal:
            click.echo(f"\r\x1b[K{text}", err=True, nl=keeps_line)
        elif text:
            click.echo(text, err=True)


@contextlib.contextmanager
def graceful_stop(stop: threading.Event, is_ready: Callable[[], bool]) -> Iterator[None]:
    """Let the first SIGINT or SIGTERM after `is_ready` set `stop`. Any other one interrupts the command."""

    def on_signal(*_signal: object) -> None:
        if stop.is_set() or not is_ready():
            raise KeyboardInterrupt
        threading.Thread(target=stop.set).start()  # the interrupted code may hold the event's lock

    before = {number: signal.signal(number, on_signal) for number in (signal.SIGINT, signal.SIGTERM)}
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
