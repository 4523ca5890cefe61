"""The same dialogs go to a server and to the relay in front of it, and a client must not see a difference."""

import select
from collections.abc import Callable
from typing import Any

import pymysql
import pytest

from kingbus.mysql.protocol.commands import BinlogDumpCommand, encode_binlog_dump_command
from kingbus.mysql.protocol.constants import Command, DumpFlag
from kingbus.relay.sql.table_columns import INFORMATION_SCHEMA_COLUMN_SPECS, PERFORMANCE_SCHEMA_COLUMN_SPECS
from tests.support import servers
from tests.support.installations import MARIADB, MYSQL_9, MYSQL_56, MYSQL_57, MYSQL_80, MYSQL_84
from tests.support.scenes.pass_through import PASSWORD, SOURCE_PASSWORD, Scene, make_scene, rows
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql

SHOWN = (
    "MASTER STATUS, BINLOG STATUS, BINARY LOG STATUS, BINARY LOGS, BINLOG EVENTS LIMIT 1, SLAVE HOSTS, REPLICA HOSTS, "
    "REPLICAS, SLAVE STATUS, REPLICA STATUS, PROCESSLIST, FULL PROCESSLIST, WARNINGS, COLLATION, CHARACTER SET, "
    "ENGINES, PLUGINS, FULL TABLES FROM mysql, TABLE STATUS FROM mysql, TRIGGERS FROM mysql, EVENTS FROM mysql, "
    "OPEN TABLES, FUNCTION STATUS, PROCEDURE STATUS, PRIVILEGES, VARIABLES, STATUS"
)
TABLES = (
    # A relay refuses a connector the lists of databases and tables.
    *(f"information_schema.{name}" for name in INFORMATION_SCHEMA_COLUMN_SPECS if name not in {"schemata", "tables"}),
    *(f"performance_schema.{name}" for name in PERFORMANCE_SCHEMA_COLUMN_SPECS),
    "mysql.user",
)
NOT_IN_THIS_VERSION = {1064, 1109, 1146}
NAMES = {"latin1": "café", "cp1251": "склад", "sjis": "表示", "gbk": "乗客"}
"""In sjis and gbk, the first character's second byte is a backslash."""

Connect = Callable[..., Any]


def login_at(port: int, user: str, password: str) -> Connect:
    login = {"host": "127.0.0.1", "port": port, "user": user, "password": password, "ssl_disabled": True}
    return lambda **options: pymysql.connect(**login | options, read_timeout=120)


def columns(client: Any, sql: str) -> list[str] | int:
    with client.cursor() as cursor:
        try:
            cursor.execute(sql)
        except pymysql.MySQLError as error:
            return int(error.args[0])
        return [column[0] for column in cursor.description]


def compare_columns(direct: Connect, own: Connect, passed: Connect) -> None:
    queries = [f"SHOW {what}" for what in SHOWN.split(", ")] + [f"SELECT * FROM {table} LIMIT 1" for table in TABLES]
    queries += ["SELECT column_name FROM information_schema.columns LIMIT 0"]
    with direct() as server, own() as relay, passed() as through:
        for sql in queries:
            right = columns(server, sql)
            if isinstance(right, list) or right not in NOT_IN_THIS_VERSION:
                assert (sql, columns(relay, sql), columns(through, sql)) == (sql, right, right)


