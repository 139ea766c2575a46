"""A node whose datastore does not serve it says so wherever somebody looks."""

import json
import os
import signal
import socket
from collections.abc import Callable, Iterator
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import urlopen

import hiredis
import pytest

from tests.kit.nodes import STATS_PORT, Node, Nodes, wait_for
from tests.kit.sentinel import passes


def nobody(_nodes: Nodes, _directory: Path) -> str:
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{free.getsockname()[1]}"


def with_password(nodes: Nodes, _directory: Path) -> str:
    other = nodes.start()
    with other.store() as store:
        assert store.call("CONFIG", "SET", "requirepass", "secret") == b"OK"
    return f"{other.runtime_dir}/datastore.sock"


@pytest.fixture(params=[(nobody, "Connection refused"), (with_password, "NOAUTH")], ids=["nobody", "password"])
def node(request: pytest.FixtureRequest, nodes: Nodes, tmp_path: Path) -> Iterator[tuple[Node, str]]:
    where: Callable[[Nodes, Path], str]
    where, why = request.param
    started = nodes.make(servers=[f"{where(nodes, tmp_path)}:1"])
    started.start()
    yield started, why


def test_status_readiness_and_the_log_say_so(node: tuple[Node, str]) -> None:
    started, why = node
    assert isinstance(started.call("GET", "k"), hiredis.ReplyError)
    with pytest.raises(HTTPError) as refused:
        urlopen(f"http://{started.host}:{STATS_PORT}/health/ready", timeout=5)
    assert json.loads(refused.value.read())["reasons"] == ["io[0] has no datastore"]
    wait_for(lambda: started.status()["problems"], 5, "a problem")
    assert started.status()["problems"] == ["io[0] has no datastore; see the log, and `servers:`"]
    started.logged(why)


def test_a_single_node_is_not_ready_while_its_datastore_hangs(nodes: Nodes) -> None:
    single = nodes.start()
    os.kill(pid := single.pid_of("datastore"), signal.SIGSTOP)
    try:
        wait_for(lambda: not passes(single, "ready"), 60, "the node not to be ready")
        assert passes(single, "live")
    finally:
        os.kill(pid, signal.SIGCONT)
    wait_for(lambda: passes(single, "ready"), 60, "the node to be ready")
