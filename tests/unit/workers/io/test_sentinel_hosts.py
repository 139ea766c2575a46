"""How the nodes learn which hosts use Sentinel."""

from types import SimpleNamespace

from dynomite_mp.workers.io.commands.sentinel_hosts import TELL_AGAIN_S, SentinelHosts, host_in


def test_an_ipv4_client_has_the_same_host_at_a_dual_stack_port():
    assert host_in("[::ffff:10.0.0.9]:4000") == host_in("10.0.0.9:4001") == "10.0.0.9"
    assert host_in("[fd00::9]:4000") == "[fd00::9]"


def test_a_node_that_has_restarted_between_two_requests_learns_their_host():
    """Otherwise it would keep that host's connections during a partition, and the clients would never ask again."""
    now_s, nodes, broadcasts = 0.0, {}, []

    def ask(_whom, verb, *args):
        broadcasts.append(args)
        for handlers in nodes.values():
            handlers[verb](*args)

    def start(name):
        nodes[name] = {}
        loop = SimpleNamespace(time=lambda: now_s)
        return SentinelHosts(SimpleNamespace(loop=loop, broadcasts=SimpleNamespace(handlers=nodes[name], ask=ask)))

    asked = start("asked")
    asked.add("10.0.0.9")
    named = start("named")
    asked.add("10.0.0.9")
    for _ in range(3):
        now_s += TELL_AGAIN_S + 1
        asked.tick()
    assert "10.0.0.9" in named
    assert len(broadcasts) == 2
