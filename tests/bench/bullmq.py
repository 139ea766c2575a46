"""BullMQ as a load generator. A request is one job, from `add` until a worker has completed it."""

import shutil
import subprocess
from pathlib import Path

LINE = "BullMQ"
FOLDER = Path(__file__).resolve().parents[2] / ".venv" / "bench"


def install() -> bool:
    """Return whether BullMQ can run. That needs Node.js and npm."""
    if not (shutil.which("node") and shutil.which("npm")):
        return False
    if not (FOLDER / "node_modules" / "bullmq").exists():
        subprocess.run(["npm", "install", "--silent", "--prefix", FOLDER, "bullmq", "ioredis"], check=True)
    return True


def command_of(host: str, port: int, clients: int, jobs: int) -> list[str]:
    program = str(Path(__file__).with_suffix(".js"))
    return ["env", f"NODE_PATH={FOLDER / 'node_modules'}", "node", program, host, str(port), str(clients), str(jobs)]
