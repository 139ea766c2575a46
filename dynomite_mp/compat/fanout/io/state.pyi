from typing import final

from dynomite_mp.compat.fanout.io.replication_ring import RemoteSender

@final
class State:
    fans_out: bool
    has_primary: bool
    has_netflix_nodes: bool
    reads_remote: bool
    write_gate: int
    remote: RemoteSender
