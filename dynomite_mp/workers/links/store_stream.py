"""An asyncio stream to the local datastore, for traffic other than client requests."""

import asyncio
from collections.abc import AsyncGenerator
from typing import Any, Final

from dynomite_mp.datastore.dialect import Dialect
from dynomite_mp.datastore.question import DatastoreUnreachable
from dynomite_mp.node.connections import Destination
from dynomite_mp.workers.base import DatastoreAddress
from dynomite_mp.workers.links.security import SECURITY

READ_BYTES: Final = 256 * 1024
NAME_PREFIX: Final = "dynomite-mp/"


def connection_name(node_id: int, address: str) -> str:
    """Return the name by which other nodes see that this node uses a datastore."""
    return f"{NAME_PREFIX}{node_id:x}/{address}"


def node_of_connection(name: str) -> str:
    """Return the peer address in a `connection_name`, or "" for any other name."""
    return name.removeprefix(NAME_PREFIX).partition("/")[2] if name.startswith(NAME_PREFIX) else ""


async def open_store(address: DatastoreAddress, dialect: Dialect) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Open a connection to the datastore, and log in."""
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
    asked: bytes, store: DatastoreAddress, dialect: Dialect, *, yields_errors: bool = False
) -> AsyncGenerator[list[Any], None]:
    """Send `asked` on a new connection, and yield the replies as they arrive. It always ends with an exception."""
    reader, writer = await open_store(store, dialect)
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