def compare_events(scene: Scene, direct: Connect, own: Connect, passed: Connect) -> None:
    with direct() as writer:
        rows(writer, "CREATE TABLE shop.many (id INT PRIMARY KEY, note TEXT) COMMENT '" + "c" * 2000 + "'")
        rows(writer, "BEGIN")
        for number in range(5100):
            rows(writer, f"INSERT INTO shop.many VALUES ({number}, NULL)")
        rows(writer, "COMMIT")
        for sql in ("XA START 'a', 'b'", "DELETE FROM shop.t", "XA END 'a', 'b'", "XA PREPARE 'a', 'b'"):
            rows(writer, sql)
        rows(writer, "XA COMMIT 'a', 'b'")
        if rows(writer, "SHOW VARIABLES LIKE 'log_bin_compress'"):
            rows(writer, "SET GLOBAL log_bin_compress = ON")
            rows(writer, "CREATE TABLE shop.packed LIKE shop.many /* " + "c" * 300 + " */")
        if rows(writer, "SHOW VARIABLES LIKE 'binlog_transaction_compression'"):
            rows(writer, "SET binlog_transaction_compression = ON")
        rows(writer, "UPDATE shop.many SET note = REPEAT('n', 100)")
        rows(writer, "COMMIT")
    scene.wait_relayed()
    file, _ = scene.source.binlog_position()
    with direct() as server, own() as relay, passed() as through:
        assert len(rows(server, f"SHOW BINLOG EVENTS IN '{file}'")) > 10_000
        for limit in ("", "LIMIT 20000", "LIMIT 10200, 20000"):
            sql = f"SHOW BINLOG EVENTS IN '{file}' {limit}"
            right = rows(server, sql)
            for client in (relay, through):
                # MariaDB 11.4 and later show no end inside a transaction, where the relay shows the true one.
                shown = zip(rows(client, sql), right, strict=True)
                assert [(*row[:4], row[4] if its[4] else 0, row[5]) for row, its in shown] == right


def answers(client: Any, queries: list[str]) -> list[Any]:
    found: list[Any] = []
    for sql in queries:
        try:
            found.append(rows(client, sql))
        except pymysql.MySQLError as error:
            found.append(error.args[0])
    return found


def compare_names(scene: Scene, charset: str, direct: Connect, own: Connect, passed: Connect) -> None:
    name = NAMES[charset]
    with direct() as server, own() as relay:
        rows(server, f"CREATE DATABASE `{name}`")
        rows(server, f"CREATE USER '{name}' IDENTIFIED BY '{SOURCE_PASSWORD}'")
        rows(server, f"GRANT SELECT ON *.* TO '{name}'")
        rows(server, "COMMIT")
        rows(relay, f"CREATE USER '{name}' IDENTIFIED BY '{PASSWORD}'")
    scene.create_user(f"as-{charset}", f"--queries-as={name}")
    texts = [
        f"SELECT '{name}', '{name[0]}', CHAR_LENGTH('{name}'), '{name}' LIKE '{name[0]}%', @@character_set_client",
        f"SELECT 1 AS `{name}`, @@character_set_results",
    ]

    def talk(connect: Connect) -> list[Any]:
        with connect(user=name, charset=charset) as client:
            said = answers(client, [*texts, "SELECT CURRENT_USER()"])
        with connect() as client:
            client.set_character_set(charset)
            return [*said, *answers(client, texts), columns(client, texts[1])]

    assert talk(own) == talk(direct)
    with own(user=name.encode(), charset=charset) as mislabelled:
        assert rows(mislabelled, "SELECT CURRENT_USER()") == [(f"{name}@%",)]

    def talk_of_databases(connect: Connect, **login: str) -> list[Any]:
        with connect(charset=charset, database=name, **login) as client:
            said = answers(client, [*texts, "SELECT DATABASE(), CURRENT_USER()"])
        with connect() as client:
            client.set_character_set(charset)
            client.select_db(name)
            said += answers(client, [*texts, "SELECT DATABASE()"])
        with pytest.raises(pymysql.MySQLError) as raised, connect(charset=charset, database=name + "x") as client:
            rows(client, "SELECT DATABASE()")
        return [*said, raised.value.args]

    assert talk_of_databases(passed, user=f"as-{charset}") == talk_of_databases(direct, user=name)
    with passed(user=f"as-{charset}") as client:
        client.set_character_set(charset)
        # The relay must find the variable after the name, and the account in the grants, to show its own values.
        assert rows(client, f"SELECT '{name[0]}', @@global.rpl_semi_sync_source_enabled, 'x'") == [(name[0], 1, "x")]
        client.use_unicode = False  # MySQL 8 does not convert its grants.
        assert b"REPLICATION SLAVE" in rows(client, "SHOW GRANTS")[0][0]


def last_bytes(client: Any) -> bytes:
    """All that arrives until the connection is closed."""
    data = b""
    while True:
        assert select.select([client._sock], [], [], 20)[0], "the connection is still open"
        try:
            part = client._sock.recv(4096)
        except ConnectionResetError:
            part = b""
        if not part:
            client._force_close()
            return data
        data += part


