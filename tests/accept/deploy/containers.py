"""Runs an image's processes with Linux namespaces, on machines that have no container engine.

A container has its own process ids, IPC and mounts, a read-only root, a numeric user and no capabilities. It has no
cgroup and no seccomp filter, and its ports are not published. All addresses are in a network namespace without a route
to the outside. Names are resolved from a shared hosts file. This needs root, buildah and util-linux.
"""

import contextlib
import ctypes
import itertools
import json
import os
import shlex
import shutil
import signal
import subprocess
import tempfile
import threading
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

import psutil

from dynomite_mp import __version__

IMAGE = f"dynomite-mp:{__version__}"
GATEWAY = "192.0.2.1"
CLONE_NEWNET = 0x40000000
HOSTS_BYTES = 16384
DEVICES = ("null", "zero", "random", "urandom")


def obstacle(image: str) -> str:
    """Return why containers cannot run here, or ""."""
    if os.geteuid() or not all(map(shutil.which, ("buildah", "ip", "nsenter", "unshare"))):
        return "this needs root, buildah, iproute2 and util-linux"
    if subprocess.run(["buildah", "inspect", "--type=image", image], capture_output=True, check=False).returncode:
        return f"buildah has no image {image}; run: make image BUILDER=buildah"
    return ""


def output(*words: str | Path, text: str | None = None) -> str:
    return subprocess.run(words, input=text, stdout=subprocess.PIPE, text=True, check=True).stdout.strip()


@dataclass(frozen=True)
class Mount:
    source: Path
    target: str
    is_read_only: bool = False


@dataclass(frozen=True)
class Sandbox:
    """A network namespace with an address. The containers of a pod share one."""

    address: str
    holder: subprocess.Popen[bytes]

    @property
    def enter(self) -> list[str]:
        return ["nsenter", f"--net=/proc/{self.holder.pid}/ns/net"]

    def close(self) -> None:
        self.holder.kill()
        self.holder.wait()


class Container:
    def __init__(self, process: subprocess.Popen[bytes], log: Path) -> None:
        self.process = process
        self.log = log

    def processes(self) -> list[psutil.Process]:
        """Return the container's processes. The first one is its process 1."""
        with contextlib.suppress(psutil.NoSuchProcess):
            return psutil.Process(self.process.pid).children(recursive=True) if self.process.poll() is None else []
        return []

    def signal(self, number: int) -> None:
        for first in self.processes()[:1]:
            with contextlib.suppress(psutil.NoSuchProcess):
                first.send_signal(number)

    def stop(self, grace_s: float) -> int:
        """Send TERM, and KILL after the grace period. Return the exit code."""
        self.signal(signal.SIGTERM)
        with contextlib.suppress(subprocess.TimeoutExpired):
            return self.process.wait(grace_s)
        self.signal(signal.SIGKILL)
        return self.process.wait(30)


