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
KEY_COPY: Final = 0x52
PEER_CALL: Final = 0x53
KEY_HELD: Final = 0x54
KEY_APPLIED: Final = 0x55
LEAD_READY: Final = 0x56
LEADING_SEEN: Final = 0x57
REPLICA_REPLY: Final = 0x58
PEER_ANSWER: Final = 0x59
KEY_HOLD: Final = 0x5A
KEY_APPLY: Final = 0x5B
KEY_RELEASE: Final = 0x5C
LEADING: Final = 0x5D
NODE_RETURN: Final = 0x5E
NODE_EVENT: Final = 0x5F
SHARD_REQUEST: Final = 0x60
SHARD_REPLY: Final = 0x61
SHARD_WRITE: Final = 0x62
LANE_WATCH: Final = 0x65
LANE_EMPTY: Final = 0x66
FAR_C_NODES: Final = 0x67
KEY_ASK: Final = 0x68
KEY_SUM: Final = 0x69
KEY_WANT: Final = 0x6A
KEY_CAME: Final = 0x6B
LEAD_DOUBT: Final = 0x6C
STORE_GIVEN: Final = 0x6D
KEY_COMPARED: Final = 0x6E
KEY_SETTLED: Final = 0x6F
PING_PROBE: Final = 0x70
NEWS: Final = 0x71
LOG_STATE: Final = 0x72

