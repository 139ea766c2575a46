"""Requests to the admin port of a node."""

import contextlib
import http.client
import json
from typing import Any

from tests.kit.nodes import STATS_PORT, Node


def get(node: Node, path: str, **headers: str) -> tuple[int, str]:
    with contextlib.closing(http.client.HTTPConnection(node.host, STATS_PORT, timeout=20)) as connection:
        connection.request("GET", path, headers=headers)
        response = connection.getresponse()
        return response.status, response.read().decode()


def document(node: Node, path: str) -> Any:
    status, body = get(node, path)
    assert status == http.HTTPStatus.OK, f"{node}: {path}: {status} {body}"
    return json.loads(body)


def is_settled(node: Node) -> bool:
    return get(node, "/health/settled")[0] == http.HTTPStatus.OK
