"""The internal requests that dynomite-mp nodes send each other: DYNO, a subcommand and an argument.

    call, hear, about_key, _place, _state ----> a request; it starts with OURS_ONLY
    the answer  <--call_answered, answer_of-- the reply to a call
                <--key_answered-------------- the reply about a key

These requests are always RESP, even in a memcached cluster.
"""

from typing import Any, Final

import hiredis

from dynomite_mp.errors import ProtocolError
from dynomite_mp.proto.redis.requests import request

ALL_NODES: Final = "*"
ALL_NODES_LOCAL_ANSWERS: Final = "*+"  # only the nodes of this datacenter are waited for
OWN_DATACENTER: Final = "+"
OWN_NODE: Final = ""
"""Whom news are for, if not for the node at one place of the ring."""
WITH_OWN_NODE: Final = (ALL_NODES, ALL_NODES_LOCAL_ANSWERS, OWN_DATACENTER, OWN_NODE)

OURS_ONLY: Final = b"*3\r\n$4\r\nDYNO\r\n"
"""A C node would close the connection."""


def call(question: bytes) -> bytes:
    """To the replication process of a node."""
    return request(b"DYNO", b"CALL", question)


def hear(news: bytes) -> bytes:
    """To the io workers of a node; answered as a call is."""
    return request(b"DYNO", b"HEAR", news)


def answer_of(answer: bytes) -> bytes:
    """The reply that carries an answer."""
    return b"$%d\r\n%b\r\n" % (len(answer), answer)


def call_answered(reply: bytes) -> bytes:
    """ProtocolError: the reply is an error, whose text it has."""
    if reply[:1] != b"$":
        raise ProtocolError(reply.decode(errors="replace").strip())
    return reply[reply.index(b"\n") + 1 : -2]


def about_place() -> bytes:
    """Where is the node in the ring, by its own account? Answered as a call is."""
    return request(b"DYNO", b"PLACE", b"?")


def about_state() -> bytes:
    """Which enums.NodeState has it been told to be in? The same."""
    return request(b"DYNO", b"STATE", b"?")


def about_key(key: bytes) -> bytes:
    """What does the node know of it?"""
    return request(b"DYNO", b"KEY", key)


def key_answered(reply: bytes) -> Any:
    """As plain values; None: an error."""
    if reply[:1] != b"*":
        return None
    reader = hiredis.Reader()
    reader.feed(reply)
    return reader.gets()


def log_request(frame: bytes, part_bytes: int) -> bytes:
    """A frame of the replication log, cut into parts that the other node's parser accepts."""
    if len(frame) <= part_bytes:
        return b"*3\r\n$4\r\nDYNO\r\n$3\r\nLOG\r\n$%d\r\n%b\r\n" % (len(frame), frame)
    return request(b"DYNO", b"LOG", *(frame[at : at + part_bytes] for at in range(0, len(frame), part_bytes)))
