"""The MySQL engine over TCP: its lease, and servers that are not set up as usual. Skipped without MariaDB."""

import contextlib
import ctypes
import os
import shutil
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import psutil
import pymysql
import pytest

from dynomite_mp.datastore.engines import DiskOptions
from dynomite_mp.disk.engines import mysql, mysql_lease
from dynomite_mp.errors import StoreError
from tests.kit.load.disk_store import DiskStore, MariaDB, missing_for
from tests.kit.nodes import CLIENT_PORT, AddressBlock, wait_for
from tests.kit.scenarios import disk_positions

pytestmark = pytest.mark.skipif(bool(missing_for("mysql")), reason=missing_for("mysql"))


class Server:
    def __init__(self, address, socket_path):
        self.address, self._socket_path = address, socket_path

    def connect(self):
        return pymysql.connect(unix_socket=self._socket_path, user="root")

    def sql(self, statement):
        with self.connect() as connection, connection.cursor() as cursor:
            cursor.execute(statement)
            return cursor.fetchall()

    @contextlib.contextmanager
    def set_to(self, name, value):
        ((before,),) = self.sql(f"SELECT @@global.{name}")
        self.sql(f"SET GLOBAL {name} = {value}")
        try:
            yield
        finally:
            self.sql(f"SET GLOBAL {name} = {before}")

    def open(self, database, password=None, user="node"):
        return mysql.Opened(DiskOptions("mysql", None, "", "", "", 0, 0, self.address, user, password, database))

    def store(self, directory, database):
        return DiskStore("mysql", directory, server=self.address).using(user="node", database=database)

    def dump(self, *names):
        return subprocess.check_output(["mariadb-dump", "--no-defaults", "-uroot", "-S", self._socket_path, *names])

    def restore(self, name, dump):
        subprocess.run(["mariadb", "--no-defaults", "-uroot", "-S", self._socket_path, name], input=dump, check=True)

    def kill_lease(self, database):
        ((holder,),) = self.sql(f"SELECT IS_USED_LOCK('dynomite-mp:{database}')")
        self.sql(f"KILL {holder}")


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with AddressBlock.acquire() as block:
        host = block.take()
        tcp = ("--skip-networking=0", "--skip-name-resolve", f"--bind-address={host}", f"--port={CLIENT_PORT}")
        mariadb = MariaDB(tmp_path_factory.mktemp("sql"), *tcp)
        try:
            running = Server(f"{host}:{CLIENT_PORT}", mariadb.socket_path)
            running.sql("CREATE USER node")
            running.sql("GRANT ALL ON `%`.* TO node")
            yield running
        finally:
            mariadb.stop()


def test_a_lease_keeps_others_out_while_it_is_renewed_and_ends_when_its_holder_falls_silent(server, monkeypatch):
    monkeypatch.setattr(mysql, "LEASE_S", 2)
    monkeypatch.setattr(mysql, "RENEW_S", 0.1)
    first = server.open("lease")
    with pytest.raises(StoreError, match="another node uses the database lease"):
        server.open("lease")
    first.write([(b"row", b"first")])
    holder = psutil.Process(first._lease.pid)
    holder.suspend()  # as after a loss of power: the connection stays open, and nothing is sent on it
    with contextlib.closing(server.open("lease")) as second:
        for use in (lambda: first.get([b"row"]), lambda: first.write([(b"row", b"late")]), first.check):
            with pytest.raises(ConnectionError, match="lease"):
                use()
        assert second.get([b"row"]) == [b"first"]
    holder.resume()
    first.close()


def test_a_lease_outlasts_a_call_that_holds_the_gil(server, monkeypatch):
    monkeypatch.setattr(mysql, "LEASE_S", 2)
    monkeypatch.setattr(mysql, "RENEW_S", 0.1)
    with contextlib.closing(server.open("busy")) as engine:
        ctypes.PyDLL(None).sleep(3)  # like a copy of a large value
        engine.write([(b"row", b"kept")])
        assert engine.get([b"row"]) == [b"kept"]


