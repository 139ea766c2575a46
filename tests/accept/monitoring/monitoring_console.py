"""Drives the web console in headless Chromium while a node is killed and started again, and during a backup and a move.

    make accept TOPIC=monitoring_console ARGS="--screenshots /tmp/console --plot-seconds 30"

docs/console.png is the screenshot `degraded.png` of that command.
"""

import argparse
import contextlib
import random
import tempfile
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.accept.monitoring.traffic import BIG_KEY, HOT_KEY, fill, traffic
from tests.kit.admin_port import document
from tests.kit.browser import CHROMIUM, Page, browser_page
from tests.kit.cluster import LAYOUTS
from tests.kit.faults import FAULTS, Stage, running_stage
from tests.kit.nodes import STATS_PORT, AddressBlock, Nodes, wait_for
from tests.kit.one_node import SKIPPED, Findings
from tests.kit.scenarios import moves

TOPIC = "monitoring"
TITLE = "the console marks a killed node as down, and shows a key named <script> as text"
SHORT = ""


def wait_text(page: Page, selector: str, text: str) -> float:
    begun_s = time.monotonic()
    wait_for(lambda: text in page.text(selector), 60, f"{text!r} in {selector}", poll_s=0.2)
    return time.monotonic() - begun_s


def check_keys(page: Page, findings: Findings) -> None:
    wait_text(page, "#hot-keys", HOT_KEY)
    wait_text(page, "#big-keys", BIG_KEY)
    wait_text(page, "#slow-commands", "leaderboard")
    injected = page.value("document.querySelectorAll('main script, main img').length")
    findings.check(not injected, f"{HOT_KEY} is a hot key and {BIG_KEY} a big key, both as text")
    wait_for(lambda: page.value("document.querySelector('#latency path').getTotalLength()"), 30, "a plot", poll_s=0.2)


def check_failure(stage: Stage, page: Page, findings: Findings, shoot: Callable[[str], None], rest_s: float) -> None:
    victim = stage.cluster.nodes[-1]
    block = f"[data-node='{victim.conf['dyn_listen']}']"
    strike = FAULTS["kill-node"](stage, victim, random.Random(0))
    took_s = wait_text(page, f"{block}.down", "down")
    wait_text(page, "#verdict", "DEGRADED")
    marked = set(page.value("[...document.querySelectorAll('[data-node].down')].map(one => one.dataset.node)"))
    findings.check(marked == {victim.conf["dyn_listen"]}, f"only the killed node is shown down, after {took_s:.1f} s")
    time.sleep(rest_s)
    shoot("degraded")
    page.resize(420, 800)
    page.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": "dark"}])
    findings.check(page.value("document.documentElement.scrollWidth <= innerWidth"), "the page fits a phone")
    shoot("phone-dark")
    strike.heal()
    wait_text(page, "#verdict", "HEALTHY")


def check_failover(stage: Stage, page: Page, findings: Findings, shoot: Callable[[str], None]) -> None:
    """The asked node is partitioned, so its own page has to say so."""
    asked = stage.cluster.nodes[0]
    page.resize(1280, 800)
    page.call("Emulation.setEmulatedMedia", features=[])
    if stage.allows("partition"):
        strike = FAULTS["partition"](stage, asked, random.Random(0))
        wait_text(page, "#findings", "reaches too few replicas")
        is_green = page.text(f"[data-node='{asked.conf['dyn_listen']}'].healthy")
        findings.check(not is_green, "an isolated node is not green")
        shoot("isolated")
        strike.heal()
        wait_text(page, "#verdict", "HEALTHY")
        wait_text(page, "#timeline", f"{asked.conf['dyn_listen']} is reachable again")
    page.call("Page.reload")
    wait_text(page, "#timeline", "has become the leader")
    wait_text(page, "#requests", " ago")
    points = page.value("plottedPoints().length - points.length")
    findings.check(points > 0, f"after a reload, the page has the timeline and {points} earlier points of the charts")
    wait_for(lambda: page.value("nodeRates.size"), 30, "rates", poll_s=0.2)
    shoot("failover")


