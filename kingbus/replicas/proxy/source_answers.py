"""Puts the relay's names and values into the source's answers about the log, without any I/O."""

import re
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from kingbus.mysql.messages import decode_utf8_lossy
from kingbus.mysql.raw_result import RawResult, Row
from kingbus.mysql.resultset import ResultSet, Value
from kingbus.sql.replica_status import legacy_column_name
from kingbus.sql.routes import Route

_BINLOG_NAME_IN_JSON_PATTERN: Final = re.compile(rb'"binary_log_file": ?"(?:\./)?([^"]{1,512}+)"')
_BINLOG_NAME_PATTERN: Final = re.compile(rb'"?(?:\./)?((?![\d.-]++"?$)[^"\s]{1,512}\.\d{6,}+)"?')
"""Matches the name of a binlog file, but not a number with six decimal places."""
_NAME_BYTES_MAX: Final = 512
_GTID_SET_COLUMN: Final = 4
"""The index of the Executed_Gtid_Set column of SHOW BINARY LOG STATUS."""

_PASSWORD_HASH_PATTERN: Final = re.compile(
    rb"(PASSWORD|USING| AS) (?:'(?:[^'\\]|\\.)*'|0x\w+)", re.DOTALL
)
_IDENTIFIED_CLAUSE_PATTERN: Final = re.compile(
    rb" IDENTIFIED .*?(?= REQUIRE | WITH GRANT | WITH MAX_|$)"
)
_GLOBAL_GRANT: Final = re.compile(rb"GRANT ([^`]+?) ON \*\.\* TO ")
_REPLICATION_PRIVILEGE: Final = b"REPLICATION SLAVE"
_PRIVILEGES_BEFORE_REPLICATION: Final = re.compile(
    rb"SELECT|INSERT|UPDATE|DELETE|CREATE|DROP|RELOAD|SHUTDOWN|PROCESS|FILE|REFERENCES|INDEX|ALTER"
    rb"|SHOW DATABASES|SUPER|CREATE TEMPORARY TABLES|LOCK TABLES|EXECUTE"
)

FileNameLocation = tuple[Row, int, slice]
"""The location of a file name in a result: the row, the column index, and the slice of the
value.
"""


def find_file_names(result: RawResult, route: Route, sql: str) -> list[FileNameLocation]:
    """Find the locations in a result that name the source's current binlog file."""
    if route is Route.POSITION:
        cells = [(row, 0) for row in result.rows]
    elif route is Route.STATUS:
        cells = _find_variable_cells(result, sql, "binlog_snapshot_file")
    else:
        texts = [at for at, column in enumerate(result.columns) if not column.binary_value_width]
        cells = [(row, at) for row in result.rows for at in texts]
    places: list[FileNameLocation] = []
    for row, at in cells:
        value = row[at] or b""
        found = _BINLOG_NAME_IN_JSON_PATTERN.search(value)
        if found is None and "relay_log_file" not in sql:
            found = _BINLOG_NAME_PATTERN.fullmatch(value[:_NAME_BYTES_MAX])
        if found is not None:
            places.append((row, at, slice(*found.span(1))))
    return places


def rename_files(
    places: Sequence[FileNameLocation], served_name: Callable[[str], str]
) -> dict[str, str]:
    """Replace the source's binlog file names at `places` in a query result with the names under
    which the relay serves those files. Return a mapping from each new name to the source's original
    name.
    """
    names: dict[str, str] = {}
    for row, at, part in places:
        value = row[at] or b""
        name = decode_utf8_lossy(value[part])
        names[served := served_name(name)] = name
        row[at] = value[: part.start] + served.encode() + value[part.stop :]
    return names


def remove_gtids(status: RawResult) -> None:
    """Blank the GTID set in a binlog status, for a relay that replicates by position.

    Flink CDC would otherwise order events by a set that it never advances.
    """
    for row in status.rows:
        row[_GTID_SET_COLUMN:] = [b"" for _ in row[_GTID_SET_COLUMN:]]


