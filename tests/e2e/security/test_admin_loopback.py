"""`admin_trusts_loopback: false`: a local caller of the admin port needs the same credentials as a remote one."""

from tests.kit.admin_port import get


def test_a_local_caller_needs_the_token(nodes):
    node = nodes.start(admin_trusts_loopback=False, admin_token="token", requirepass="password")
    paths = ("/health/live", "/metrics", "/loglevelup")
    assert [get(node, path)[0] for path in paths] == [200, 401, 403]
    assert [get(node, path, Authorization="Bearer token")[0] for path in paths] == [200, 200, 200]