def test_a_lease_outlasts_a_pause_between_the_length_and_the_text_of_a_statement(server, monkeypatch):
    monkeypatch.setattr(mysql, "LEASE_S", 2)
    monkeypatch.setattr(mysql, "RENEW_S", 0.1)
    with contextlib.closing(server.open("busy")) as engine:
        send = engine._lease._pipe._send

        def send_late(data):
            if len(data) > 20_000:
                time.sleep(3)  # another thread has taken the GIL
            send(data)

        monkeypatch.setattr(engine._lease._pipe, "_send", send_late)
        engine.write([(b"row", bytes(20_000))])
        assert engine.get([b"row"]) == [bytes(20_000)]


def test_a_checkpoint_fails_if_a_renewal_learns_of_its_rollback(server, monkeypatch, tmp_path):
    execute, aborted = mysql_lease._problem_of, tmp_path / "aborted"

    def like_galera(connection, statement):
        if statement != "DO 0" or not aborted.exists():
            return execute(connection, statement)
        connection.rollback()
        aborted.unlink()
        return pymysql.OperationalError(1213, "Deadlock found when trying to get lock")

    def abort():
        aborted.touch()
        wait_for(lambda: not aborted.exists())

    def changes():
        yield b"data", bytes(1 << 20)  # fills a batch
        abort()
        yield b"position", b"1"

    monkeypatch.setattr(mysql, "RENEW_S", 0.1)
    monkeypatch.setattr(mysql_lease, "_problem_of", like_galera)
    with contextlib.closing(server.open("aborted")) as engine:
        with pytest.raises(pymysql.OperationalError, match="Deadlock"):
            engine.write(changes())
        assert engine.get([b"data", b"position"]) == [None, None]
        abort()  # harmless between transactions
        engine.write([(b"data", b"1")])
        assert engine.get([b"data"]) == [b"1"]


def test_a_store_restarts_while_its_checkpoint_waits_for_a_row_lock(server, tmp_path):
    store = server.store(tmp_path, "copied")
    store.preamble = "from dynomite_mp.disk import upkeep; upkeep.LAST_CHECKPOINT_S = 1; "
    store.preamble += "from dynomite_mp.disk.engines import mysql; mysql.LEASE_S, mysql.RENEW_S = 2, 0.1; "
    with store:
        store.checkpoint()
        with server.connect() as backup:
            backup.query("SELECT * FROM copied.records LOCK IN SHARE MODE")  # as INSERT ... SELECT does
            store.call("SET", "key", "kept"), store.call("BGSAVE")
            wait_for(lambda: "UPDATE records" in str(server.sql("SHOW PROCESSLIST")))
            store.child.process.terminate()
            assert store.child.process.wait(20) == 0
            child = store.launch()
            wait_for(lambda: not child.alive() or "has not finished a statement" in store.log(), 30)
            assert child.alive()
        assert wait_for(lambda: store.call("GET", "key"), 60) == b"kept"


def test_reads_go_on_while_a_checkpoint_waits_for_longer_than_the_lease(server, monkeypatch):
    monkeypatch.setattr(mysql, "LEASE_S", 2)
    monkeypatch.setattr(mysql, "RENEW_S", 0.1)
    with contextlib.closing(server.open("dumped")) as engine, ThreadPoolExecutor(2) as threads:
        engine.write([(b"row", b"old")])
        with server.connect() as backup:
            backup.query("LOCK TABLES dumped.records READ")  # as mysqldump does
            writing = threads.submit(engine.write, [(b"row", b"new")])
            time.sleep(mysql.LEASE_S + 0.5)
            assert threads.submit(engine.get, [b"row"]).result(20) == [b"old"]
        writing.result()