def check_progress(page: Page, findings: Findings, shoot: Callable[[str], None], folder: Path) -> None:
    """Slow a backup and a move down, so that the page has the time to show them."""
    with AddressBlock.acquire() as block, contextlib.ExitStack() as stack:
        nodes = Nodes(block, folder)
        stack.callback(nodes.destroy)
        first, *_ = moves.started(nodes, {"dc1": {"r1": 1, "r2": 1, "r3": 1}})
        moves.fill(first, 3000)
        page.resize(1280, 800)
        page.call("Page.navigate", url=f"http://{first.host}:{STATS_PORT}/console")
        with ThreadPoolExecutor(1) as pool:
            words = "backup", "create", str(folder / "backups"), "--node", first.host, "--rate", "400"
            backup = pool.submit(first.command, *words, timeout_s=60)
            wait_text(page, "#progress", "backup or export")
        findings.check(backup.result().returncode == 0, "a backup shows its progress")
        (new,) = moves.start_waiting(nodes, first, [("dc1", "r1")])
        findings.check(document(new, "/health/cluster")["verdict"] == "critical", "a waiting node is not healthy")
        moves.begin(first, add=[new], rate=10_000)
        wait_text(page, "#progress", "keys copied")
        findings.check(moves.address(new) in page.text("#progress"), "a move shows its progress")
        shoot("move")
        moves.wait_stable(first, 120)
        wait_text(page, f"[data-node='{moves.address(new)}'].healthy", "keys")
        wait_text(page, "#verdict", "HEALTHY")
        for text in ("a backup is complete", f"{moves.address(new)} has joined the cluster", "change has ended"):
            wait_text(page, "#timeline", text)
        shoot("resized")
        findings.check(not page.reported("Runtime.exceptionThrown"), "after the move, the new node is drawn as healthy")


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog=TOPIC, description=TITLE)
    parser.add_argument("--screenshots", type=Path, help="a directory for them")
    parser.add_argument("--plot-seconds", type=float, default=0, help="let the plots grow before the screenshots")
    options = parser.parse_args(list(argv))
    if CHROMIUM is None:
        print("this needs Chromium: apt-get install chromium")
        return SKIPPED

    def shoot(name: str) -> None:
        if options.screenshots:
            options.screenshots.mkdir(parents=True, exist_ok=True)
            page.screenshot(options.screenshots / f"{name}.png")

    findings = Findings()
    with running_stage(LAYOUTS["3x2"], replication="log") as stage, browser_page() as page:
        stage.cluster.wait_leading()
        asked = stage.cluster.nodes[0]
        origin = f"http://{asked.host}:{STATS_PORT}/"
        fill(asked)
        page.resize(1280, 800)
        with traffic(stage.cluster.nodes[:2]):
            page.call("Page.navigate", url=origin + "console")
            wait_text(page, "#verdict", "HEALTHY")
            check_keys(page, findings)
            time.sleep(options.plot_seconds * 0.7)
            shoot("healthy")
            check_failure(stage, page, findings, shoot, options.plot_seconds * 0.3)
            check_failover(stage, page, findings, shoot)
        urls = {event["request"]["url"] for event in page.reported("Network.requestWillBeSent")}
        outside = [url for url in urls if not url.startswith((origin, "data:"))]
        findings.check(not outside, f"the page loads {len(urls)} URLs, and from other origins: {outside or 'none'}")
        kinds = ("Page.javascriptDialogOpening", "Runtime.exceptionThrown", "Log.entryAdded")
        problems = [event for kind in kinds for event in page.reported(kind)]
        findings.check(not problems, f"dialogs, exceptions and browser warnings: {problems or 'none'}")
        asked.stop()
        wait_text(page, "#verdict", "NO ANSWER")
    with browser_page() as page, tempfile.TemporaryDirectory() as folder:
        check_progress(page, findings, shoot, Path(folder))
    return findings.code
