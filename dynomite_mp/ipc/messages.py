"""The message table: every record that may travel on a ring, and how it becomes bytes.

Not the rings (ring.pyx), not who may send what where (wiring.py), not how to send (proxies.py).

A record's type is the message id; its payload is a msgpack array of the row's fields, in order. So any tool can decode
any record without this module. Hot rows are emitted by the C encoders of message_codec.pyx with fixed-width heads; the
value bytes follow raw as the array's last element, one `bin`.

Ids are append-only, grouped by direction with gaps, and never reused. Both ends of a ring are forked from one
supervisor, so a row's version matters only to tools that read a dump.

The receiver of a message defines `on_<name>(*fields)`; a row with verbs is first looked up as
`on_<name>_<verb>(*other_fields)`, then as `on_<name>(verb, *other_fields)`. Rows with `with_sender` get the sender's
Endpoint before the fields. See dispatch() in proxies.py.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from types import MappingProxyType
from typing import Any, Final

import msgpack  # type: ignore[import-untyped]

from dynomite_mp.ipc import message_codec


@dataclass(frozen=True, slots=True)
class Message:
    """One row: what travels, in which direction, with which fields."""

    id: int
    name: str
    direction: str
    fields: tuple[str, ...]
    version: int
    doc: str
    hot: bool = False
    with_sender: bool = False
    verbs: tuple[str, ...] = ()


CONTROL: Final = 0x10
COMMAND_RESULT: Final = 0x11
EVENT: Final = 0x20
COMMAND: Final = 0x30
REPORT_REQUEST: Final = 0x38
REPORT_REPLY: Final = 0x39
TOPOLOGY: Final = 0x40
LINK_STATE: Final = 0x48
GOSSIP_TEXT: Final = 0x49
MAP_CHANGED: Final = 0x4A
TOPOLOGY_ORDER: Final = 0x4B
TOPOLOGY_ANSWER: Final = 0x4C
REPLICATE: Final = 0x50
HINT: Final = 0x51
PEER_CALL: Final = 0x53
REPLICA_REPLY: Final = 0x58
PEER_ANSWER: Final = 0x59
WORKER_REQUEST: Final = 0x60
WORKER_REPLY: Final = 0x61
HINTS_WATCH: Final = 0x65
HINTS_EMPTY: Final = 0x66
KEY_WANT: Final = 0x6A
KEY_CAME: Final = 0x6B
PING_PROBE: Final = 0x70
BROADCAST: Final = 0x71
LOG_STATE: Final = 0x72
BROADCAST_ANSWER: Final = 0x7A

_ROWS = (
    Message(
        CONTROL,
        "control",
        "supervisor > worker",
        ("verb", "arg"),
        1,
        "what a worker is told: drain (arg: deadline_ms), reload, reopen_logs, set (arg: [key, value]), credentials",
        verbs=("drain", "reload", "reopen_logs", "set", "credentials"),
    ),
    Message(
        COMMAND_RESULT,
        "command_result",
        "supervisor > admin",
        ("request_id", "ok", "detail"),
        1,
        "the outcome of a COMMAND whose request_id was not 0",
    ),
    Message(
        EVENT,
        "event",
        "worker > supervisor",
        ("what", "detail"),
        1,
        "what a worker reports: ready, drained, failed (detail: text), set_request (detail: [key, value]), "
        "stop_listening, start_listening",
        with_sender=True,
        verbs=("ready", "drained", "failed", "set_request", "stop_listening", "start_listening"),
    ),
    Message(
        COMMAND,
        "command",
        "admin > supervisor",
        ("verb", "args", "request_id"),
        1,
        "an operator's order; the supervisor is the only author of changes; answered when request_id is not 0",
        with_sender=True,
    ),
    Message(
        REPORT_REQUEST,
        "report_request",
        "admin > replication, replication > admin",
        ("request_id", "address", "subject", "deadline_s"),
        1,
        "asks for the health report of the node at that address; an admin process is asked for its own",
    ),
    Message(
        REPORT_REPLY,
        "report_reply",
        "admin > replication, replication > admin",
        ("request_id", "error", "report"),
        1,
        "the answer to a REPORT_REQUEST",
    ),
    Message(
        TOPOLOGY,
        "topology",
        "gossip > io, replication, admin",
        ("topology_version", "blob"),
        1,
        "a whole immutable topology, never a delta; blob is msgpack of the snapshot",
    ),
    Message(
        LINK_STATE,
        "link_state",
        "io, replication > gossip",
        ("peer", "up"),
        1,
        "advice: a link to a peer came up or went down",
        with_sender=True,
    ),
    Message(
        GOSSIP_TEXT,
        "gossip_text",
        "io > gossip",
        ("text",),
        1,
        "gossip of a C node, which came in on the peer port",
        with_sender=True,
    ),
    Message(MAP_CHANGED, "map_changed", "io > gossip", (), 1, "the file of the cluster map has other nodes"),
    Message(
        TOPOLOGY_ORDER,
        "topology_order",
        "admin > io",
        ("request_id", "verb", "changes"),
        1,
        "an operator's plan, apply, status or abort, or a request about the log, for the first io worker",
    ),
    Message(
        TOPOLOGY_ANSWER,
        "topology_answer",
        "io > admin",
        ("request_id", "status", "body"),
        1,
        "the HTTP status and the body that answer a TOPOLOGY_ORDER",
    ),
    Message(
        REPLICATE,
        "replicate",
        "io > replication",
        (
            "req_id",
            "origin_node",
            "origin_boot",
            "origin_worker",
            "sequence",
            "timestamp",
            "conflict_class",
            "token",
            "dc_mask",
            "need_ack",
            "deadline_ms",
            "request",
        ),
        1,
        "one write for other datacenters, whatever their number; request is the client's original bytes",
        hot=True,
        with_sender=True,
    ),
    Message(
        HINT,
        "hint",
        "io > replication",
        (
            "kind",
            "node",
            "origin_node",
            "origin_boot",
            "origin_worker",
            "sequence",
            "timestamp",
            "conflict_class",
            "token",
            "request",
        ),
        1,
        "a write that a replica of this datacenter missed (kind 0), may have missed (1) or refused (2); "
        "node is its peer address as host:port",
        hot=True,
        with_sender=True,
    ),
    Message(
        REPLICA_REPLY,
        "replica_reply",
        "replication > io",
        ("req_id", "dc_index", "status", "reply"),
        1,
        "what a remote datacenter answered, for DC_EACH_SAFE_QUORUM and reads failed over",
        hot=True,
    ),
    Message(
        PEER_CALL,
        "peer_call",
        "io > replication",
        ("call_id", "address", "payload"),
        1,
        "what another node's replication process asks, msgpack of verb and arguments; no address: a client",
        with_sender=True,
    ),
    Message(
        PEER_ANSWER,
        "peer_answer",
        "replication > io",
        ("call_id", "reply"),
        1,
        "the answer to a PEER_CALL as RESP; one that nobody waits for any more is dropped",
    ),
    Message(
        LOG_STATE,
        "log_state",
        "io > replication",
        ("has_log", "is_in_sync"),
        2,
        "whether the node runs the replication log, and all its replicas serve reads; at a change, and once a second",
    ),
    Message(
        KEY_WANT,
        "key_want",
        "replication > io",
        ("copy_id", "keys", "datacenter"),
        1,
        "the first io worker reloads these keys from their leaders; if one is named, from another datacenter's",
    ),
    Message(
        KEY_CAME,
        "key_came",
        "io > replication",
        ("copy_id", "failed"),
        1,
        "all keys of a KEY_WANT have come, except these",
    ),
    Message(
        HINTS_WATCH,
        "hints_watch",
        "io > replication",
        ("address", "number"),
        1,
        "this many writes that a replica missed were handed over: say when it has them",
        with_sender=True,
    ),
    Message(
        HINTS_EMPTY,
        "hints_empty",
        "replication > io",
        ("address", "number"),
        1,
        "the replica has all hints that were stored for it when HINTS_WATCH came",
    ),
    Message(
        WORKER_REQUEST,
        "worker_request",
        "io > io",
        ("req_id", "flags", "deadline_ms", "request"),
        1,
        "a request for a key that another io worker owns; request is the client's original bytes",
        hot=True,
        with_sender=True,
    ),
    Message(
        WORKER_REPLY,
        "worker_reply",
        "io > io",
        ("req_id", "status", "reply"),
        3,
        "answers a WORKER_REQUEST, with a status for a peer; dropped if its req_id is unknown",
        hot=True,
        with_sender=True,
    ),
    Message(
        PING_PROBE,
        "ping_probe",
        "any > any",
        ("nonce", "sent_ns", "is_answer"),
        1,
        "is the other process handling its ring; the receiver of a question sends the same nonce and time back",
        with_sender=True,
    ),
    Message(BROADCAST, "broadcast", "io > io", ("number", "broadcast"), 1, "a batch of broadcasts", with_sender=True),
    Message(BROADCAST_ANSWER, "broadcast_answer", "io > io", ("number", "answer"), 1, "the answers to that batch"),
)  # fmt: skip

MESSAGES: Final[Mapping[int, Message]] = MappingProxyType({row.id: row for row in _ROWS})
BY_NAME: Final[Mapping[str, Message]] = MappingProxyType({row.name: row for row in _ROWS})


class MessageError(Exception):
    """A payload that is not what the message table says."""


def encode(message_id: int, *values: Any) -> bytes:
    """The payload of a message; hot rows come out exactly as the C encoders emit them."""
    row = MESSAGES[message_id]
    if len(values) != len(row.fields):
        raise MessageError(f"{row.name} has {len(row.fields)} fields, {len(values)} given")
    if row.verbs and values[0] not in row.verbs:
        raise MessageError(f"{row.name}: unknown verb {values[0]!r}")
    if row.hot:
        return message_codec.encode_hot(message_id, values)
    packed: bytes = msgpack.packb(values, use_bin_type=True)
    return packed


def decode(message_id: int, payload: bytes) -> tuple[Any, ...]:
    """The fields of a payload, checked against the row's arity only; MessageError for anything else."""
    row = MESSAGES.get(message_id)
    if row is None:
        raise MessageError(f"unknown message id {message_id:#x}")
    try:
        fields = msgpack.unpackb(payload, raw=False, use_list=False, strict_map_key=False)
    except (ValueError, TypeError, msgpack.UnpackException) as problem:  # TypeError: a map as the key of a map
        raise MessageError(f"{row.name}: not msgpack: {problem}") from problem
    if not isinstance(fields, tuple) or len(fields) != len(row.fields):
        raise MessageError(f"{row.name}: not an array of {len(row.fields)} fields")
    return fields


def describe() -> str:
    """The table as text, for `--describe` and the docs."""
    lines = []
    for row in MESSAGES.values():
        lines.append(f"{row.id:#04x} {row.name} v{row.version} ({row.direction}): {', '.join(row.fields)}")
        lines.append(f"     {row.doc}")
    return "\n".join(lines)
