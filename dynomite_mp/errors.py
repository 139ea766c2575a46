"""Everything that can go wrong, in two parts: exceptions of the program, and error replies that a client sees.

Exceptions say what is wrong (`detail`) and what to do about it (`hint`). Error replies are rows of `WIRE_ERRORS`: the
hot path knows them by `code`, people and tests by `name`. A reply that Netflix Dynomite has too keeps its text, a reply
that Redis has keeps Redis's; the rest are `-ERR dynomite-mp: <what>; <what to do>`.

Invariants: codes are 1..N without a gap, in the order below, and 0 means "no error"; they live only inside a node.
A new row goes at the end, so that released rows keep their codes. Texts are one line without CRLF.
Texts with `{}` are completed by the code that sends them.

Not here: exit codes (enums.ExitCode) and log messages.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import IntFlag
from types import MappingProxyType


class DynomiteError(Exception):
    """Base class of this program's exceptions. `detail` says what is wrong, and `hint` what to do."""

    def __init__(self, detail: str, hint: str = "") -> None:
        super().__init__(detail, hint)
        self.detail = detail
        self.hint = hint

    def __str__(self) -> str:
        return f"{self.detail}; {self.hint}" if self.hint else self.detail


class ConfigError(DynomiteError):
    """The configuration cannot be used."""


class ProtocolError(DynomiteError):
    """Bytes that do not follow the protocol they claim to be."""


class TopologyError(DynomiteError):
    """Nodes, racks, datacenters or tokens that do not make a cluster."""


class StoreError(DynomiteError):
    """The datastore is missing, refuses, or is not the one that the data directory belongs to."""


class BackupError(DynomiteError):
    """A backup, restore, import or export cannot go on."""


class RingError(DynomiteError):
    """A ring in shared memory is corrupt or is used against its rules."""


class InternalError(DynomiteError):
    """A state that should be impossible: a defect of this program."""


class Fate(IntFlag):
    """What an error reply says of the request that it answers."""

    ANSWERED = 0  # the request was executed, or would be refused again
    OPEN = 1  # not final: a retry may succeed
    UNDONE = 2  # the request was certainly not executed
    AWAY = 4  # the sender of the error accepts no requests at the moment
    MISFIT = 8  # the write does not match the type of the key's value
    CLOSED = 16  # the sender of the error refuses writes at the moment, but serves reads
    LARGE = 32  # the value is too large for the datastore, which may accept it in parts


NOT_YET = Fate.OPEN | Fate.UNDONE
DISTINCT = "DYNO"
"""With `distinct_errors` clients get this in place of ERR, where no Redis would give the error."""


@dataclass(frozen=True, slots=True)
class WireError:
    """One error reply."""

    code: int
    name: str
    text: str
    """The reply line without CRLF; starts with `-`."""
    c_text: str | None = None
    """Netflix Dynomite's text for this error, if it has one."""
    closes: bool = False
    """The connection is closed after it, because the bytes behind it cannot be understood."""
    fate: Fate = Fate.ANSWERED

    @property
    def line(self) -> bytes:
        """The reply as it goes out."""
        return self.text.encode() + b"\r\n"


Row = tuple[str, str] | tuple[str, str, Fate]

_STORE_REFUSED = "-ERR Storage: Datastore refused connection"
_PEER_NOT_CONNECTED = "-ERR Peer: Peer Node is not connected"
_PEER_REFUSED = "-ERR Peer: Peer Node refused connection"
_NO_QUORUM = "-ERR Dynomite: Failed to achieve Quorum"
_STATE = "-ERR Dynomite: Dynomite's current state does not allow this request"
_ADMIN_MODE = "-ERR Dynomite: Invalid request in Dynomite's admin mode"
_SCRIPT_SPAN = "-ERR Dynomite: Keys in the script cannot span multiple nodes"
_PAYLOAD = "-ERR Dynomite: MSET/MGET/SCAN payload too large"