def test_a_write_waits_for_as_long_as_the_server_has_the_lease(server, monkeypatch, caplog):
    monkeypatch.setattr(mysql, "SILENT_S", 2)
    with contextlib.closing(server.open("dumped")) as engine, ThreadPoolExecutor(1) as threads:
        with server.connect() as backup:
            backup.query("LOCK TABLES dumped.records READ")
            writing = threads.submit(engine.write, [(b"row", b"new")])
            wait_for(lambda: writing.done() or caplog.text.count("still waiting") > 1, 30)
        writing.result()
        holder = psutil.Process(engine._lease.pid)
        holder.suspend()  # like a connection whose packets are dropped
        server.kill_lease("dumped")
        with pytest.raises(ConnectionError, match="released its lock"):
            engine.write([(b"row", b"late")])
        holder.resume()


def test_a_store_that_loses_its_lease_exits_and_notices_that_another_used_the_database(server, tmp_path):
    with server.store(tmp_path / "first", "shared") as first:
        first.call("SET", "key", "first")
        first.checkpoint()
        identity = first.figure("run_id")
        server.kill_lease("shared")
        wait_for(lambda: not first.child.alive())
        assert "the lease on the database shared" in first.log()
        assert first.start().figure("run_id") == identity
        first.end()
        with server.store(tmp_path / "second", "shared") as second:
            second.call("SET", "key", "second")
            second.checkpoint()
        assert first.start().figure("run_id") != identity and first.call("GET", "key") == b"second"


@pytest.mark.parametrize("packet_bytes", [16 << 10, 1 << 20])
def test_statements_fit_into_a_small_max_allowed_packet(server, packet_bytes):
    rows = {os.urandom(20): os.urandom(size) for size in (600_000, 400_000, 7000, 7800, *[300] * 2500)}
    with server.set_to("max_allowed_packet", packet_bytes), server.set_to("sql_select_limit", 10):
        engine = server.open(f"packet{packet_bytes}")
        engine.write(sorted(rows.items()))
        assert list(engine.get(list(rows))) == list(rows.values())
        engine.write([(row, None) for row in sorted(rows)])
        assert engine.after(b"\0", 5) == []
        assert server.sql(f"SELECT k FROM packet{packet_bytes}.parts") == ((mysql.VERSION_ROW,),)
        engine.close()


def test_a_max_allowed_packet_that_is_too_small_is_named(server):
    with server.set_to("max_allowed_packet", 4096), pytest.raises(StoreError, match="max_allowed_packet = 4096"):
        server.open("tiny")


@pytest.mark.parametrize(
    ("user", "password", "encoding"), [("a", "pä55", "utf-8"), ("jörg", "пароль€", "utf-8"), ("c", "pä55", "latin-1")]
)
def test_names_and_passwords_may_have_any_characters(server, user, password, encoding):
    ((hashed,),) = server.sql(f"SELECT PASSWORD(x'{password.encode(encoding).hex()}')")
    server.sql(f"GRANT ALL ON `%`.* TO '{user}' IDENTIFIED BY PASSWORD '{hashed}'")
    server.open("größe " + "x" * 56, password, user).close()
    with pytest.raises(StoreError, match=r"Access denied.*datastore_password"):
        server.open("größe", password + "ä", user)


def test_a_read_only_server_is_waited_for_at_the_start(server, caplog):
    opened = []
    with server.set_to("read_only", 1):
        (starting := threading.Thread(target=lambda: opened.append(server.open("waits")), daemon=True)).start()
        wait_for(lambda: "read-only" in caplog.text)
        assert not opened
    starting.join()
    opened[0].close()


def test_writes_are_refused_while_the_server_is_read_only_and_none_is_lost(server, tmp_path):
    with server.store(tmp_path, "readonly") as store:
        store.checkpoint()
        with server.set_to("read_only", 1):
            assert store.call("SET", "key", "kept") == b"OK"
            store.call("BGSAVE")
            wait_for(lambda: "read-only" in str(store.call("DEL", "other")))
            assert store.call("GET", "key") == b"kept"
        wait_for(lambda: store.call("DEL", "other") == 0)
        assert store.crash().call("GET", "key") == b"kept"


