"""Edits the source's results of forwarded queries, such as SHOW MASTER STATUS or SHOW GRANTS, so that they show the
relay's binlog file names and values. This module does no I/O.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from kingbus.mysql.binlog.gtid import GtidSet, MalformedGtidSetError
from kingbus.mysql.protocol.messages import decode_utf8_lossy
from kingbus.mysql.protocol.raw_result import RawResult, RawRow
from kingbus.mysql.protocol.resultset import CellValue, ResultSet
from kingbus.relay.sql.replica_status import master_slave_column_name
from kingbus.relay.sql.routes import StatementRoute

_BINLOG_NAME_IN_JSON_PATTERN: Final = re.compile(rb'"binary_log_file": ?"(?:\./)?([^"]{1,512}+)"')
_BINLOG_NAME_PATTERN: Final = re.compile(rb'"?(?:\./)?((?![\d.-]++"?$)[^"\s]{1,512}\.\d{6,}+)"?')
"""Matches a binlog file name such as `binlog.000001`, but not a decimal number such as `1.000001`."""
_BINLOG_NAME_BYTES_MAX: Final = 512
_EXECUTED_GTID_SET_COLUMN_INDEX: Final = 4
"""The index of the Executed_Gtid_Set column of SHOW BINARY LOG STATUS."""

_PASSWORD_HASH_PATTERN: Final = re.compile(rb"(PASSWORD|USING| AS) (?:'(?:[^'\\]|\\.)*'|0x\w+)", re.DOTALL)
_IDENTIFIED_CLAUSE_PATTERN: Final = re.compile(rb" IDENTIFIED .*?(?= REQUIRE | WITH GRANT | WITH MAX_|$)")
_GLOBAL_GRANT_PATTERN: Final = re.compile(rb"GRANT ([^`]+?) ON \*\.\* TO ")
_REPLICATION_PRIVILEGE: Final = b"REPLICATION SLAVE"
_PRIVILEGES_LISTED_FIRST_PATTERN: Final = re.compile(
    rb"SELECT|INSERT|UPDATE|DELETE|CREATE|DROP|RELOAD|SHUTDOWN|PROCESS|FILE|REFERENCES|INDEX|ALTER"
    rb"|SHOW DATABASES|SUPER|CREATE TEMPORARY TABLES|LOCK TABLES|EXECUTE"
)

FileNameLocation = tuple[RawRow, int, slice]
"""The location of a binlog file name in a query result: the row, the column index, and the slice of that
cell's bytes.
"""


def find_binlog_names_in_result(result: RawResult, route: StatementRoute, sql: str) -> list[FileNameLocation]:
    """Find the binlog file names in the source's result of a forwarded query, such as SHOW MASTER STATUS, so that they
    can be replaced with the relay's names.
    """
    if route is StatementRoute.POSITION:
        cells = [(row, 0) for row in result.rows]
    elif route is StatementRoute.STATUS:
        cells = _find_variable_cells(result, sql, "binlog_snapshot_file")
    else:
        texts = [at for at, column in enumerate(result.columns) if not column.binary_value_width]
        cells = [(row, at) for row in result.rows for at in texts]
    locations: list[FileNameLocation] = []
    for row, at in cells:
        value = row[at] or b""
        found = _BINLOG_NAME_IN_JSON_PATTERN.search(value)
        if found is None and "relay_log_file" not in sql:
            found = _BINLOG_NAME_PATTERN.fullmatch(value[:_BINLOG_NAME_BYTES_MAX])
        if found is not None:
            locations.append((row, at, slice(*found.span(1))))
    return locations


def replace_binlog_names_in_result(
    locations: Sequence[FileNameLocation], served_name: Callable[[str], str]
) -> dict[str, str]:
    """Replace the source's binlog file names at `locations` in a query result with the names under which the relay
    serves those files. Return a mapping from each new name to the source's original name.
    """
    names: dict[str, str] = {}
    for row, at, part in locations:
        value = row[at] or b""
        name = decode_utf8_lossy(value[part])
        names[served := served_name(name)] = name
        row[at] = value[: part.start] + served.encode() + value[part.stop :]
    return names


def clear_executed_gtid_set_column(status: RawResult) -> None:
    """Empty the Executed_Gtid_Set column in the source's SHOW BINARY LOG STATUS result. This is for a relay that
    replicates by file and position.

    Flink CDC would otherwise compare positions by a GTID set that never advances.
    """
    for row in status.rows:
        row[_EXECUTED_GTID_SET_COLUMN_INDEX:] = [b"" for _ in row[_EXECUTED_GTID_SET_COLUMN_INDEX:]]


def edit_executed_gtid_set_column(status: RawResult, edit: Callable[[GtidSet], GtidSet]) -> None:
    """Pass the Executed_Gtid_Set in the source's SHOW BINARY LOG STATUS result through `edit`. MariaDB has none."""
    at = _EXECUTED_GTID_SET_COLUMN_INDEX
    _edit_gtid_sets([(row, at) for row in status.rows if len(row) > at], edit)


