"""A stream that a restore or a full sync writes as ordinary commands keeps its counters and its pending entries."""

import pytest

from dynomite_mp.backup import values
from dynomite_mp.datastore import managed
from dynomite_mp.datastore.redis import elements
from tests.kit import rdb_values as kit

REMOVALS = (
    [("XTRIM", "s", "MAXLEN", 3)],
    [("XTRIM", "s", "MAXLEN", 0)],
    [("XDEL", "s", 17, 20)],
    [("XDEL", "s", 18), ("XTRIM", "s", "MINID", 17)],
)


def named(flat):
    return dict(zip(flat[::2], flat[1::2], strict=True))


def by_restore(link):
    return values.as_commands(b"copy", link.call("DUMP", "s"))


def by_full_sync(link):
    return list(elements._stream(b"copy", named(link.call("XINFO", "STREAM", "s", "FULL", "COUNT", 0))))


def seen(link, key):
    stream = named(link.call("XINFO", "STREAM", key, "FULL", "COUNT", 0))
    groups = [named(group) | {b"consumers": None} for group in stream[b"groups"]]  # they have the time of the copy
    names = b"entries", b"entries-added", b"last-generated-id", b"max-deleted-entry-id"
    return groups, [stream.get(name) for name in names]


@pytest.mark.parametrize("commands_of", [by_restore, by_full_sync])
@pytest.mark.parametrize("binary", kit.servers(), ids=lambda binary: managed.identify(binary).label)
def test_groups_are_kept_after_entries_were_removed(binary, commands_of):
    with kit.server(binary) as store, kit.connect(store) as link:
        for removal in REMOVALS:
            kit.run(link, [("FLUSHALL",), *(("XADD", "s", number, "a", "b") for number in range(1, 21))])
            for group, count in (("behind", 18), ("current", 20)):
                read = "XREADGROUP", "GROUP", group, "c", "COUNT", count, "STREAMS", "s", ">"
                kit.run(link, [("XGROUP", "CREATE", "s", group, 0), read, ("XACK", "s", group, *range(1, 15))])
            kit.run(link, removal)
            kit.run(link, commands_of(link))
            assert seen(link, "copy") == seen(link, "s"), removal
            assert values.are_equal(link.call("DUMP", "copy"), link.call("DUMP", "s"), 0)
