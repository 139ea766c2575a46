"""Every encoding of every server is read correctly at its size boundaries, in each form that we can write it."""

import random

import pytest

from dynomite_mp.backup import values
from dynomite_mp.backup.connection import Connection
from dynomite_mp.backup.rdb_file import RdbWriter, read_batches
from dynomite_mp.backup.replica import Replica
from dynomite_mp.config.values import Address
from dynomite_mp.datastore import managed
from dynomite_mp.node.connections import Destination
from dynomite_mp.protocol.redis.plain_values import plain_value
from dynomite_mp.protocol.redis.snapshot import RdbReader
from tests.kit import rdb_values as kit

SERVERS = kit.servers()


def label(binary):
    return managed.identify(binary).label


@pytest.fixture(scope="module", params=SERVERS, ids=label)
def source(request):
    """The server's binary, its RDB file, and what its clients see."""
    with kit.server(request.param, *kit.PACKED) as store, kit.connect(store) as link:
        link.call("CONFIG", "SET", "set-max-listpack-value", 4000000)
        kit.run(link, [*kit.boundary_commands(), *kit.usual_commands()])
        kit.run(link, [("HSET", f"huge:{size}", "a", b"x" * size, "z", "last") for size in kit.HUGE_SIZES])
        kit.add_newer_types(link)
        kit.run(link, [("SELECT", 15), ("SET", "text", "of database 15"), ("SELECT", 0)])
        link.call("FUNCTION", "LOAD", kit.LIBRARY)
        return request.param, kit.snapshot_of(store), kit.content_of(link, (0, 15))


def entries_of(data):
    return [entry for batch in read_batches("test", [data]) for entry in batch]


def written(binary, entries, commands_of):
    """Write the entries to a new server. Return what its clients see, and its own entries."""
    with kit.server(binary) as store, kit.connect(store) as link:
        commands = []
        for entry in entries:
            commands += [("SELECT", entry.database), *commands_of(entry)]
            commands += [("PEXPIREAT", entry.key, entry.expires_ms)] if entry.expires_ms else []
        kit.run(link, commands)
        return kit.content_of(link, (0, 15)), entries_of(kit.snapshot_of(store))


def test_any_split_of_the_file_gives_the_same_keys(source):
    binary, data, content = source
    rng, reader, at, entries = random.Random(1), RdbReader(), 0, []
    while at < len(data):
        size = rng.randrange(1, rng.choice((3, 30, 3000)))
        entries += reader.feed(data[at : at + size])
        at += size
    assert reader.is_over and not reader.rest
    assert [(e.database, e.key, e.dump) for e in entries] == [(e.database, e.key, e.dump) for e in entries_of(data)]
    assert {(entry.database, entry.key) for entry in entries} == content.keys()
    assert reader.libraries == ([kit.LIBRARY] if managed.identify(binary).version >= (7,) else [])


@pytest.mark.parametrize("binary", SERVERS, ids=label)
def test_a_snapshot_has_the_newer_types(binary):
    with kit.server(binary) as store, kit.connect(store) as link:
        kit.add_newer_types(link)
        with Connection.open("the server", Destination(Address(store.host, store.port))) as connection:
            (replica := Replica(connection)).start(wants_stream=False)
            assert sorted(entry.key for entry in entries_of(b"".join(replica.snapshot()))) == kit.keys_of(link)


def test_the_writer_makes_a_file_that_the_server_loads(source, tmp_path):
    binary, data, content = source
    writer = RdbWriter()
    (tmp_path / "dump.rdb").write_bytes(writer.start(data[:9], []) + writer.add(entries_of(data)) + writer.end())
    with kit.server(binary, "--dir", str(tmp_path)) as store, kit.connect(store) as link:
        assert not kit.differences(kit.content_of(link, (0, 15)), content)


def test_decoded_values_are_what_clients_see(source):
    binary, data, content = source
    entries = entries_of(data)
    found, stored = written(binary, entries, lambda entry: values.as_commands(entry.key, entry.dump))
    assert not kit.differences(found, content)
    dumps = {(entry.database, entry.key): entry.dump for entry in stored}
    assert [
        entry.key for entry in entries if not values.are_equal(entry.dump, dumps[entry.database, entry.key], 0)
    ] == []


@pytest.mark.parametrize("form", [values.portable, lambda dump: plain_value(values.portable(dump))], ids=["10", "9"])
def test_the_other_server_takes_the_older_forms(source, form):
    binary, data, content = source
    ambiguous = {b"stream:random:16378", b"stream:same:16378"}
    without = {b"timed:few", b"timed:many", *ambiguous}
    entries = [entry for entry in entries_of(data) if entry.key not in without]
    assert [plain_value(entry.dump) for entry in entries_of(data) if entry.key in ambiguous] == [None, None]
    other = next((one for one in SERVERS if one != binary), binary)
    found, _ = written(other, entries, lambda entry: [("RESTORE", entry.key, 0, form(entry.dump))])
    assert not kit.differences(found, {key: value for key, value in content.items() if key[1] not in without})


@pytest.mark.parametrize("binary", SERVERS, ids=label)
def test_arrays_are_copied_as_they_are(binary):
    with kit.server(binary) as store, kit.connect(store) as link:
        if isinstance(link.call("ARSET", "a", 1000, "short", 1, 3.5, "a string of some length"), Exception):
            pytest.skip("only Redis from 8.8 on has arrays")
        kit.run(link, [("ARINSERT", "b", "x", "y")])
        assert {e.key: e.dump for e in entries_of(kit.snapshot_of(store))} == {
            key: link.call("DUMP", key) for key in (b"a", b"b")
        }