# Failures that Netflix Dynomite reports too.
_SHARED_WITH_C: tuple[Row, ...] = (
    ("datastore_refused", _STORE_REFUSED, Fate.OPEN | Fate.AWAY),
    ("datastore_timeout", _STORE_REFUSED, Fate.OPEN | Fate.AWAY),
    ("peer_not_connected", _PEER_NOT_CONNECTED, Fate.OPEN | Fate.AWAY),
    ("peer_refused", _PEER_REFUSED, Fate.OPEN | Fate.AWAY),
    ("peer_timeout", _PEER_REFUSED, Fate.OPEN | Fate.AWAY),
    ("peer_down", "-ERR Peer: Peer Node is down", Fate.OPEN | Fate.AWAY),
    ("no_quorum", _NO_QUORUM, Fate.OPEN),
    ("state_forbids", _STATE, NOT_YET | Fate.AWAY),
    ("admin_mode", _ADMIN_MODE, NOT_YET),
    ("script_spans_nodes", _SCRIPT_SPAN),
    ("payload_too_large", _PAYLOAD),
    ("part_failed", "-ERR unknown: unknown"),
    ("unknown_error", "-ERR unknown: Unknown Error"),
)

# What a Redis server says, word for word. `{name}` is the command's full name, lower case.
_REDIS: tuple[Row, ...] = (
    ("unknown_command", "-ERR unknown command '{name}', with args beginning with: {args}"),
    ("unknown_subcommand", "-ERR unknown subcommand '{name}'. Try {container} HELP."),
    ("wrong_arity", "-ERR wrong number of arguments for '{name}' command"),
    ("syntax_error", "-ERR syntax error"),
    ("not_an_integer", "-ERR value is not an integer or out of range"),
    ("numkeys_negative", "-ERR Number of keys can't be negative"),
    ("numkeys_too_large", "-ERR Number of keys can't be greater than number of args"),
    (
        "unbalanced_streams",
        "-ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified.",
    ),
    ("cluster_disabled", "-ERR This instance has cluster support disabled"),
    ("no_such_database", "-ERR DB index is out of range"),
    ("no_auth", "-NOAUTH Authentication required.", NOT_YET),
    ("wrong_password", "-WRONGPASS invalid username-password pair or user is disabled."),
    (
        "no_password_set",
        "-ERR AUTH <password> called without any password configured for the default user. "
        "Are you sure your configuration is correct?",
    ),
    ("no_proto", "-NOPROTO unsupported protocol version"),
    ("protocol_version_not_integer", "-ERR Protocol version is not an integer or out of range"),
    ("hello_syntax", "-ERR Syntax error in HELLO option '{name}'"),
    ("client_name", "-ERR Client names cannot contain spaces, newlines or special characters."),
    ("max_clients", "-ERR max number of clients reached", NOT_YET),
)

# The request cannot be framed; Redis answers these and closes.
_PROTOCOL: tuple[Row, ...] = (
    ("protocol_multibulk_length", "-ERR Protocol error: invalid multibulk length"),
    ("protocol_bulk_length", "-ERR Protocol error: invalid bulk length"),
    ("protocol_expected_bulk", "-ERR Protocol error: expected '$', got '{got}'"),
    ("protocol_bulk_end", "-ERR Protocol error: expected CRLF after a bulk string"),
    ("protocol_inline_too_big", "-ERR Protocol error: too big inline request"),
    ("protocol_quotes", "-ERR Protocol error: unbalanced quotes in request"),
    ("cross_protocol", "-ERR dynomite-mp: this looks like HTTP, sent to a Redis port; use the port of stats_listen"),
    (
        "reply_malformed",
        "-ERR dynomite-mp: the datastore's reply is not RESP; check what listens at the address in servers:",
        Fate.OPEN,
    ),
)

