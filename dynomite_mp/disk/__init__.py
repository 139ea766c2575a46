"""The on-disk datastore: a process that speaks RESP, with a storage engine behind it (docs/internals/disk.md).

server --> session --string_commands--> records --> journal        each turn, before the replies leave
              |                           ^    '--> engine         at checkpoints, by a thread (upkeep)
              '--> other_commands --> loans <--> workbench         a Valkey that computes with all other types

The workbench is a helper Valkey. A loan is a key that is checked out to it.
"""
