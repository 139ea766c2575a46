"""Keeps a disk store out of a MySQL database that is not its own, because settings can name any database.

Invariant: the store changes neither the database nor its journal before `check` has passed. Opening another data set
moves the journal away, and makes the journal of that data set's owner unusable.
"""

from dynomite_mp.atomic_file import write_atomically
from dynomite_mp.datastore.engines import DiskOptions
from dynomite_mp.disk.checked_engine import CheckedEngine
from dynomite_mp.disk.layout import CLUSTER_ROW, STATE_ROW, State
from dynomite_mp.errors import StoreError

FILE = "database"


def check(engine: CheckedEngine, options: DiskOptions) -> None:
    """Raise StoreError. The node's own data set may move to another server, and may outlast a rename of the cluster."""
    if not options.server:
        return
    stored, cluster = engine.get([STATE_ROW, CLUSTER_ROW])
    seed, _, place = _recorded(options).partition(" ")
    if stored is not None and State.of(stored).seed.hex() == seed:
        return
    if place not in ("", _place(options)):
        raise StoreError(
            f"this node's keys are in {place}, and {_place(options)} is no copy of it",
            f"correct `servers` or datastore_database, or move {options.directory} away to give up those keys",
        )
    if cluster is not None and (name := cluster.decode(errors="replace")) not in options.cluster_names:
        whose = f"the cluster {name!r}" if name else "a cluster without a name"
        raise StoreError(
            f"{_place(options)} belongs to {whose}",
            "correct `servers` or datastore_database; to take the database over, add that name to cluster_name",
        )


def claim(engine: CheckedEngine, options: DiskOptions, state: State) -> None:
    if not options.server:
        return
    engine.write([(CLUSTER_ROW, options.cluster_names[0].encode())])
    if (record := f"{state.seed.hex()} {_place(options)}") != _recorded(options):
        write_atomically(options.directory / FILE, record.encode())


def _place(options: DiskOptions) -> str:
    return f"the database {options.database!r} at {options.server}"


def _recorded(options: DiskOptions) -> str:
    try:
        return (options.directory / FILE).read_bytes().decode(errors="replace")
    except FileNotFoundError:
        return ""
