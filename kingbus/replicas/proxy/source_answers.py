"""Puts the relay's names and values into the source's answers about the log. Pure."""

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Final

from kingbus.mysql.resultset import ResultSet, Value
from kingbus.sql.routes import DUMP_VARIABLE, LOG_VARIABLES
from kingbus.sql.session import Session
from kingbus.sql.syntax_tree import Call, Literal, Select
from kingbus.sql.tables import shown
from kingbus.sql.tokens import Kind, tokens_of

_FILE: Final = re.compile(r".*[^\d.-].*\.\d{6,}")
"""The name of a binlog file, and no number with six decimal places."""


def file_places(result: ResultSet, *, is_status: bool) -> list[tuple[int, int]]:
    """Row and column of the file names in SHOW BINARY LOG STATUS, or in status variables."""
    if not is_status:
        return [(number, 0) for number in range(len(result.rows))]
    return [
        (number, len(row) - 1)
        for number, row in enumerate(result.rows)
        if (len(row) == 1 or str(row[0]).lower() == "binlog_snapshot_file")
        and _FILE.fullmatch(str(row[-1])[:512])
    ]


def with_later_files(
    held: ResultSet, at_source: ResultSet, served_name: Callable[[str], str]
) -> ResultSet:
    """SHOW BINARY LOGS of the relay, continued to the source's end."""
    newest = held.rows[-1][0] if held.rows else None
    later: list[Sequence[Value]] = []
    for name, size, *_ in reversed(at_source.rows):
        later.append([served_name(str(name)), int(str(size)), "No"])
        if later[-1][0] == newest:
            return replace(held, rows=[*held.rows[:-1], *reversed(later)])
    # Nobody knows yet with which file of a new source the relay will begin.
    return replace(held, rows=[*held.rows, *later[:1]])


def with_log_variables(result: ResultSet, session: Session) -> ResultSet:
    """SHOW VARIABLES of the source, with the relay's values where they describe the dump."""
    variables = session.system_variables
    own = {name: shown(variables.get(name)) for name in LOG_VARIABLES & set(variables.names())}
    rows = [
        [name, own.get(str(name), value)]
        for name, value in result.rows
        if name in own or name not in LOG_VARIABLES
    ]
    return replace(result, rows=rows)


def with_own_tls(result: ResultSet, session: Session) -> ResultSet:
    """Status variables with the client's own TLS, from which Debezium sets up that of its dump."""
    own = dict(zip(("ssl_version", "ssl_cipher"), session.tls, strict=True))
    if len(result.columns) != 2:
        return result
    return replace(
        result, rows=[[name, own.get(str(name).lower(), value)] for name, value in result.rows]
    )


def without_gtids(status: ResultSet) -> ResultSet:
    """SHOW BINARY LOG STATUS of a relay by position. Flink CDC would order events by a set that
    it never advances.
    """
    return replace(status, rows=[[*row[:4], *("" for _ in row[4:])] for row in status.rows])


def with_own_values(sql: str, session: Session) -> str:
    """A query with constants in place of what only the relay knows."""
    parts: list[str] = []
    tokens, done = tokens_of(sql), 0
    for number, token in enumerate(tokens):
        end, after = token.end, tokens[number + 1 : number + 3]
        if token.kind is Kind.SYSTEM_VARIABLE and token.text in LOG_VARIABLES:
            value = session.system_variables.select(token.text)
        elif token.kind is Kind.USER_VARIABLE and DUMP_VARIABLE.fullmatch(token.text):
            value = session.user_variables.get(token.text)
        elif token.is_word("CONNECTION_ID") and [each.text for each in after] == ["(", ")"]:
            value, end = session.thread_id, after[-1].end
        else:
            continue
        parts += (sql[done : token.start], _constant(value))
        done = end
    return "".join((*parts, sql[done:]))


def position_query(select: Select, source_names: Mapping[str, str]) -> str:
    """BINLOG_GTID_POS for the source, if it is about one of these files; otherwise empty."""
    match select.items:
        case [(Call("binlog_gtid_pos", (Literal(str(file)), Literal(position))), _)] if (
            file in source_names
        ):
            return f"SELECT BINLOG_GTID_POS({_constant(source_names[file])}, {_constant(position)})"
    return ""


def with_labels(result: ResultSet, select: Select) -> ResultSet:
    """The result of a changed query, with the column names of the client's own."""
    if len(select.items) != len(result.columns):
        return result
    named = zip(result.columns, select.items, strict=True)
    return replace(
        result, columns=[replace(each, name=item[1] or each.name) for each, item in named]
    )


def _constant(value: Value) -> str:
    """Text is hexadecimal, which means the same in every sql_mode."""
    if isinstance(value, str):
        return f" _utf8mb4 X'{value.encode().hex()}' "
    return " NULL " if value is None else f" {value} "
