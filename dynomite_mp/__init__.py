"""dynomite-mp: sharding and replication in front of Redis and Memcached."""

import sys

from dynomite_mp.joined_parts import JoinedParts

__version__ = "0.4.0"

sys.meta_path.insert(0, JoinedParts())
