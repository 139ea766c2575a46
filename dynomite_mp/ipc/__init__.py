"""Shared memory between the processes of a node: rings, doorbells, messages, counters.

Import order inside the package; a module imports only from its left:

    layout <- mapping, ring <- doorbell, counters
    counter_table <- counters, slab
    message_codec <- messages <- wiring <- segment <- proxies
    spill <- proxies
"""
