"""The internal requests that dynomite-mp nodes send each other: DYNO, a subcommand and an argument.

    call, hear, about_mode, _place, _state ---> a request; it starts with OURS_ONLY
    the answer  <--call_answered, answer_of-- the reply to a call

These requests are always RESP, even in a memcached cluster.
"""

from typing import Final

from dynomite_mp.errors import ProtocolError
from dynomite_mp.protocol.redis.replies import encode_reply
from dynomite_mp.protocol.redis.request_writer import request_of
from dynomite_mp.protocol.redis.requests import request

ALL_NODES: Final = "*"
ALL_NODES_LOCAL_ANSWERS: Final = "*+"  # only the nodes of this datacenter are waited for
OWN_DATACENTER: Final = "+"
OWN_NODE: Final = ""
"""The recipients of a broadcast that is not addressed to the node at one position of the token ring."""
WITH_OWN_NODE: Final = (ALL_NODES, ALL_NODES_LOCAL_ANSWERS, OWN_DATACENTER, OWN_NODE)

OURS_ONLY: Final = b"*3\r\n$4\r\nDYNO\r\n"
"""The prefix of these requests. A Netflix Dynomite node would close the connection on it."""


def call(question: bytes) -> bytes:
    """Build a request for a node's replication process."""
    return request(b"DYNO", b"CALL", question)


def hear(broadcast: bytes) -> bytes:
    """Build a broadcast for a node's io workers. The reply has the same form as that to `call`."""
    return request(b"DYNO", b"HEAR", broadcast)


def answer_of(answer: bytes) -> bytes:
    """The reply that carries an answer."""
    return encode_reply(answer, 2)


def call_answered(reply: bytes) -> bytes:
    """Return the answer in the reply to `call`. Raise ProtocolError with the reply's text if it is an error."""
    if reply[:1] != b"$":
        raise ProtocolError(reply.decode(errors="replace").strip())
    return reply[reply.index(b"\n") + 1 : -2]


def about_place() -> bytes:
    """Build the request for a node's position in the token ring. The reply has the same form as that to `call`."""
    return request(b"DYNO", b"PLACE", b"?")


def about_state() -> bytes:
    """Build the request for the enums.NodeState that a node was set to. The reply is like that to `call`."""
    return request(b"DYNO", b"STATE", b"?")


def about_mode(report: bytes) -> bytes:
    """Build the request that exchanges two nodes' compat.switch.Report. The reply is like that to `call`."""
    return request(b"DYNO", b"MODE", report)


def move_request(frame: bytes, part_bytes: int) -> bytes:
    """Build the request that carries a frame about the cluster map."""
    return _in_parts(b"MOVE", frame, part_bytes)


def log_request(frame: bytes, part_bytes: int) -> bytes:
    """Build the request that carries a frame of the replication log."""
    return _in_parts(b"LOG", frame, part_bytes)


def _in_parts(verb: bytes, frame: bytes, part_bytes: int) -> bytes:
    """Split a large frame, because a node of 0.3.0 refuses a part above max_value_bytes."""
    if len(frame) <= part_bytes:
        return request_of((b"DYNO", verb, frame))
    return request(b"DYNO", verb, *(frame[at : at + part_bytes] for at in range(0, len(frame), part_bytes)))
