"""Starts servers as a provider would, and copies the application's tables between them."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import pymysql
from pymysql.constants import FIELD_TYPE

from tests.drills.clients import accounts
from tests.drills.primary import tables
from tests.drills.primary.lives import Settings
from tests.drills.primary.tables import FIRST_ID, ORDERS, TOKENS, Key, Row, Table
from tests.support import servers
from tests.support.servers import MySQLServer
from tests.support.source.provider_sign import make_rds_setting
from tests.support.world import World

HEARTBEATS = "mysql.rds_heartbeat2"
ADD_COLUMN = f"ALTER TABLE {ORDERS.name} ADD COLUMN {ORDERS.definitions[-1]}"
WIDEN_KEYS = tuple(f"ALTER TABLE {table.name} MODIFY id BIGINT" for table in tables.ALL)
CREATE_INDEXES = tuple(f"CREATE INDEX by_version ON {table.name} (version)" for table in tables.ALL)
BACKFILL = f"UPDATE {ORDERS.name} SET {ORDERS.columns[-1]} = 1"
TRUNCATE_TOKENS = (f"TRUNCATE TABLE {TOKENS.name}", f"INSERT INTO {TOKENS.name} (id, version) VALUES ({FIRST_ID}, 0)")
SWAP_TOKENS = (
    f"CREATE TABLE shop.new_tokens LIKE {TOKENS.name}",
    f"INSERT INTO shop.new_tokens SELECT * FROM {TOKENS.name}",
    f"RENAME TABLE {TOKENS.name} TO shop.old_tokens, shop.new_tokens TO {TOKENS.name}",
    "DROP TABLE shop.old_tokens",
)
LABELS, VISITS, FLAGS, TEAMS, PLAYERS = (f"shop.{each}" for each in ("labels", "visits", "flags", "teams", "players"))
"""The writers leave them alone, and no reader is judged by them."""
_CALLS = "shop.calls"
"""Only a stored function writes to it, in a logged statement. So no connector can see its rows."""
_GTID_MODES = ("OFF", "OFF_PERMISSIVE", "ON_PERMISSIVE", "ON")


@dataclass(frozen=True, slots=True)
class Dump:
    """The tables' rows at one position."""

    rows: Mapping[Table, Sequence[tuple[Any, ...]]]
    file: str = ""
    position: int = 0
    gtids: str = ""
    has_wide_keys: bool = False


def start(world: World, name: str, settings: Settings, *, server_id: int, extra: Sequence[str] = ()) -> MySQLServer:
    """Start a server that has the accounts, the provider's table and a function, and nothing in its binary log."""
    options = [*list_options(world, settings), *extra]
    server = world.server(servers.release(settings.version), name, server_id=server_id, extra=options)
    accounts.create_at_source(server)
    run_unlogged(
        server,
        *(f"CREATE DATABASE {each} CHARACTER SET utf8mb4" for each in tables.DATABASES),
        *(f"GRANT SELECT, LOCK TABLES ON {each}.* TO {accounts.SOURCE_LOGIN['user']}" for each in tables.DATABASES),
        f"CREATE TABLE {HEARTBEATS} (id INT PRIMARY KEY, value BIGINT)",
        f"INSERT INTO {HEARTBEATS} VALUES (1, 0)",
        f"CREATE TABLE {_CALLS} (id INT PRIMARY KEY)",
        *(f"CREATE TABLE {each} (id INT PRIMARY KEY)" for each in (LABELS, FLAGS, TEAMS, PLAYERS)),
        f"CREATE TABLE {VISITS} (page INT)",
        f"CREATE FUNCTION shop.note_call() RETURNS INT DETERMINISTIC BEGIN INSERT {_CALLS} VALUES (1); RETURN 1; END",
        f"GRANT REPLICATION CLIENT ON *.* TO {servers.REPLICATION_USER}",
    )
    return server