def test_a_store_refuses_a_database_that_is_not_its_own_and_keeps_its_journal(server, tmp_path):
    def refusal(store, **options):
        child = store.using(**options).launch()
        wait_for(lambda: not child.alive(), 60, "the refusal")
        return store.log()

    with server.store(tmp_path / "shop", "shop").using(cluster_names=("shop",)) as shop:
        shop.call("SET", "key", "in the journal")
        shop.end()
        assert "is no copy of it" in refusal(shop, database="shpo")
        with server.store(tmp_path / "staging", "staging").using(cluster_names=("staging",)) as staging:
            staging.end()
            assert "is no copy of it" in refusal(staging, database="shop")
            shutil.rmtree(staging.directory), staging.directory.mkdir()
            assert "belongs to the cluster 'shop'" in refusal(staging)
        server.restore("shpo", server.dump("shop"))
        assert shop.using(cluster_names=("renamed",)).start().call("GET", "key") == b"in the journal"


def test_after_a_clean_stop_a_start_with_another_directory_loses_no_write(server, tmp_path):
    with server.store(tmp_path / "right", "stopped") as right:
        right.call("SET", "first", 1)
        right.checkpoint()
        right.call("SET", "string", 1), right.call("RPUSH", "list", "a")
        assert right.end() == 0 and "has not taken" not in right.log()
        with server.store(tmp_path / "wrong", "stopped") as wrong:
            assert wrong.call("EXISTS", "first", "string", "list") == 3
        assert right.start().call("EXISTS", "first", "string", "list") == 3
        with server.set_to("read_only", 1):
            right.call("SET", "late", 1)
            assert right.end() == 0 and "has not taken the last writes" in right.log()
        assert right.start().call("GET", "late") == b"1"


def test_after_a_kill_in_a_checkpoint_a_start_with_another_directory_has_an_exact_position(server, tmp_path):
    with server.store(tmp_path / "old", "interrupted") as store:
        disk_positions.end_in_checkpoint(store, 1, 900)
    with server.store(tmp_path / "new", "interrupted") as store:
        assert disk_positions.verdict(store) == "exact"


USES = {
    "get": lambda engine: engine.get([b"row"]),
    "after": lambda engine: engine.after(b"\0", 1),
    "write": lambda engine: engine.write([(b"position", b"new")]),
}


@pytest.mark.parametrize("use", USES)
@pytest.mark.parametrize("change", ["parts", "records", "TRUNCATE records", "DROP TABLE records"])
def test_an_engine_neither_reads_nor_writes_a_table_that_was_replaced(server, change, use):
    with contextlib.closing(server.open(database := f"{use} {change}")) as engine:
        engine.write([(b"row", b"old" * 200_000)])
        script = change.encode() if " " in change else server.dump(database, change)
        engine.write([(b"row", b"new" * 200_000)])
        server.restore(database, script)
        with pytest.raises(ConnectionError, match="replaced its tables"):
            USES[use](engine)


def test_a_store_waits_for_the_end_of_a_restore_and_then_has_the_position_of_the_dump(server, tmp_path):
    with server.store(tmp_path / "store", "restored") as store:
        disk_positions.write_round(store, 1)
        store.checkpoint()
        identity, dump = store.figure("run_id"), server.dump("restored", "records")
        parts = server.dump("restored", "parts")
        disk_positions.write_round(store, 2)
        store.checkpoint()
        server.restore("restored", parts)
        with contextlib.suppress(OSError):
            store.call("BGSAVE")
        wait_for(lambda: not store.child.alive(), 30)
        store.launch()
        wait_for(lambda: "waiting for the end of a restore" in store.log(), 60)
        server.restore("restored", dump)
        assert wait_for(lambda: store.figure("run_id"), 60) != identity
        assert disk_positions.verdict(store) == "exact"