# Commands that are not served, by the reason. Named in the routing column of protocol/redis/commands.py.
_REFUSED: tuple[Row, ...] = (
    ("blocking_not_built", "nodes do not block for each other; send the command to the client port"),
    ("transactions_not_built", "transactions are not served yet; send the commands without MULTI or use a script"),
    ("pubsub_not_built", "publish and subscribe are not served yet; connect to the datastore itself"),
    ("keyspace_not_built", "commands over the whole key space are not served yet; send them to each datastore"),
    ("scripts_not_built", "scripts are not debugged or shown through a node; send it to the datastore itself"),
    ("client_admin_not_built", "clients are not paused; /state/standby of the admin port lets a datastore rest"),
    (
        "never_on_shared_connection",
        "the command takes over a connection that many clients share; connect to the datastore itself",
    ),
    ("datastore_administration", "administration of a datastore is not passed on; send it to the datastore itself"),
    ("one_database", "nodes do not copy between databases for each other; send the command to the client port"),
    ("replicas_by_level", "replicas are waited for by consistency level; send dyno_config:conn_consistency DC_QUORUM"),
    (
        "sort_by_other_keys",
        "BY and GET of SORT read keys that may be on other nodes; sort without them, or use a database from 1 up",
    ),
    ("memcache_not_spoken", "the command belongs to another protocol; check data_store:"),
)

_OWN: tuple[Row, ...] = (
    (
        "keys_span_nodes",
        "the keys of this command belong to different nodes; give them one hash tag"
        ' (hash_tag: "{}") or use a database from 1 up',
    ),
    ("no_owner", "no node owns this key in this rack; check the tokens with dynomite-mp status", NOT_YET),
    ("outcome_unknown", "outcome unknown; read the key before sending the command again", Fate.OPEN),
    ("no_lead", "no replica of the key may execute this command at the moment; send it again", NOT_YET),
    ("not_lead", "this node does not lead the key; the coordinator asks another one", NOT_YET | Fate.AWAY),
    ("shard_unreachable", "the worker that serves this key is restarting; send the command again", NOT_YET),
    (
        "shard_timeout",
        "the worker that serves this key did not answer in time; outcome unknown, read the key first",
        Fate.OPEN,
    ),
    (
        "overloaded",
        "the node has used up its memory budget; send less at a time or raise process_budget_bytes",
        NOT_YET,
    ),
    ("ring_full", "the worker that serves this key is behind; send the command again later", NOT_YET),
    ("value_too_large", "the value is larger than max_value_bytes; raise it or store less under one key"),
    ("out_of_memory", "the node is out of memory; send less at a time", NOT_YET),
    ("draining", "the node is shutting down; connect to another one", NOT_YET),
    ("bad_level", "not a consistency level; use DC_ONE, DC_QUORUM, DC_SAFE_QUORUM or DC_EACH_SAFE_QUORUM"),
    ("bad_dyno", "not a subcommand of DYNO; DYNO HELP lists them"),
    ("call_lost", "the replication process of this node does not answer; it is restarting, ask again", Fate.OPEN),
    ("spill_failed", "a large value could not be handed to its worker; check space in runtime_dir", NOT_YET),
    ("not_from_this_side", "the command is not accepted on this port; send it to the client port"),
    ("internal", "internal error, a defect; please report it with the log"),
)

