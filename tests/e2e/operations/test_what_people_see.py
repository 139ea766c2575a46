"""What status, readiness, the log and the ports say where nothing else would tell."""

import contextlib
import json
import resource
import signal

from tests.kit.cluster import counters_of, rest, running_cluster
from tests.kit.nodes import PEER_PORT, Resp, wait_for


def test_idle_nodes_without_gossip_know_of_each_other():
    with running_cluster({"dc1": {"r1": "oo"}}, enable_gossip="false") as cluster:
        node, other = cluster.nodes

        def wait_seen(state, is_ready):
            wait_for(lambda: node.status()["peers"][0]["state"] == state, 20, f"the other one to be seen as {state}")
            wait_for(lambda: json.loads(rest(node, "/health/ready"))["ready"] == is_ready, 20, "readiness to agree")
            assert any("can be reached" in problem for problem in node.status()["problems"]) != is_ready

        rest(other, "/state/standby")
        wait_seen("STANDBY", True)
        rest(other, "/state/normal")
        processes = other.processes()
        for number, state in ((signal.SIGSTOP, "DOWN"), (signal.SIGCONT, "NORMAL")):  # as a cut: no connection ends
            for process in processes:
                process.send_signal(number)
            wait_seen(state, state == "NORMAL")
        other.kill()
        wait_seen("DOWN", False)


def test_a_wrong_port_a_shortage_of_descriptors_and_a_clean_stop(node):
    for data in (b"*1\r\n$4\r\nPING\r\n", b"PING\r\n", b"GET / HTTP/1.1\r\n\r\n"):
        with Resp(node.host, PEER_PORT) as client:
            client.send_raw(data)
            assert "port of dyn_listen" in str(client.reply()) and client.at_eof()

    with node.connect() as served, contextlib.ExitStack() as stack:
        wait_for(lambda: served.call("SET", "k", "v") == b"OK", 20, "the datastore")
        pid = node.pid_of("io[0]")
        limits = resource.prlimit(pid, resource.RLIMIT_NOFILE)
        resource.prlimit(pid, resource.RLIMIT_NOFILE, (3, limits[1]))
        waiting = stack.enter_context(node.connect())
        wait_for(lambda: counters_of(node)["accept_pauses"] > 2, 20, "several attempts")
        assert served.call("GET", "k") == b"v" and node.log().count("no file descriptor is left") == 1
        resource.prlimit(pid, resource.RLIMIT_NOFILE, limits)
        assert waiting.call("GET", "k") == b"v"

    before = len(node.log())
    assert node.stop() == 0
    assert [line for line in node.log()[before:].splitlines() if "level=info" not in line] == []
