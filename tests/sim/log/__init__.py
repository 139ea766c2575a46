"""The simulator runs the compiled classes of the log. Mutants and tests replace some of their methods.

Only a method that the .pxd file does not declare can be replaced, because compiled code calls the others directly.
"""

import ctypes

from dynomite_mp.replication.log import batches, follower, leader, local_copy, peers, stream

IMMUTABLE = 1 << 8  # Py_TPFLAGS_IMMUTABLETYPE
FLAGS_AT = object.__basicsize__ + 19 * ctypes.sizeof(ctypes.c_void_p)  # tp_flags

for kind in batches.Batches, follower.Follower, leader.Leader, local_copy.LocalCopy, peers.Peers, stream.Stream:
    flags = ctypes.c_ulong.from_address(id(kind) + FLAGS_AT)
    assert flags.value == kind.__flags__
    flags.value &= ~IMMUTABLE
