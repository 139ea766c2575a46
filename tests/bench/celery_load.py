"""Celery as a load generator. A request is one job without a result, from `delay` until a worker has run it."""

import subprocess
import sys
from pathlib import Path

LINE = "Celery"
FOLDER = Path(__file__).resolve().parents[2] / ".venv" / "bench-celery"
PYTHON = FOLDER / "bin" / "python"


def install() -> None:
    """Celery restricts the version of redis-py, so it gets an environment of its own."""
    if not (FOLDER / "bin" / "celery").exists():
        subprocess.run([sys.executable, "-m", "venv", FOLDER], check=True)
        subprocess.run([PYTHON, "-m", "pip", "install", "--quiet", "celery[redis]"], check=True)


def command_of(host: str, port: int, clients: int, jobs: int) -> list[str]:
    program = Path(__file__).with_name("celery_jobs.py")
    return [str(word) for word in (PYTHON, program, host, port, clients, jobs)]
