from dynomite_mp.workers.links.conn import Conn

class SourceConn(Conn):
    """A connection that requests come from."""

    @property
    def address(self) -> str:
        """The remote address for messages: `host:port`, or the path of the unix socket that accepted it."""