def compare_endings(scene: Scene, direct: Connect, passed: Connect) -> None:
    def time_out(client: Any, last: str) -> None:
        rows(client, "SET wait_timeout = 2")
        rows(client, last)

    def kill(client: Any, last: str) -> None:
        ((number,),) = rows(client, "SELECT CONNECTION_ID()")
        rows(client, last)
        scene.source.execute(f"KILL {number}")

    def kill_running(client: Any, sql: str) -> None:
        ((number,),) = rows(client, "SELECT CONNECTION_ID()")
        client._execute_command(Command.QUERY, sql)
        wait_for(lambda: sql in scene.sessions(), what="the statement to run")
        scene.source.execute(f"KILL {number}")

    # The relay copies the answer to SELECT, edits that to SHOW VARIABLES, and gives that to SHOW BINARY LOGS itself.
    lasts = ("SELECT 1", "SHOW VARIABLES LIKE 'port'", "SHOW BINARY LOGS")
    endings = [(end, last) for end in (time_out, kill) for last in lasts] + [(kill_running, "DO SLEEP(60)")]
    pairs = []
    for end, last in endings:
        pairs.append([])
        for connect in (direct, passed):
            pairs[-1].append(client := connect())
            end(client, last)
            wait_for(lambda: "DO SLEEP(60)" not in scene.sessions(), what="the statement to end")
    with passed() as busy:
        # Statements that the relay answers itself keep a session from being idle, while one begun later times out.
        rows(busy, "SET wait_timeout = 3")
        rows(later := passed(), "SET wait_timeout = 4")
        wait_for(
            lambda: rows(busy, "SHOW BINLOG EVENTS LIMIT 1") and select.select([later._sock], [], [], 0.2)[0],
            what="the idle session to end",
        )
        later._force_close()
        assert rows(busy, "SELECT 1") == [(1,)]
    for (end, last), (server, relay) in zip(endings, pairs, strict=True):
        assert last_bytes(relay) == last_bytes(server), (end.__name__, last)


def compare_restart(scene: Scene, direct: Connect, passed: Connect) -> None:
    """A restart closes a session's connection, but not a dump's."""
    at_server, idle, reader = direct(), passed(), passed()
    rows(idle, "SHOW VARIABLES LIKE 'port'")
    rows(reader, "SET @master_binlog_checksum = @@global.binlog_checksum, @mariadb_slave_capability = 4")
    file, position, *_ = rows(reader, "SHOW MASTER STATUS")[0]
    dump = encode_binlog_dump_command(BinlogDumpCommand(file=file, position=position, flags=DumpFlag(0), server_id=77))
    reader._execute_command(dump[0], dump[1:])
    reader._read_packet()
    scene.source.stop()
    assert last_bytes(idle) == last_bytes(at_server)
    scene.source.start()
    scene.source.execute("CREATE DATABASE after_the_restart")
    while b"after_the_restart" not in reader._read_packet().get_all_data():
        pass
    reader._force_close()


@pytest.mark.parametrize(
    "name",
    [
        MYSQL_84,
        *(pytest.param(each, marks=pytest.mark.thorough) for each in (MARIADB, MYSQL_56, MYSQL_57, MYSQL_80, MYSQL_9)),
    ],
)
def test_client_fares_at_the_relay_as_at_its_server(world: World, name: str) -> None:
    known = {MARIADB: servers.mariadb, MYSQL_56: servers.old, MYSQL_9: servers.modern}
    scene = make_scene(world, known[name]() if name in known else servers.release(name))
    scene.source.execute("GRANT ALL ON *.* TO reader WITH GRANT OPTION")
    scene.command("user", "create", "dba", "--role=admin", "--password-file", str(scene.node.directory / "password"))
    direct = login_at(scene.source.port, "reader", SOURCE_PASSWORD)
    own, passed = (login_at(scene.node.listen_port, user, PASSWORD) for user in ("dba", "cdc"))
    compare_columns(direct, own, passed)
    compare_events(scene, direct, own, passed)
    for charset in NAMES:
        compare_names(scene, charset, direct, own, passed)
    compare_endings(scene, direct, passed)
    compare_restart(scene, direct, passed)
