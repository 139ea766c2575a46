"""An asyncio stream to the local datastore, for traffic other than client requests."""

import asyncio
from collections.abc import AsyncGenerator
from dataclasses import dataclass
from typing import Any, Final
from urllib.parse import quote, unquote

from dynomite_mp.datastore.dialect import Dialect
from dynomite_mp.datastore.question import DatastoreUnreachable
from dynomite_mp.node.connections import Destination
from dynomite_mp.workers.base import DatastoreAddress
from dynomite_mp.workers.links.security import SECURITY

READ_BYTES: Final = 256 * 1024
NAME_PREFIX: Final = "dynomite-mp/"
SINGLE_PREFIX: Final = "dynomite-mp-single/"


@dataclass
class Access:
    """Whether this process keeps away from the datastore, because it is another node's (io.datastore_check)."""

    is_refused: bool = False

    def check(self) -> None:
        if self.is_refused:
            raise DatastoreUnreachable("the datastore is another node's", "see dynomite-mp status")


ACCESS: Final = Access()


def connection_name(node_id: int, address: str) -> str:
    """Return the name by which other nodes see that this node uses a datastore."""
    return f"{NAME_PREFIX}{node_id:x}/{address}"


def node_of_connection(name: str) -> str:
    """Return the peer address in a `connection_name`, or "" for any other name."""
    return name.removeprefix(NAME_PREFIX).partition("/")[2] if name.startswith(NAME_PREFIX) else ""


def single_connection_name(cluster: str) -> str:
    """Return the name by which other nodes see that a node without peers uses a datastore for this cluster."""
    return SINGLE_PREFIX + quote(cluster) if cluster else ""


def cluster_of_connection(name: str) -> str:
    """Return the cluster in a `single_connection_name`, or "" for any other name."""
    return unquote(name.removeprefix(SINGLE_PREFIX)) if name.startswith(SINGLE_PREFIX) else ""


async def open_store(
    address: DatastoreAddress, dialect: Dialect, *, is_check: bool = False
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Open a connection to the datastore, and log in. `is_check`: it only finds out whose the datastore is."""
    if not is_check:
        ACCESS.check()
    where = address.address
    reader, writer = await Destination(where, *SECURITY.datastore_context()).open(READ_BYTES)
    if login := dialect.login(address.user, address.password):
        try:
            writer.write(login)
            reply = await reader.readline()
            if not reply or dialect.refusal(reply):
                why = address.masked(dialect.refusal(reply)) or "closed the connection"
                raise DatastoreUnreachable(f"datastore at {where}: {why}", "see datastore_user and datastore_password")
        except BaseException:
            writer.close()
            raise
    return reader, writer


async def replies_to(
    asked: bytes, store: DatastoreAddress, dialect: Dialect, *, yields_errors: bool = False, is_check: bool = False
) -> AsyncGenerator[list[Any], None]:
    """Send `asked` on a new connection, and yield the replies as they arrive. It always ends with an exception."""
    reader, writer = await open_store(store, dialect, is_check=is_check)
    try:
        writer.write(asked)
        parser = dialect.replies()
        while data := await reader.read(READ_BYTES):
            parser.feed(data)
            found = []
            while (said := parser.gets()) is not False:
                if isinstance(said, Exception) and not yields_errors:
                    raise DatastoreUnreachable(str(said))
                found.append(said)
            yield found
        raise DatastoreUnreachable("it has closed the connection")
    finally:
        writer.close()