# Programs know rows by their numbers, so new rows go last. These texts are complete and get no prefix.
_LATER: tuple[Row, ...] = (
    ("transaction_aborted", "-EXECABORT Transaction discarded because of previous errors."),
    (
        "behind_refusal",
        "-ERR dynomite-mp: not carried out: its transaction is refused; send the commands without MULTI",
    ),
    (
        "store_takes_less",
        "-ERR dynomite-mp: the value is larger than the datastore's proto-max-bulk-len; "
        "raise that or store less under one key",
        NOT_YET | Fate.LARGE,
    ),
    (
        "transaction_spans_nodes",
        "-EXECABORT dynomite-mp: the keys of this transaction belong to different nodes; give them one hash tag "
        '(hash_tag: "{}"), use a database from 1 up, or set transactions: split',
    ),
    (
        "transaction_of_all_keys",
        "-EXECABORT dynomite-mp: in a cluster {name} cannot be one unit with other commands; send it outside MULTI",
    ),
    (
        "stray_key",
        "-ERR dynomite-mp: the script has run and has written {name}, which belongs to another node, so only scripts "
        "find it; give its keys one hash tag, use a database from 1 up, or set stray_script_keys: true",
    ),
    (
        "older_nodes",
        "-ERR dynomite-mp: some nodes are of C Dynomite or of an older release, and would not follow this; "
        "upgrade them first",
    ),
    (
        "few_databases",
        "-ERR dynomite-mp: the datastore has fewer databases than the node offers; set databases: to as many as it has",
    ),
    (
        "no_watch",
        "-ERR dynomite-mp: WATCH needs a lead, which nodes have only where their datacenter's links are plain; "
        "use a script, or secure_server_option: datacenter",
    ),
    ("swap_in_cluster", "-ERR dynomite-mp: databases live on different nodes and cannot be swapped; MOVE their keys"),
    (
        "transaction_too_large",
        "-ERR dynomite-mp: the transaction is larger than client_hard_limit_bytes; raise that or send less at a time",
    ),
    ("port_of_nodes", "-ERR dynomite-mp: this is the port of dyn_listen, for nodes; connect to that of listen"),
    ("no_tracking", "-ERR dynomite-mp: no whole rack says which keys change; see the log, or do without caching"),
    (
        "script_rules",
        "-NOPERM dynomite-mp: the datastore checks what a script calls, and answers {name} to this user's rules; "
        "name only commands that it has, or set acl_unchecked_scripts: true",
    ),
    ("no_aclfile", "-ERR dynomite-mp: this node has no file of users; set aclfile and restart it"),
    (
        "not_described",
        "-ERR dynomite-mp: the datastore has this command, but it may block, or its keys cannot be told; send it to the"
        " datastore itself",
    ),
    ("line_too_long", "-ERR dynomite-mp: the line does not end; send fewer keys at a time, and values as announced"),
    ("not_everywhere", "-ERR dynomite-mp: some nodes do not answer, and keep their items; see dynomite-mp status"),
    ("invalid_cursor", "-ERR invalid cursor"),
    (
        "script_needs_all_nodes",
        "-ERR dynomite-mp: {name} in a script would reach the keys of only one node; send it outside the script, or "
        "keep all keys of the script in one database from 1 up",
    ),
    (
        "script_swaps_databases",
        "-ERR dynomite-mp: SWAPDB in a script would not reach the other datacenters; move the keys with MOVE instead",
    ),
    (
        "datastore_ignores_select",
        "-ERR dynomite-mp: the datastore has only database 0 and ignores SELECT; use database 0, or a datastore that "
        "has databases",
    ),
    ("unauthenticated_multibulk_length", "-ERR Protocol error: unauthenticated multibulk length"),
    ("unauthenticated_bulk_length", "-ERR Protocol error: unauthenticated bulk length"),
    ("unauthenticated_pipeline", "-ERR Protocol error: too many unauthenticated requests; send AUTH first"),
    (
        "request_too_large",
        "-ERR dynomite-mp: the request is larger than client_hard_limit_bytes; raise that or send less at a time",
    ),
    (
        "too_many_arguments",
        "-ERR Protocol error: invalid multibulk length: the limit is 1048576 arguments; send fewer at a time",
    ),
    ("not_saved", "-ERR dynomite-mp: some nodes did not confirm ACL SAVE; run it again when they are back"),
    (
        "no_leader",
        "-ERR dynomite-mp: the key's shard has no leader, and nothing was executed; see dynomite-mp status",
        NOT_YET,
    ),
    (
        "no_home",
        "-ERR dynomite-mp: the home datacenter of the key cannot be reached, and nothing was executed; "
        "see dynomite-mp home",
        NOT_YET,
    ),
    ("reserved_key", "-ERR dynomite-mp: this key holds the position of the replication log; use another name"),
    (
        "no_majority",
        "-ERR dynomite-mp: most replicas of the key cannot be reached, and nothing was executed; "
        "see dynomite-mp status, or use DC_ONE",
        NOT_YET,
    ),
    (
        "no_member",
        "-ERR dynomite-mp: this node is not a member of the cluster, and nothing was executed; "
        "see dynomite-mp topology status",
        NOT_YET | Fate.AWAY,
    ),
    (
        "map_undecided",
        "-ERR dynomite-mp: this node cannot learn the outcome of a topology change, and nothing was executed; "
        "see dynomite-mp topology status",
        NOT_YET | Fate.AWAY,
    ),
    (
        "sentinel_subcommand",
        "-ERR dynomite-mp: SENTINEL {name} is not served, because the nodes elect their own leaders; see SENTINEL HELP",
    ),
    ("no_master", "-ERR dynomite-mp: this node names no master, because it cannot serve; ask another Sentinel"),
    (
        "no_slots",
        "-CLUSTERDOWN dynomite-mp: this node names no owners, because it cannot serve; ask another node",
        NOT_YET,
    ),
    (
        "keys_incomplete",
        "-ERR dynomite-mp: this node is catching up, so it cannot list or count its keys; ask another replica",
        NOT_YET,
    ),
    ("not_at_sentinel", "-ERR unknown command {name}: this is the Sentinel port; connect to the master that it names"),
    ("sentinel_subscriptions", "-ERR dynomite-mp: the Sentinel port takes 256 subscriptions of 256 bytes; use fewer"),
    (
        "other_placement",
        "-ERR dynomite-mp: this node has another hash, hash_tag, data_store or databases than the cluster, or another "
        "node's datastore or identity, and nothing was executed; see dynomite-mp status",
        NOT_YET | Fate.AWAY,
    ),
    (
        "partly_executed",
        "-ERR dynomite-mp: outcome unknown: a part of the command was refused, and the rest may have been executed; "
        "see dynomite-mp status, and read the keys before sending it again",
        Fate.OPEN,
    ),
    (
        "foreign_databases",
        "-ERR dynomite-mp: another node has fewer databases, so this flush could delete another application's keys; "
        "give all nodes the same databases:",
    ),
    (
        "moved_key_changed",
        "-ERR dynomite-mp: outcome unknown: another client changed the key while MOVE copied it; "
        "read it in both databases, because the copy was kept",
    ),
    (
        "outboxes_pending",
        "-ERR dynomite-mp: timed out waiting for earlier SETs to reach their leader, and nothing was executed; "
        "see dynomite-mp status",
        NOT_YET,
    ),
    (
        "local_script_writes",
        "-ERR dynomite-mp: the keys of this script have an empty hash tag, so it may write only such keys; "
        "see replicate_empty_tags",
    ),
)