class Engine:
    """The containers of one image."""

    def __init__(self, image: str, root: Path, directory: Path) -> None:
        self.root = root
        self.directory = directory
        self.config = json.loads(output("buildah", "inspect", "--type=image", image))["OCIv1"]["config"]
        self._numbers = itertools.count(2)
        self._started: list[subprocess.Popen[bytes]] = []
        self._names: dict[str, str] = {}
        self._lock = threading.Lock()
        (directory / "hosts").touch(0o644)
        self.set_name("localhost", "127.0.0.1")

    def set_name(self, name: str, address: str | None) -> None:
        with self._lock, open(self.directory / "hosts", "r+b") as file:  # in place, because the file is bind-mounted
            self._names = {**self._names, name: address or ""}
            lines = "".join(f"{at} {called}\n" for called, at in self._names.items() if at)
            file.write(lines.ljust(HOSTS_BYTES, "\n").encode())

    def sandbox(self) -> Sandbox:
        number = next(self._numbers)
        holder = subprocess.Popen(["unshare", "--net", "sh", "-c", "echo; exec sleep 7200"], stdout=subprocess.PIPE)
        self._started.append(holder)
        with holder.stdout as entered:
            entered.readline()
        made = Sandbox(f"192.0.2.{number}", holder)
        _ip([], f"link add v{number} master br0 up type veth peer name eth0 netns {holder.pid}")
        _ip(made.enter, "link set lo up", f"address add {made.address}/24 dev eth0", "link set eth0 up")
        return made

    def volume(self, name: str, *, group: int = 0, mode: int = 0o1777) -> Path:
        """Return a directory that root owns, and create it if it is new."""
        path = self.directory / "volumes" / name
        if not path.exists():
            path.mkdir(parents=True)
            os.chown(path, 0, group)
            path.chmod(mode)
        return path

    def run(
        self, name: str, sandbox: Sandbox, command: Sequence[str], environ: Mapping[str, str], mounts: Sequence[Mount]
    ) -> Container:
        """Start `command` as process 1, as the image's user."""
        root = shlex.quote(str(self.root))
        mounts = [
            *(Mount(Path("/dev", device), f"/dev/{device}") for device in DEVICES),
            Mount(self.directory / "hosts", "/etc/hosts", True),
            *mounts,
        ]
        steps = [f"mount --bind -o ro {root} {root}", f"mount -t proc proc {root}/proc"]
        steps.append(f"mount -t tmpfs -o size=64m shm {shlex.quote(str(self._mount_point('/dev/shm', True)))}")
        for mount in mounts:
            target = self._mount_point(mount.target, mount.source.is_dir())
            options = "ro" if mount.is_read_only else "rw"
            steps.append(shlex.join(["mount", "--bind", "-o", options, str(mount.source), str(target)]))
        variables = [*self.config["Env"], *(f"{key}={value}" for key, value in environ.items())]
        user, group = self.config["User"].split(":")
        drop = ["setpriv", f"--reuid={user}", f"--regid={group}", "--clear-groups", "--no-new-privs"]
        inside = ["chroot", str(self.root), *drop, "--bounding-set=-all", "--pdeathsig=keep", "env", "-i", *variables]
        steps.append("exec " + shlex.join([*inside, *command]))
        log = self.directory / f"{name}.log"
        namespaces = ["unshare", "--mount", "--ipc", "--pid", "--kill-child"]
        with open(log, "ab") as file:
            words = [*sandbox.enter, *namespaces, "sh", "-ec", "\n".join(steps)]
            self._started.append(process := subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=file, stderr=file))
        return Container(process, log)

    def _mount_point(self, target: str, is_directory: bool) -> Path:
        path = self.root / target.replace("/var/run/", "/run/").lstrip("/")  # /var/run is an absolute link
        path.parent.mkdir(parents=True, exist_ok=True)
        if not path.exists():
            path.mkdir(exist_ok=True) if is_directory else path.touch()
        return path

    def close(self) -> None:
        for process in self._started:
            Container(process, self.directory).signal(signal.SIGKILL)
            process.kill()
            process.wait()


def _ip(enter: Sequence[str], *commands: str) -> None:
    output(*enter, "ip", "-batch", "-", text="\n".join(commands))


@contextlib.contextmanager
def running_engine(image: str) -> Iterator[Engine]:
    """Move this thread into a new network namespace, in which it has the address GATEWAY."""
    libc = ctypes.CDLL(None, use_errno=True)
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="dmp-containers-")))
        working = output("buildah", "from", "--pull-never", image)
        stack.callback(output, "buildah", "rm", working)
        root = Path(output("buildah", "mount", working))
        before = stack.enter_context(open("/proc/thread-self/ns/net", "rb"))
        if libc.unshare(CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), "cannot create a network namespace")
        stack.callback(libc.setns, before.fileno(), CLONE_NEWNET)
        # Without an address of its own, a bridge changes its MAC address whenever a port is added or removed.
        bridge = "link add br0 address 02:00:00:00:00:01 up type bridge"
        _ip([], "link set lo up", bridge, f"address add {GATEWAY}/24 dev br0")
        engine = stack.enter_context(contextlib.closing(Engine(image, root, directory)))
        try:
            yield engine
        finally:
            if kept := os.environ.get("DYNOMITE_MP_KEEP_LOGS"):
                Path(kept).mkdir(parents=True, exist_ok=True)
                for log in directory.glob("*.log"):
                    shutil.copy(log, kept)