NO_EPISODE: Final = 0
REASON_DOUBT: Final = 8
"""A KEY_COPY reason: a killed io worker may have written the key at some replicas only. Others: message_codec.pxd."""
ANY_KEY: Final = b"\xffdyno:db*"
"""Stands for such a key if only the reply, which the worker never saw, would have named it."""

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
        ("request_id", "address", "with_keys", "deadline_s"),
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
        "an operator's plan, apply, status or abort, for the first io worker",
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
            "stamp",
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
            "stamp",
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
        KEY_COPY,
        "key_copy",
        "io > replication",
        ("token", "key", "reason"),
        1,
        "this node's own copy of a key has to be mended from another replica",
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
        LEAD_READY,
        "lead_ready",
        "io > replication",
        ("since_ns",),
        1,
        "since when this worker can execute commands that run at one place, 0: not now; at every change, and again",
        with_sender=True,
    ),
    Message(
        LOG_STATE,
        "log_state",
        "io > replication",
        ("is_in_sync",),
        1,
        "whether all replicas of the replication log at this node serve reads; at every change, and once a second",
    ),
    Message(
        LEAD_DOUBT,
        "lead_doubt",
        "io > replication",
        ("address",),
        1,
        "a node that leads is out of sight; LEADING says when no other node sees it either",
    ),
    Message(
        LEADING,
        "leading",
        "replication > io",
        ("nonce", "address", "is_leading"),
        1,
        "a node of another rack leads its share of the keys (an enums.Lead), or this one (what LEAD_READY said)",
    ),
    Message(
        FAR_C_NODES,
        "far_c_nodes",
        "replication > io",
        ("are_there", "reached_ms", "are_older", "lag_ms"),
        2,
        "whether other datacenters have nodes of C Dynomite, which take the commands of C's own table only; what was"
        " written before that time has reached the first datacenter; whether any node there knows no units; how far"
        " those that answer lag behind",
    ),
    Message(
        STORE_GIVEN,
        "store_given",
        "replication > io",
        ("is_done", "contained_ms", "until_ms"),
        1,
        "the datastore gets the content of others and nothing else, or has it: with all writes older than the first,"
        " and none newer than the second",
    ),
    Message(
        LEADING_SEEN,
        "leading_seen",
        "io > replication",
        ("nonce", "is_known"),
        1,
        "the worker goes by that LEADING, and what it had begun before is finished",
    ),
    Message(
        KEY_HELD,
        "key_held",
        "io > replication",
        ("copy_id", "rows"),
        1,
        "the keys of a KEY_HOLD that are held here, or those of a KEY_ASK; a row is [key, what is known of its writes]",
        with_sender=True,
    ),
    Message(
        KEY_APPLIED,
        "key_applied",
        "io > replication",
        ("copy_id", "rows"),
        1,
        "keys that are as their copies were; a row is [key, the datastore's error or nothing]",
    ),
    Message(
        KEY_HOLD,
        "key_hold",
        "replication > io",
        ("copy_id", "keys"),
        1,
        "writes of these keys wait from now on; every io worker takes those of its shard",
    ),
    Message(
        KEY_ASK,
        "key_ask",
        "replication > io",
        ("copy_id", "keys", "most"),
        1,
        "what is known of these keys, of so many writes each, is told (KEY_HELD) and nothing waits; every io worker "
        "tells those of its shard",
    ),
    Message(
        KEY_SUM,
        "key_sum",
        "replication > io",
        ("copy_id", "keys", "bounds"),
        1,
        "the same with sums of ids instead of ids, for each two neighbours of the bounds (stamps) of each key",
    ),
    Message(
        KEY_APPLY,
        "key_apply",
        "replication > io",
        ("copy_id", "rows"),
        1,
        "the copies; a row is [key, what the source's write table knows of it, commands for the datastore]",
    ),
    Message(
        KEY_WANT,
        "key_want",
        "replication > io",
        ("copy_id", "keys", "datacenter"),
        1,
        "these keys are reloaded from their leaders, by the io worker of each; if named, from another datacenter's",
    ),
    Message(
        KEY_CAME,
        "key_came",
        "io > replication",
        ("copy_id", "failed"),
        1,
        "of the keys of a KEY_WANT that are of this worker's shard all have come but these",
    ),
    Message(
        KEY_COMPARED,
        "key_compared",
        "replication > io",
        ("keys",),
        1,
        "what this node has of these keys is right: their replicas were compared, or a copy was not needed",
    ),
    Message(
        KEY_SETTLED,
        "key_settled",
        "replication > io",
        ("keys",),
        1,
        "all replicas of these keys are as this node's: no write of a killed io worker is in doubt there",
    ),
    Message(
        KEY_RELEASE,
        "key_release",
        "replication > io",
        ("copy_id",),
        1,
        "what this copy still holds goes on without a copy",
    ),
    Message(
        NODE_EVENT,
        "node_event",
        "io > replication",
        ("what", "episode", "missing"),
        1,
        "why this node may lack something; the io worker serves no reads until it is told. episode: which of its",
        with_sender=True,
    ),
    Message(
        NODE_RETURN,
        "node_return",
        "replication > io",
        ("missing", "episode"),
        1,
        "enums.Missing; that nothing is, is only meant for an io worker that has not had another episode since, and of "
        "NO_EPISODE asks for its NODE_EVENT again",
    ),
    Message(
        LANE_WATCH,
        "lane_watch",
        "io > replication",
        ("address", "number"),
        1,
        "this many writes that a replica missed were handed over: say when it has them",
        with_sender=True,
    ),
    Message(
        LANE_EMPTY,
        "lane_empty",
        "replication > io",
        ("address", "number"),
        1,
        "the replica has all writes that it was known to have missed when LANE_WATCH came",
    ),
    Message(
        SHARD_REQUEST,
        "shard_request",
        "io > io",
        ("req_id", "flags", "deadline_ms", "request"),
        1,
        "a request for a key whose shard another io worker owns; request is the client's original bytes",
        hot=True,
        with_sender=True,
    ),
    Message(
        SHARD_REPLY,
        "shard_reply",
        "io > io",
        ("req_id", "status", "stamp", "reply"),
        2,
        "answers a SHARD_REQUEST or SHARD_WRITE, with status and stamp for a peer; dropped if its req_id is unknown",
        hot=True,
        with_sender=True,
    ),
    Message(
        SHARD_WRITE,
        "shard_write",
        "io > io",
        ("req_id", "flags", "deadline_ms", "clock", "stamp", "origin_node", "origin_boot", "origin_worker", "sequence",
         "marks", "conflict_class", "request"),
        1,
        "a SHARD_REQUEST of a peer, with what the extension of its frame said",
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
    Message(NEWS, "news", "replication > io", ("number", "news"), 1, "of another io worker; answered by a PEER_CALL"),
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
