"""The datastore for data on disk: a process that speaks RESP, with an engine behind it (docs/internals/disk.md).

server --> session --string_commands--> records --> journal        each turn, before the replies leave
              |                           ^    '--> engine         at checkpoints, by a thread (upkeep)
              '--> other_commands --> loans <--> workbench         a Valkey that computes with all other types
"""
