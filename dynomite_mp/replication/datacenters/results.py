"""Between datacenters, a command that computes keys from other keys is an overwrite of each key that it changes.

    in the log               RENAME a b, INCR b, and the values of a and b
    between datacenters      UNLINK a, RESTORE b

Another datacenter cannot repeat such a command, because the keys that it reads may differ there or be in another shard.
If it had to ask for the result, it would acknowledge a write that it does not have, and the loss of this datacenter
would lose that write. So the leader adds the results to the entry (shipper.result_notes).

The command stays in the entry for the followers, and so that a late SET of its source can follow it.

A result travels as an overwrite only if it is one command that every version of the datastore accepts. Several commands
would get the later concurrent writes between them, and a refused one would leave half of a RENAME. Any other result
travels as a whole value behind its command.

An entry has no results if they are large, or if release 0.3.0 has made it. See Merger.merge_parts for those.

Invariant: no earlier concurrent write is applied on top of a result, however that travels. No older value
replaces a result either, even if the result has expired before it arrives.
"""

from collections.abc import Iterable
from typing import Final

from dynomite_mp.datastore.interface import Datastore
from dynomite_mp.protocol.log.entries import (
    CANCELLED,
    EXPECTED,
    KEYS,
    KIND,
    MODIFY,
    RELOAD,
    SENT_VALUE,
    SOURCE,
    WRITES,
    Entry,
    Write,
    unpack,
)
from dynomite_mp.protocol.log.packing import pack

AS_OVERWRITE, AS_VALUE = -1, -2
"""In a SENT_VALUE with a result, as the place that needs it. Release 0.3.0 sends both as any other whole value."""
PREFIXES: Final = {form: pack((form, 0, 0, 0))[:2] for form in (AS_OVERWRITE, AS_VALUE)}


def is_result(write: Write) -> bool:
    return write[KIND] == SENT_VALUE and write[EXPECTED][:2] in PREFIXES.values()


def as_overwrites(datastore: Datastore, entry: Entry, forms: Iterable[int] = (AS_OVERWRITE, AS_VALUE)) -> Entry:
    """Return the entry with each result of those forms in place of all writes of its key. The results begin its last
    operation."""
    last = entry.operations[-1] if entry.operations else None
    if last is None or not last[WRITES] or not is_result(last[WRITES][0]):
        return entry
    prefixes, results, notes = tuple(PREFIXES[form] for form in forms), {}, []
    for note in last[WRITES]:
        if is_result(note) and note[EXPECTED].startswith(prefixes):
            results[note[KEYS][0]] = unpack(note[EXPECTED])[1]
        else:
            notes.append(note)
    unplaced, operations = dict(results), [(*last[:WRITES], notes, last[SOURCE])]
    for operation in reversed(entry.operations[:-1]):
        kept: list[Write] = []
        for write in operation[WRITES]:
            if write[KIND] >= CANCELLED or results.keys().isdisjoint(write[KEYS]):
                kept.append(write)
                continue
            kept += [part for part in datastore.by_key(write) if part[KEYS][0] not in results]
            kept += [one for key in computed_by(datastore, write) for one in unplaced.pop(key, ())]
        operations.append((*operation[:WRITES], kept, operation[SOURCE]))
    present = {key: deadline for key, deadline in entry.present.items() if key not in results}
    absent = [key for key in entry.absent if key not in results]
    return entry._replace(operations=operations[::-1], present=present, absent=absent)


def computed_by(datastore: Datastore, write: Write) -> list[bytes]:
    parts = datastore.by_key(write) if write[KIND] == MODIFY and len(write[KEYS]) > 1 else ()
    return [part[KEYS][0] for part in parts if part[KIND] == RELOAD]