def edit_executed_gtid_variable(result: RawResult, sql: str, edit: Callable[[GtidSet], GtidSet]) -> None:
    """Pass `gtid_executed` in the source's result of SHOW VARIABLES or a similar query through `edit`."""
    _edit_gtid_sets(_find_variable_cells(result, sql, "gtid_executed"), edit)


def _edit_gtid_sets(cells: Sequence[tuple[RawRow, int]], edit: Callable[[GtidSet], GtidSet]) -> None:
    for row, at in cells:
        try:
            executed = GtidSet.parse(decode_utf8_lossy(row[at] or b""))
        except MalformedGtidSetError:
            continue  # The server cuts a variable's long value.
        if (edited := edit(executed)) != executed:
            row[at] = str(edited).replace(",", ",\n").encode()


def replace_variable_values(result: RawResult, sql: str, values: Mapping[str, str | None]) -> None:
    """Edit the source's result of SHOW VARIABLES, SHOW STATUS or a similar query in place, so that it shows the given
    `values`. A value of None removes that variable's row.
    """
    for name, value in values.items():
        for row, at in _find_variable_cells(result, sql, name):
            if value is None:
                result.rows.remove(row)
            else:
                row[at] = value.encode()


def _find_variable_cells(result: RawResult, sql: str, name: str) -> list[tuple[RawRow, int]]:
    """Return the row and column index of each cell that holds the value of the variable `name` in a result of SHOW
    VARIABLES, SHOW STATUS or a similar query.

    If the result has no column of variable names, it must have a single row, and the query `sql` must mention the
    variable.
    """
    names, values = (
        result.find_text_column_index("variable_name"),
        result.find_text_column_index("value", "variable_value"),
    )
    if values is None:
        return []
    if names is not None:
        return [(row, values) for row in result.rows if decode_utf8_lossy(row[names] or b"").lower() == name]
    is_asked = len(result.rows) == 1 and re.search(rf"\b{name}\b", sql.lower().replace("\\", ""))
    return [(result.rows[0], values)] if is_asked else []


def rewrite_account_grants_result(result: RawResult, account: str, *, may_replicate: bool) -> None:
    """Edit the source's result of SHOW GRANTS or SHOW CREATE USER in place, where it describes the `account` under
    which the client's queries are forwarded.

    REPLICATION SLAVE is shown only if `may_replicate` says that the client may read the binlog from the relay. The
    account's password hash is hidden, because the client must not learn it.
    """
    own = re.compile(rb"(?: TO|^CREATE USER) [`'\"]%b[`'\"]@" % re.escape(account.encode()))
    # Edit only the first `GRANT ... ON *.*` line of SHOW GRANTS. The second such line lists MySQL's dynamic privileges,
    # among which REPLICATION SLAVE does not belong.
    is_first = True
    for row in result.rows:
        line = row[0] or b""
        if not own.search(line):
            continue
        if line.startswith(b"CREATE"):
            # Replace the password hash in SHOW CREATE USER with a placeholder instead of removing the clause. Otherwise
            # restoring a dump of the accounts would create this account without a password.
            row[0] = _PASSWORD_HASH_PATTERN.sub(rb"\1 '<secret>'", line)
            continue
        line = _IDENTIFIED_CLAUSE_PATTERN.sub(b"", line)
        if is_first and (found := _GLOBAL_GRANT_PATTERN.match(line)):
            privileges = _rewrite_privilege_list(found[1], may_replicate=may_replicate)
            line, is_first = line[: found.start(1)] + privileges + line[found.end(1) :], False
        row[0] = line


def _rewrite_privilege_list(granted: bytes, *, may_replicate: bool) -> bytes:
    if granted == b"ALL PRIVILEGES":
        return granted
    names = [name for name in granted.split(b", ") if name not in {b"USAGE", _REPLICATION_PRIVILEGE}]
    if may_replicate:
        names.insert(
            sum(1 for name in names if _PRIVILEGES_LISTED_FIRST_PATTERN.fullmatch(name)), _REPLICATION_PRIVILEGE
        )
    return b", ".join(names) or b"USAGE"


def use_slave_status_column_names(status: RawResult) -> None:
    """Rename the columns of SHOW REPLICA STATUS to those of SHOW SLAVE STATUS."""
    for column in status.columns:
        column.set_label(master_slave_column_name(column.label))


def append_newer_source_files(held: ResultSet, at_source: ResultSet, served_name: Callable[[str], str]) -> ResultSet:
    """Return the relay's SHOW BINARY LOGS result `held`, extended by the newer binlog files in the source's result
    `at_source` and limited to the columns that the source shows.
    """
    newest = held.rows[-1][0] if held.rows else None
    later: list[Sequence[CellValue]] = []
    for name, size, *_ in reversed(at_source.rows):
        later.append([served_name(str(name)), int(str(size)), "No"])
        if later[-1][0] == newest:
            rows = [*held.rows[:-1], *reversed(later)]
            break
    # The source does not list the relay's newest file, as after a change of source. Append only the source's newest
    # file, because it is not known yet at which of its files the relay will begin.
    else:
        rows = [*held.rows, *later[:1]]
    count = len(at_source.columns)
    return ResultSet(columns=held.columns[:count], rows=[row[:count] for row in rows])