def replace_variable_values(result: RawResult, sql: str, values: Mapping[str, str | None]) -> None:
    """Edit the source's result of SHOW VARIABLES, SHOW STATUS or a similar query in place, so that
    it shows the given `values`. A value of None removes that variable's row.
    """
    for name, value in values.items():
        for row, at in _find_variable_cells(result, sql, name):
            if value is None:
                result.rows.remove(row)
            else:
                row[at] = value.encode()


def _find_variable_cells(result: RawResult, sql: str, name: str) -> list[tuple[Row, int]]:
    """Find the cells that hold the value of the variable `name`.

    If the result has no column of variable names, the query itself has to name the variable.
    """
    names, values = (
        result.find_text_column_index("variable_name"),
        result.find_text_column_index("value", "variable_value"),
    )
    if values is None:
        return []
    if names is not None:
        return [
            (row, values)
            for row in result.rows
            if decode_utf8_lossy(row[names] or b"").lower() == name
        ]
    is_asked = len(result.rows) == 1 and re.search(rf"\b{name}\b", sql.lower().replace("\\", ""))
    return [(result.rows[0], values)] if is_asked else []


def amend_account(result: RawResult, account: str, *, may_replicate: bool) -> None:
    """Rewrite the lines of SHOW GRANTS or SHOW CREATE USER about the session's source account.

    The log is read at the relay, so REPLICATION SLAVE is shown according to the user's right there.
    The account's password is hidden, because the user must not learn it.
    """
    own = re.compile(rb"(?: TO|^CREATE USER) [`'\"]%b[`'\"]@" % re.escape(account.encode()))
    # Edit only the first grant on *.*, because the second lists MySQL's dynamic privileges.
    is_first = True
    for row in result.rows:
        line = row[0] or b""
        if not own.search(line):
            continue
        if line.startswith(b"CREATE"):
            # Mask the password instead of removing it. Otherwise a dump of accounts would restore
            # this account without a password.
            row[0] = _PASSWORD_HASH_PATTERN.sub(rb"\1 '<secret>'", line)
            continue
        line = _IDENTIFIED_CLAUSE_PATTERN.sub(b"", line)
        if is_first and (found := _GLOBAL_GRANT.match(line)):
            privileges = _rewrite_privilege_list(found[1], may_replicate=may_replicate)
            line, is_first = line[: found.start(1)] + privileges + line[found.end(1) :], False
        row[0] = line


def _rewrite_privilege_list(granted: bytes, *, may_replicate: bool) -> bytes:
    if granted == b"ALL PRIVILEGES":
        return granted
    names = [
        name for name in granted.split(b", ") if name not in {b"USAGE", _REPLICATION_PRIVILEGE}
    ]
    if may_replicate:
        names.insert(
            sum(1 for name in names if _PRIVILEGES_BEFORE_REPLICATION.fullmatch(name)),
            _REPLICATION_PRIVILEGE,
        )
    return b", ".join(names) or b"USAGE"


def use_slave_status_column_names(status: RawResult) -> None:
    """Rename the columns of SHOW REPLICA STATUS to those of SHOW SLAVE STATUS."""
    for column in status.columns:
        column.rename(legacy_column_name(column.label))


def append_newer_source_files(
    held: ResultSet, at_source: ResultSet, served_name: Callable[[str], str]
) -> ResultSet:
    """Extend the relay's SHOW BINARY LOGS result to the source's end, with the source's columns."""
    newest = held.rows[-1][0] if held.rows else None
    later: list[Sequence[Value]] = []
    for name, size, *_ in reversed(at_source.rows):
        later.append([served_name(str(name)), int(str(size)), "No"])
        if later[-1][0] == newest:
            rows = [*held.rows[:-1], *reversed(later)]
            break
    # The source does not list the relay's newest file, as after a change of source. Append only the
    # source's newest file, because it is not known yet at which of its files the relay will begin.
    else:
        rows = [*held.rows, *later[:1]]
    count = len(at_source.columns)
    return ResultSet(columns=held.columns[:count], rows=[row[:count] for row in rows])
