"""Backup, restore, import and export. All of it runs in the command's process, not in a node.

    datastores --admin port--> create --> location (directory or S3) --> restore --client port--> cluster
                    |                         '--> export --> RDB file
                    '--> change_log (point in time)

    RDB file, Redis, Valkey, Redis Cluster --> importer --client port--> cluster

Keys travel as RdbEntry: database, name, DUMP payload and expiry. Writes are ordinary client requests, so they fit every
topology and engine, and nothing here depends on how nodes replicate.
"""