def _build() -> dict[str, WireError]:
    rows: dict[str, WireError] = {}

    def add(name: str, text: str, *fate: Fate, c_text: str | None = None, closes: bool = False) -> None:
        if name in rows:
            raise InternalError(f"wire error {name} is defined twice")
        rows[name] = WireError(len(rows) + 1, name, text, c_text, closes, *fate)

    for name, text, *fate in _SHARED_WITH_C:
        add(name, text, *fate, c_text=text)
    for name, text, *fate in _REDIS:
        add(name, text, *fate)
    for name, text, *fate in _PROTOCOL:
        add(name, text, *fate, closes=True)
    for name, text, *fate in (*_REFUSED, *_OWN):
        add(name, f"-ERR dynomite-mp: {text}", *fate)
    for name, text, *fate in _LATER:
        add(name, text, *fate)
    return rows


WIRE_ERRORS: Mapping[str, WireError] = MappingProxyType(_build())
"""Every error reply by name."""

WIRE_ERRORS_BY_CODE: tuple[WireError, ...] = tuple(WIRE_ERRORS.values())
"""The same rows; row i has code i + 1."""

RETIRED_ERRORS = frozenset(
    {
        *("transactions_not_built", "pubsub_not_built", "keyspace_not_built", "client_admin_not_built"),
        *("overloaded", "ring_full", "not_from_this_side", "behind_refusal"),
    }
)
"""Rows that no node sends. They keep their released names and codes, and the manual leaves them out."""


def wire_error_of_c_text(line: bytes) -> WireError | None:
    """Return the row of an error that a Netflix Dynomite node made itself, or None for a datastore's error."""
    text = line.rstrip(b"\r\n").decode("utf-8", "replace")
    return _BY_C_TEXT.get(text)


_BY_C_TEXT: dict[str, WireError] = {}
for _row in WIRE_ERRORS_BY_CODE:
    if _row.c_text is not None:
        _BY_C_TEXT.setdefault(_row.c_text, _row)
