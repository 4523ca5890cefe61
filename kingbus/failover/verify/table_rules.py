"""Reads what decides how a server's tables take new rows: defaults, constraints, partitioning and options.

They are parsed from the text of SHOW CREATE TABLE, so that they read alike in all releases. `information_schema` would
not do: it can hide constraints from a user who may only read, and has a `TIMESTAMP` default in the time zone of the
session that created it.
"""

import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import pairwise
from typing import Any, Final, TypeAlias

from kingbus.failover.verify.catalog import PRINTED_SQL, Attributes, Catalog, Objects
from kingbus.mysql.servers.errors import ServerRefusedError
from kingbus.mysql.servers.server import AdminServerConnection
from kingbus.mysql.statements.statement import QualifiedTableName

_NO_SUCH_TABLE_CODES: Final = frozenset((1049, 1146))
Tokens: TypeAlias = Sequence[Any]
"""Keywords in upper case, names in backticks, values that begin with a quote, and a list for each parenthesis."""

_TOKEN_PATTERN: Final = re.compile(
    r"""(?P<ignored> /\*M?!\d+ | /\*.*?\*/ | \*/ | _[a-z0-9]+(?=\ ?(?:'|0x)) )
      | (?P<name> `(?:[^`]|``)*` )
      | '(?P<text> (?:[^'\\]|\\.|'')* )'
      | (?:0x|[xX]') (?P<hex> (?:[0-9a-fA-F]{2})+ ) (?:'|\b)
      | b'[01]*' | \d+\.?\d*(?:e[-+]?\d+)?\b | \w+ | \S""",
    re.VERBOSE | re.DOTALL,
)
_ESCAPED_CHARACTERS: Final = {"0": "\0", "n": "\n", "r": "\r", "Z": "\x1a"}
_OPTIONS_OF_PARTITIONS: Final = frozenset(
    ("ENGINE", "COMMENT", "DIRECTORY", "TABLESPACE", "MAX_ROWS", "MIN_ROWS", "NODEGROUP")
)


def read_table_rules(catalog: Catalog) -> Objects:
    """Read the parts of each table's definition. Blocks, and raises ServerError."""
    dialect = catalog.dialect
    has_checks = dialect.version >= ((10, 2) if dialect.is_mariadb else (8, 0, 16))
    tables = catalog.list_rows("tables", "table_schema", "table_schema, table_name, engine, table_collation")
    found: Objects = {}
    with _printing_exactly(catalog.server):
        for row in tables:
            table = QualifiedTableName(row["table_schema"], row["table_name"])
            if table in catalog.tables and (text := _show_create_table(catalog.server, table)):
                parts = parse_create_table(text, is_mixed=catalog.is_mixed, has_checks=has_checks)
                collation = (row["table_collation"] or "").replace("utf8_", "utf8mb3_")
                parts["options"] = {"engine": row["engine"], "collation": collation}
                found |= {f"{catalog.name(table.schema, table.name)}, {name}": it for name, it in parts.items()}
    return found


@contextmanager
def _printing_exactly(server: AdminServerConnection) -> Iterator[None]:
    """Let the server print times in UTC, and results as bytes, because a binary default need not be valid text."""
    before = server.rows("SELECT @@time_zone, @@character_set_results")[0]
    setting = "SET SESSION sql_quote_show_create = 1, time_zone = %s, character_set_results = %s"
    server.rows(setting, ("+00:00", "binary"))
    try:
        yield
    finally:
        server.rows(setting, before)


def _show_create_table(server: AdminServerConnection, table: QualifiedTableName) -> str:
    """Return the table's definition, or "" if it has just been dropped."""
    try:
        rows = server.rows(f"SHOW CREATE TABLE {table.sql}")
    except ServerRefusedError as error:
        if error.code in _NO_SUCH_TABLE_CODES:
            return ""
        raise
    text = rows[0][1]
    return text.decode(errors="surrogateescape") if isinstance(text, bytes) else str(text)


def parse_create_table(text: str, *, is_mixed: bool, has_checks: bool) -> Objects:
    """Return the parts of a table's definition by name. A constraint is named by its columns, since a server makes up
    names. `is_mixed` says that the other server has another release, and `has_checks` that this one enforces CHECK.
    """
    tokens = _split_into_tokens(text, is_mixed=is_mixed)
    found: Objects = {}
    checks = []
    for item in _split_at_commas(_find_group(tokens)):
        if "CHECK" in item and "ENFORCED" not in item:
            checks.append(_format(_find_group(_after(item, "CHECK"))))
        if item[0].startswith("`"):
            found[f"column {item[0]}"] = _describe_column(item)
        elif item[0] in {"PRIMARY", "UNIQUE"}:
            parts = [it for it in _find_group(item) if it not in ("ASC", "DESC")]
            found[f"{item[0].lower()} key {_format([parts])}"] = {}
        elif "FOREIGN" in item:
            key = found.setdefault(f"foreign key {_format([_find_group(item)])}", {"target": set(), "actions": set()})
            target, actions = _describe_reference(_after(item, "REFERENCES"))
            key["target"].add(target)
            key["actions"].add(actions)
    found["checks"] = {"number": len(set(checks)), PRINTED_SQL: set(checks)} if has_checks else {}
    found["partitioning"] = _describe_partitioning(_after(tokens, "PARTITION"), is_mixed=is_mixed)
    return found


