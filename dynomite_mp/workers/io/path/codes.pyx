"""Error codes and other constants that the parts of the request path share, read once from the Python tables."""

from dynomite_mp.enums import NodeState
from dynomite_mp.errors import WIRE_ERRORS

E_CALL_LOST = WIRE_ERRORS["call_lost"].code
E_DATASTORE_DOWN = WIRE_ERRORS["datastore_refused"].code
E_DATASTORE_TIMEOUT = WIRE_ERRORS["datastore_timeout"].code
E_NOT_LEADER = WIRE_ERRORS["not_lead"].code
E_NO_MEMORY = WIRE_ERRORS["out_of_memory"].code
E_NO_OWNER = WIRE_ERRORS["no_owner"].code
E_NO_QUORUM = WIRE_ERRORS["no_quorum"].code
E_OLDER_NODES = WIRE_ERRORS["older_nodes"].code
E_PEER_DOWN = WIRE_ERRORS["peer_not_connected"].code
E_PEER_LOST = WIRE_ERRORS["peer_refused"].code
E_PEER_TIMEOUT = WIRE_ERRORS["peer_timeout"].code
E_SEVERAL_NODES = WIRE_ERRORS["keys_span_nodes"].code
E_WORKER_LOST = WIRE_ERRORS["shard_unreachable"].code
E_WORKER_TIMEOUT = WIRE_ERRORS["shard_timeout"].code
E_SPILL_FAILED = WIRE_ERRORS["spill_failed"].code
E_STATE = WIRE_ERRORS["state_forbids"].code
E_TAKES_LESS = WIRE_ERRORS["store_takes_less"].code
E_TOO_LARGE = WIRE_ERRORS["value_too_large"].code
E_UNKNOWN = WIRE_ERRORS["outcome_unknown"].code
STATE_NORMAL = NodeState.NORMAL
STATE_RESUMING = NodeState.RESUMING
STATE_STANDBY = NodeState.STANDBY
STATE_WRITES_ONLY = NodeState.WRITES_ONLY
