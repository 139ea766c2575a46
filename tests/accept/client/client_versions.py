"""Installs the client beside Celery 5.5, which needs redis-py 5, and runs jobs and the client's tests there."""

import argparse
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.kit.cluster import running_cluster
from tests.kit.faults import signal_all
from tests.kit.nodes import CLIENT_PORT
from tests.kit.one_node import Findings

TOPIC = "client"
TITLE = "the client works with redis-py 5.2 to 8, and beside celery[redis]==5.5"
ROOT = Path(__file__).parents[3]
VERSIONS = ("5.2.0", "6.4.0", "7.4.1", "8.0.0")  # the tests' own environment has the newest
TESTS = ("tests/unit/client", "tests/e2e/client")
APPLICATION = """
import os
import signal
import sys
from celery import Celery
from celery.contrib.testing.worker import start_worker
from dynomite_mp.client.errors import UnknownOutcomeReply

url = sys.argv[1]
app = Celery(broker=url, backend=f"dynomite_mp.client.for_celery:Backend+{url}")
app.conf.broker_transport = "dynomite_mp.client.for_celery:Transport"

@app.task(name="double")
def double(number):
    return 2 * number

with start_worker(app, perform_ping_check=False):
    print(sum(result.get(timeout=60) for result in [double.delay(number) for number in range(100)]), flush=True)

with app.connection() as one, app.connection() as other:
    assert one.channel().pool.cluster is other.channel().pool.cluster
    assert one.channel().async_pool.connection_class is other.channel().pool.connection_class  # one TLS context
assert UnknownOutcomeReply in app.backend.connection_errors
unannounced = app.backend.encode({"task_id": "quiet", "status": "SUCCESS", "result": 7, "traceback": None})
store = lambda: app.backend.client.set(app.backend.get_key_for_task("quiet"), unannounced)
assert app.AsyncResult("quiet").get(timeout=60, on_interval=store) == 7
for pid in sys.argv[2:]:
    os.kill(int(pid), signal.SIGSTOP)
signal.alarm(100)  # Celery's own timeouts are longer
double.apply_async((1,), ignore_result=True)
app.backend.store_result("last", "stored", "SUCCESS")
print(app.backend.get_result("last"))
"""
WORKER = """
import os
import subprocess
import sys
import redis
from celery import Celery

url = os.environ["URL"]
app = Celery(broker=url, backend=f"dynomite_mp.client.for_celery:Backend+{url}")
app.conf.broker_transport = "dynomite_mp.client.for_celery:Transport"

@app.task(name="double")
def double(number):
    return 2 * number

if __name__ == "__main__":
    words = ["-m", "celery", "-A", "jobs", "worker", "-c", "1", "--max-tasks-per-child", "1"]
    worker = subprocess.Popen([sys.executable, *words], stdout=sys.stderr)
    try:
        for number in range(6):
            print(double.delay(number).get(timeout=60), flush=True)
            if number % 2:
                redis.Redis.from_url(url).client_kill_filter(_type="pubsub")
    finally:
        worker.terminate()
        try:
            worker.wait(20)
        finally:
            worker.kill()
"""
IDLE_WORKER = """
import os
import signal
import subprocess
import sys
from dynomite_mp.client import UnknownOutcomeError
from jobs import app, double

def answers():
    try:
        return app.control.ping()
    except UnknownOutcomeError:  # the seed has died during a transaction
        return False

worker = subprocess.Popen([sys.executable, "-m", "celery", "-A", "jobs", "worker", "-c", "1"], stdout=sys.stderr)
try:
    assert any(answers() for _ in range(60))
    for pid in sys.argv[1:]:
        os.kill(int(pid), signal.SIGKILL)
    assert any(answers() for _ in range(60))
    assert (double.s(1) | double.s()).delay().get(timeout=60) == 4  # the child sends the second job
finally:
    worker.kill()
"""


def main(argv):
    parser = argparse.ArgumentParser(prog="client_versions", description=TITLE)
    parser.add_argument("versions", nargs="*", help="of redis-py")
    parser.add_argument("--short", action="store_true", help="one version, and only the end-to-end tests of routing")
    options, findings = parser.parse_args(argv), Findings()
    tests = ["tests/e2e/client/test_client.py", "-k", "owner"] if options.short else TESTS
    plain = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        for part in ("dynomite_mp", "packaging"):  # a build leaves files where it is made
            shutil.copytree(ROOT / part, folder / "source" / part, ignore=shutil.ignore_patterns("__pycache__", "*.so"))
        python = folder / "bin" / "python"
        install = [python, "-m", "pip", "install", "-q"]
        subprocess.run([sys.executable, "-m", "venv", folder], check=True)
        subprocess.run([*install, folder / "source/packaging/client", "celery[redis]==5.5"], check=True, env=plain)
        version = subprocess.check_output([python, "-c", "import redis; print(redis.__version__)"], text=True).strip()
        with running_cluster({"dc1": {"r1": "o", "r2": "o", "r3": "o"}}) as cluster:
            url = f"redis://{cluster.nodes[0].host}:{CLIENT_PORT}/1"
            (folder / "jobs.py").write_text(WORKER)
            jobs = subprocess.run([python, "jobs.py"], cwd=folder, env=plain | {"URL": url}, stdout=subprocess.PIPE)
            findings.check(not jobs.returncode, "a prefork worker goes on after its subscriptions are closed")
            words = [python, "-c", APPLICATION, url]
            seed = cluster.nodes[0].processes()
            words += [str(process.pid) for process in seed]
            try:
                done = subprocess.run(words, cwd=folder, env=plain, stdout=subprocess.PIPE, text=True, timeout=200)
            finally:
                signal_all(seed, signal.SIGCONT)
            words = [python, "-c", IDLE_WORKER, *(str(process.pid) for process in seed)]
            idle = subprocess.run(words, cwd=folder, env=plain | {"URL": url})
            findings.check(not idle.returncode, "a worker's child runs its first job after the only seed has died")
        findings.check(done.stdout.split()[:1] == ["9900"], f"Celery 5.5 with redis-py {version} runs 100 jobs")
        findings.check(done.stdout.split()[1:] == ["stored"], "with its default timeouts, it leaves a seed that hangs")

        for version in options.versions or VERSIONS[: 1 if options.short else None]:
            subprocess.run([*install, "--no-deps", "--target", folder / version, f"redis=={version}"], check=True)
            words = [sys.executable, "-m", "pytest", "-q", "--tb=short", *tests]
            environ = plain | {"PYTHONPATH": str(folder / version)}
            done = subprocess.run(words, cwd=ROOT, env=environ, stdout=subprocess.PIPE, text=True)
            said = done.stdout if done.returncode else done.stdout.splitlines()[-1]
            findings.check(not done.returncode, f"the client's tests with redis-py {version}: {said}")
    return findings.code
