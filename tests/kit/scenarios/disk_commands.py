"""Sends the same random commands to a disk store and to an in-memory server, and compares the replies."""

from __future__ import annotations

import contextlib
import itertools
import random
import socket
from types import SimpleNamespace

from tests.kit.cluster import contents, same_value
from tests.kit.load.bare_store import BareStore
from tests.kit.load.disk_store import DiskStore, workbench
from tests.kit.load.dual_run import RawDriver
from tests.kit.load.wide_rows import WRITING_SCRIPTS
from tests.kit.nodes import Resp
from tests.kit.scenarios.all_commands import differences, errands

OF_NODES = {b"client", b"acl", b"auth", b"wait", b"unsubscribe", b"punsubscribe", b"sunsubscribe"}
OF_NODES |= {b"blmove", b"brpoplpush", b"zscan"}
"""A node answers these itself; the order of ZSCAN depends on a value's history."""
SHOW_CONSUMERS = (b"xinfo", b"xgroup")
"""A kill may take what Redis does not log of them."""
REFUSED = b"datastore_engine: valkey"
DATABASES = (0, 1, 2)


def dual_run(store: DiskStore, count: int, crashes: int, seed: int, *, kills: bool = True) -> list[str]:
    rng, found, left = random.Random(seed), [], count
    with BareStore(binary=workbench(), options=("--hz", "500")) as bare, contextlib.ExitStack() as stack:

        def pair() -> list[RawDriver]:
            stack.close()
            (ours := socket.socket(socket.AF_UNIX)).connect(store.socket_path)
            protocol, database = rng.choice((2, 3)), b"%d" % rng.randrange(2)
            drivers = [RawDriver(at, protocol, rng) for at in (ours, (bare.host, bare.port))]
            for driver in drivers:
                stack.callback(driver.close)
                driver.send([(b"SELECT", database), *((b"SCRIPT", b"LOAD", text) for text in WRITING_SCRIPTS)])
            return drivers

        ours, theirs = pair()
        known = {name.value for name in theirs.send([(b"COMMAND", b"LIST")])[0].value}
        drawn = errands(seed, {name for name in known if name.partition(b"|")[0] not in OF_NODES})
        drawn = (steps for steps in drawn if not any(step.args[0].lower() in OF_NODES for step in steps))
        while left > 0:
            pipeline = list(itertools.islice(drawn, rng.choice((1, 1, 4, 20))))
            said = iter(ours.send([step.args for steps in pipeline for step in steps]))
            for steps in pipeline:
                replies, left = list(itertools.islice(said, len(steps))), left - len(steps)
                if not any(reply.kind == "-" and REFUSED in reply.value for reply in replies):
                    wanted = theirs.send([step.args for step in steps])
                    if not (kills and any(step.args[0].lower() in SHOW_CONSUMERS for step in steps)):
                        found += differences(steps, replies, wanted)
            if rng.random() < crashes * len(pipeline) / count:
                assert kills or store.end() == 0, store.log()
                store.crash()
                ours, theirs = pair()
            elif rng.random() < 0.02:
                ours.send([(rng.choice((b"BGSAVE", b"PING")),)])
                ours, theirs = pair()
        return found + differing(store.crash(), bare)


def differing(store: DiskStore, bare: BareStore) -> list[str]:
    found = []
    for database in DATABASES:
        sides = (store.connect, lambda: Resp(bare.host, bare.port))
        ours, theirs = (contents(SimpleNamespace(store=side, conf={}), database=database) for side in sides)
        with store.connect() as client:
            client.call("SELECT", database)
            if (size := client.call("DBSIZE")) != len(ours):
                found.append(f"DBSIZE of {database} is {size}, with {len(ours)} keys")
        found += [
            f"{key!r}: {ours.get(key)!r:.200}, not {theirs.get(key)!r:.200}"
            for key in ours.keys() | theirs.keys()
            if not (key in ours and key in theirs and same_value(ours[key], theirs[key]))
        ]
    return found