def list_options(world: World, settings: Settings) -> list[str]:
    """Return the lines for a server's configuration file."""
    return [
        make_rds_setting(world.directory, servers.release(settings.version)),
        f"gtid_mode={settings.gtid_mode}",
        f"enforce_gtid_consistency={'ON' if settings.has_gtids else 'OFF'}",
        f"binlog_checksum={'CRC32' if settings.has_checksums else 'NONE'}",
        f"loose_binlog_row_metadata={'FULL' if settings.has_full_metadata else 'MINIMAL'}",
    ]


def raise_gtid_mode(group: Sequence[MySQLServer], mode: str) -> None:
    """Take MySQL's steps up to this `gtid_mode`, each at all of the servers in their order."""
    for server in group:
        server.execute("SET GLOBAL enforce_gtid_consistency = ON")
    for step in _GTID_MODES[1 : _GTID_MODES.index(mode) + 1]:
        for server in group:
            if _GTID_MODES.index(server.value("SELECT @@global.gtid_mode")) < _GTID_MODES.index(step):
                server.execute(f"SET GLOBAL gtid_mode = {step}")


def take_dump(connection: pymysql.Connection[Any]) -> Dump:
    """Read the rows and their position as mysqldump does, from a server or through the relay. Closes the connection."""
    with connection, connection.cursor() as cursor:
        cursor.execute("FLUSH TABLES WITH READ LOCK")
        cursor.execute("START TRANSACTION WITH CONSISTENT SNAPSHOT")
        is_new = connection.get_server_info().startswith("8.4")
        cursor.execute("SHOW BINARY LOG STATUS" if is_new else "SHOW MASTER STATUS")
        file, position, _, _, gtids = cursor.fetchall()[0]
        cursor.execute("UNLOCK TABLES")
        rows = {}
        for table in tables.ALL:
            cursor.execute(f"SELECT * FROM {table.name}")
            rows[table] = cursor.fetchall()
        return Dump(rows, file, int(position), gtids, cursor.description[0][1] == FIELD_TYPE.LONGLONG)


def load(server: MySQLServer, dump: Dump) -> None:
    """Replace the server's tables and its GTIDs with the dump's, and empty its binary log."""
    fill(server, dump, is_logged=False)
    _reset_log(server, dump)


def fill(server: MySQLServer, dump: Dump, *, is_logged: bool) -> None:
    """Replace the server's tables with the dump's, by ordinary statements."""
    with server.connect(init_command=f"SET sql_log_bin = {is_logged:d}") as connection, connection.cursor() as cursor:
        for table, rows in dump.rows.items():
            cursor.execute(f"DROP TABLE IF EXISTS {table.name}")
            cursor.execute(table.create(len(rows[0]), has_wide_key=dump.has_wide_keys))
            cursor.executemany(f"INSERT INTO {table.name} VALUES ({', '.join(['%s'] * len(rows[0]))})", rows)


def attach(server: MySQLServer, dump: Dump, *, has_gtids: bool, assigns_gtids: bool = False, **source: Any) -> None:
    """Replicate from the position of the loaded dump on. `assigns_gtids` is for a source without GTIDs."""
    place: dict[str, Any] = {} if has_gtids else {"file": dump.file, "position": dump.position}
    server.change_source(auto_position=has_gtids, **place, **source)
    if assigns_gtids:
        server.execute("CHANGE REPLICATION SOURCE TO ASSIGN_GTIDS_TO_ANONYMOUS_TRANSACTIONS = LOCAL")
    server.start_replica()


def detach(server: MySQLServer) -> None:
    """Stop replicating, and forget the source."""
    server.stop_replica()
    server.execute("RESET SLAVE ALL" if server.is_old else "RESET REPLICA ALL")


def beat(server: MySQLServer, forms: Sequence[str] = ("STATEMENT", "ROW")) -> None:
    """Log the provider's heartbeat once in each of these formats."""
    for form in forms:
        server.execute(f"SET SESSION binlog_format = {form}")
        server.execute(f"INSERT INTO {HEARTBEATS} VALUES (1, 1) ON DUPLICATE KEY UPDATE value = value + 1")


def beat_with_function(server: MySQLServer) -> None:
    """Log a heartbeat as a statement that also writes to a table of the application."""
    server.execute("SET SESSION binlog_format = STATEMENT")
    server.execute(f"UPDATE {HEARTBEATS} SET value = value + shop.note_call() WHERE id = 1")
    server.execute("SET SESSION binlog_format = ROW")