def _split_into_tokens(text: str, *, is_mixed: bool) -> Tokens:
    groups: list[list[Any]] = [[]]
    for match in _TOKEN_PATTERN.finditer(text):
        if match["text"] is not None or match["hex"]:
            groups[-1].append("'" + _read_value(match, is_mixed=is_mixed))
        elif match["name"]:
            groups[-1].append(match[0].lower())
        elif match[0] == "(":
            groups[-1].append(inner := list[Any]())
            groups.append(inner)
        elif match[0] == ")" and len(groups) > 1:
            groups.pop()
        elif not match["ignored"]:
            groups[-1].append(match[0].upper())
    return groups[0]


def _read_value(match: re.Match[str], *, is_mixed: bool) -> str:
    if match["hex"]:
        value = bytes.fromhex(match["hex"]).decode(errors="surrogateescape")
    else:
        value = re.sub(r"(?s)\\(.)|''", lambda it: _ESCAPED_CHARACTERS.get(it[1], it[1] or "'"), match["text"])
    # Older releases print a question mark for a character of four bytes.
    return re.sub("[\U00010000-\U0010ffff]", "?", value) if is_mixed else value


def _split_at_commas(tokens: Tokens) -> list[Tokens]:
    commas = [at for at, it in enumerate(tokens) if it == ","]
    return [tokens[start + 1 : end] for start, end in pairwise((-1, *commas, len(tokens))) if end > start + 1]


def _after(tokens: Tokens, keyword: str) -> Tokens:
    return tokens[tokens.index(keyword) + 1 :] if keyword in tokens else []


def _find_group(tokens: Tokens) -> Tokens:
    return next((it for it in tokens if isinstance(it, list)), [])


def _format(tokens: Tokens) -> str:
    """Write tokens in one spelling. MySQL 5.7 prints `isnull(a)` where later releases print `(a is null)`."""
    words = []
    for before, token in pairwise(("", *tokens)):
        if isinstance(token, list):
            words.append(f"({_format([*token, 'IS', 'NULL'] if before == 'ISNULL' else token)})")
        elif token != "ISNULL":
            words.append(ascii(token[1:]) if token.startswith("'") else token.lower().replace("utf8mb3", "utf8"))
    return " ".join(words)


def _take_value(tokens: Tokens) -> Tokens:
    """Return the literal, function call or expression with which `tokens` begin."""
    is_pair = tokens[:1] == ["-"] or any(isinstance(it, list) or it.startswith("'") for it in tokens[1:2])
    return tokens[: 2 if is_pair else 1]


def _describe_column(item: Tokens) -> Attributes:
    default = _take_value(_after(item, "DEFAULT")) or ["NULL"]
    is_expression = isinstance(default[-1], list) and default[0] != "CURRENT_TIMESTAMP"
    return {
        "default": "an expression" if is_expression else _format(default),
        "ON UPDATE": "UPDATE" in item,
        "AUTO_INCREMENT": "AUTO_INCREMENT" in item,
        "generation": "GENERATED" in item,
        "visibility": "INVISIBLE" not in item,
        PRINTED_SQL: _format(default if is_expression else _find_group(_after(item, "GENERATED"))),
    }


def _describe_reference(tokens: Tokens) -> tuple[str, tuple[str, ...]]:
    """Return the parent of a foreign key, and its actions. RESTRICT and NO ACTION are the same as no action named."""
    target, *actions = " ".join("\0" if it == "ON" else _format([it]) for it in tokens).split("\0")
    named = (it.strip() for it in actions)
    return target.strip(), tuple(sorted(it for it in named if not it.endswith(("restrict", "no action"))))


def _describe_partitioning(tokens: Tokens, *, is_mixed: bool) -> Attributes:
    groups = [it for it in tokens if isinstance(it, list)]
    partitions = groups.pop() if groups and groups[-1][:1] == ["PARTITION"] else []
    # MySQL 5.7 prints the expression as it was typed, and later releases put each operation in parentheses.
    expression = ["%" if it == "MOD" else it for it in _flatten(groups)] if is_mixed else groups
    return {
        "method": [it for it in tokens if not isinstance(it, list)],
        "partitions": _format(_drop_options(list(_flatten(partitions)))).replace("`", ""),
        PRINTED_SQL: _format(expression).replace("`", ""),
    }


def _flatten(tokens: Tokens) -> Iterator[str]:
    for token in tokens:
        yield from _flatten(token) if isinstance(token, list) else (token,)


def _drop_options(tokens: Tokens) -> Tokens:
    """Remove the options that say how and where a partition is stored, such as `DATA DIRECTORY = '/a'`."""
    dropped = set[int]()
    for at, (name, sign) in enumerate(pairwise(tokens)):
        if sign == "=" and name in _OPTIONS_OF_PARTITIONS:
            dropped.update(range(at - (name == "DIRECTORY"), at + 3))
    return [it for at, it in enumerate(tokens) if at not in dropped]