def maintain(server: MySQLServer) -> None:
    """Log statements that change no data."""
    for statement in (f"ANALYZE TABLE {tables.PAYMENTS.name}", "FLUSH PRIVILEGES"):
        server.execute(statement)


def run(server: MySQLServer, *statements: str) -> None:
    """Run statements one after the other."""
    for statement in statements:
        server.execute(statement)


def run_unlogged(server: MySQLServer, *statements: str) -> None:
    """Run statements that stay out of the binary log."""
    run(server, "SET sql_log_bin = 0", *statements, "SET sql_log_bin = 1")


def number_tables(server: MySQLServer, order: Sequence[Table], first: int, loaded: Dump | None = None) -> int:
    """Give the tables consecutive numbers in row events, from `first` on if that is still free. Return the first one.

    A server gives out the next number whenever it opens a table. Only its log shows that, so this logs a heartbeat. If
    the server was just `loaded`, its log is emptied again. Nobody else may use the server meanwhile.
    """
    _close_tables(server)
    free = _log_next_number(server) + 1
    while loaded is None and free < first:
        _use_numbers(server, first - free - 1)
        free = _log_next_number(server) + 1
    if loaded is not None:
        # Emptying the log closes all tables and takes numbers itself, as many each time.
        _reset_log(server, loaded)
        _close_tables(server)
        second = _log_next_number(server)
        free = second + (second - (free - 1))
        _reset_log(server, loaded)
        _close_tables(server)
        _use_numbers(server, first - free)
    for table in order:
        server.execute(f"SELECT 1 FROM {table.name} LIMIT 1")
    return max(free, first)


def read_rows(server: MySQLServer, wanted: Sequence[Table] = (ORDERS,)) -> dict[Key, Row]:
    """Return the rows of these tables."""
    return {
        (table.name, row[0]): tables.fill(table, row)
        for table in wanted
        for row in server.execute(f"SELECT * FROM {table.name}")
    }


def read_orders(server: MySQLServer) -> frozenset[int]:
    """Return the ids of all orders, without the writers' counters."""
    return frozenset(row[0] for row in server.execute(f"SELECT id FROM {ORDERS.name} WHERE note <> 'counter'"))


def has_row(server: MySQLServer, number: int) -> bool:
    """Return whether the server has the order with this id."""
    return bool(server.execute(f"SELECT 1 FROM {ORDERS.name} WHERE id = %s", number))


def has_applied(server: MySQLServer, place: tuple[str, int]) -> bool:
    """Return whether the replica has applied its source's log up to this place."""
    status = server.replica_status()
    return bool((status["Relay_Source_Log_File"], status["Exec_Source_Log_Pos"]) >= place)


def _close_tables(server: MySQLServer) -> None:
    names = [*tables.BY_NAME, HEARTBEATS]
    for name in names:
        # The first opening also opens tables of the data dictionary.
        server.execute(f"SELECT 1 FROM {name} LIMIT 1")
    server.execute(f"FLUSH LOCAL TABLES {', '.join(names)}")


def _use_numbers(server: MySQLServer, count: int) -> None:
    for _ in range(count):
        server.execute(f"FLUSH LOCAL TABLES {HEARTBEATS}")
        server.execute(f"SELECT 1 FROM {HEARTBEATS}")


def _log_next_number(server: MySQLServer) -> int:
    server.execute(f"FLUSH LOCAL TABLES {HEARTBEATS}")
    file, position = server.binlog_position()
    beat(server, ["ROW"])
    events = server.execute(f"SHOW BINLOG EVENTS IN '{file}' FROM {position}")
    return int(re.findall(r"table_id: (\d+)", str(events))[0])


def _reset_log(server: MySQLServer, dump: Dump) -> None:
    server.execute("RESET BINARY LOGS AND GTIDS" if server.installation.version >= (8, 4) else "RESET MASTER")
    if dump.gtids:
        server.execute("SET GLOBAL gtid_purged = %s", dump.gtids)
