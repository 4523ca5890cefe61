"""Finds the stored functions that a binlog statement may call and the views that it may read. Through these, the
statement can change tables that it does not name.

This analysis also tokenizes the statement's values, so it is slower than the module `statement`. Use it only where such
indirect changes matter.

The SQL keywords and built-in functions are listed, so that `word(` in a statement can be told from a call of a stored
function. A word that is missing from the list only causes a needless warning or refusal. Functions that exist in only
one of MySQL and MariaDB are omitted: in MySQL, for example, NEXTVAL is a common name for a stored function.
"""

import re
from collections import deque
from dataclasses import dataclass, field
from typing import Final

from kingbus.mysql.statements.parser import StatementEffect, StatementParser
from kingbus.mysql.statements.reader import (
    SqlDialect,
    StatementTokenCursor,
    Token,
    UnfilterableStatementError,
    tokenize_statement,
)
from kingbus.mysql.statements.statement import ParsedBinlogStatement, QualifiedTableName, parse_statement_from_tokens

_LAST_CALL_OR_SUBQUERY_PATTERN: Final = re.compile(rb"(?is).*(?:(?<!,)(?<!, )\(|select|table)")
"""Matches a SQL statement up to the last place where a function call or a subquery could begin.
Only that part needs tokenizing, which skips most rows of a long multi-row INSERT.
"""
_IDENTIFIER_TOKEN_KINDS: Final = frozenset({"word", "name", "quoted"})
_TOKENS_BEFORE_ALIAS_OR_TYPE: Final = frozenset({"AS", "WITH", "RECURSIVE", ")"})
"""The SQL tokens after which `name(...)` is not a function call, but a type, as in `CAST(x AS CHAR(5))`, or an alias
with a column list, as in `WITH t(a, b)`.
"""
_NO_TOKEN: Final = Token("", "", 0, 0)


def _split_into_word_set(text: str) -> frozenset[str]:
    return frozenset(text.split())


_KEYWORDS_BEFORE_PARENTHESIS: Final = _split_into_word_set(
    """
    AGAINST ALL AND ANY AS BETWEEN BIGINT BINARY BOTH BY CASE COLUMNS DATETIME DECIMAL DISTINCT
    DISTINCTROW DIV DOUBLE ELSE EXCEPT EXISTS FLOAT FOR FROM HAVING IGNORE IN INDEX INT INTERSECT
    JOIN KEY LATERAL LEADING LIKE MATCH NCHAR NOT ON OR OVER PARTITION REGEXP RLIKE ROW SELECT SOME
    STRAIGHT_JOIN THEN TRAILING UNION UPDATE USING VALUE VALUES VARBINARY VARCHAR WHEN WHERE XOR
    """
)
_BUILT_IN_FUNCTION_NAMES: Final = _split_into_word_set(
    """
    ABS ACOS ADDTIME AES_DECRYPT AES_ENCRYPT ASCII ASIN ATAN ATAN2 AVG BIN BIT_COUNT BIT_LENGTH CEIL
    CEILING CHAR CHARACTER_LENGTH CHARSET CHAR_LENGTH COALESCE COERCIBILITY COLLATION COMPRESS
    CONCAT CONCAT_WS CONNECTION_ID CONV CONVERT CONVERT_TZ COS COT CRC32 CURRENT_DATE CURRENT_TIME
    CURRENT_TIMESTAMP CURRENT_USER DATABASE DATE DATEDIFF DATE_FORMAT DAY DAYNAME DAYOFMONTH
    DAYOFWEEK DAYOFYEAR DEFAULT DEGREES DENSE_RANK ELT EXP EXPORT_SET EXTRACTVALUE FIELD FIND_IN_SET
    FIRST_VALUE FLOOR FORMAT FOUND_ROWS FROM_BASE64 FROM_DAYS FROM_UNIXTIME GET_FORMAT GREATEST HEX
    HOUR IF IFNULL INET6_ATON INET6_NTOA INET_ATON INET_NTOA INSERT INSTR INTERVAL ISNULL IS_IPV4
    IS_IPV6 JSON_ARRAY JSON_ARRAYAGG JSON_ARRAY_APPEND JSON_ARRAY_INSERT JSON_CONTAINS
    JSON_CONTAINS_PATH JSON_DEPTH JSON_EXTRACT JSON_INSERT JSON_KEYS JSON_LENGTH JSON_MERGE
    JSON_MERGE_PATCH JSON_MERGE_PRESERVE JSON_OBJECT JSON_OBJECTAGG JSON_QUOTE JSON_REMOVE
    JSON_REPLACE JSON_SEARCH JSON_SET JSON_TABLE JSON_TYPE JSON_UNQUOTE JSON_VALID JSON_VALUE LAG
    LAST_DAY LAST_INSERT_ID LAST_VALUE LCASE LEAD LEAST LEFT LENGTH LINESTRING LN LOCALTIME
    LOCALTIMESTAMP LOCATE LOG LOG10 LOG2 LOWER LPAD LTRIM MAKEDATE MAKETIME MAKE_SET MD5 MICROSECOND
    MINUTE MOD MONTH MONTHNAME NAME_CONST NTILE NULLIF OCT OCTET_LENGTH ORD PERIOD_ADD PERIOD_DIFF
    PI POINT POLYGON POW POWER QUARTER QUOTE RADIANS RAND RANK REGEXP_INSTR REGEXP_REPLACE
    REGEXP_SUBSTR REPEAT REPLACE REVERSE RIGHT ROUND ROW_COUNT ROW_NUMBER RPAD RTRIM SCHEMA SECOND
    SEC_TO_TIME SHA SHA1 SHA2 SIGN SIN SLEEP SOUNDEX SPACE SQRT STRCMP STR_TO_DATE ST_ASBINARY
    ST_ASTEXT ST_CONTAINS ST_DISTANCE ST_GEOMFROMTEXT ST_GEOMFROMWKB ST_INTERSECTS ST_POINTFROMTEXT
    ST_SRID ST_WITHIN ST_X ST_Y SUBSTRING_INDEX SUBTIME TAN TIME TIMEDIFF TIMESTAMP TIMESTAMPADD
    TIMESTAMPDIFF TIME_FORMAT TIME_TO_SEC TO_BASE64 TO_DAYS TO_SECONDS TRUNCATE UCASE UNCOMPRESS
    UNHEX UNIX_TIMESTAMP UPDATEXML UPPER USER UTC_DATE UTC_TIME UTC_TIMESTAMP UUID UUID_SHORT
    VERSION WEEK WEEKDAY WEEKOFYEAR WEIGHT_STRING YEAR YEARWEEK
    """
)
_SPACE_SENSITIVE_FUNCTION_NAMES: Final = _split_into_word_set(
    """
    ADDDATE BIT_AND BIT_OR BIT_XOR CAST COUNT CURDATE CURTIME DATE_ADD DATE_SUB EXTRACT GROUP_CONCAT
    MAX MID MIN NOW POSITION SESSION_USER STD STDDEV STDDEV_POP STDDEV_SAMP SUBDATE SUBSTR SUBSTRING
    SUM SYSDATE SYSTEM_USER TRIM VARIANCE VAR_POP VAR_SAMP
    """
)
"""The built-in functions that a server may treat as stored functions if a space precedes the parenthesis."""


def is_keyword_or_built_in_function(key: str, *, is_spaced: bool) -> bool:
    """Tell whether a word before a parenthesis is SQL syntax or a built-in function.

    `key` is an unquoted word in upper case, without a schema. `is_spaced` says whether a space precedes the
    parenthesis.
    """
    return (
        key in _KEYWORDS_BEFORE_PARENTHESIS
        or key in _BUILT_IN_FUNCTION_NAMES
        or (key in _SPACE_SENSITIVE_FUNCTION_NAMES and not is_spaced)
    )


@dataclass(slots=True)
class ReferencedObjects:
    """The names that an SQL statement calls or reads, through which it may affect other tables.

    `possible_stored_functions` has the called names that may be stored functions. `tables_read` has the names that are
    read from, each of which may be a view, a table, or a false match.
    """

    possible_stored_functions: dict[QualifiedTableName, None] = field(default_factory=dict)
    tables_read: dict[QualifiedTableName, None] = field(default_factory=dict)
    is_incomplete: bool = False
    """Whether the SQL statement may call or read more than is listed here, because the statement could not be parsed or
    runs a stored program.
    """


def find_referenced_objects(statement: ParsedBinlogStatement) -> ReferencedObjects:
    """Find the tables and views that a SQL statement reads, and the stored functions that the statement may call.

    Only DML statements and CREATE TABLE are examined; for other statements nothing is listed.
    """
    reach = ReferencedObjects(is_incomplete=statement.may_change_unlisted_tables)
    is_creation = (statement.verb, statement.object_kind) == ("CREATE", "TABLE")
    if not reach.is_incomplete and (is_creation or statement.effect is StatementEffect.WRITES):
        try:
            for reader in statement.iter_cursors():
                _collect_referenced_objects(reader.data, reader.database, reader.dialect, reach)
        except UnfilterableStatementError:
            reach.is_incomplete = True
    return reach


def read_referenced_objects(reader: StatementTokenCursor) -> ReferencedObjects:
    """Find the tables and views that a DML statement reads and the stored functions that it may call, using the
    reader's `sql_mode` and character set.

    Raises UnfilterableStatementError.
    """
    reach = ReferencedObjects()
    _collect_referenced_objects(reader.data, reader.database, reader.dialect, reach)
    return reach


def _collect_referenced_objects(data: bytes, schema: str, dialect: SqlDialect, into: ReferencedObjects) -> None:
    reader = StatementTokenCursor(data, schema, dialect)
    statement = parse_statement_from_tokens(reader)
    verb, lead = statement.verb, _LAST_CALL_OR_SUBQUERY_PATTERN.match(data)
    if lead is None or not statement.names:
        return
    after_table = statement.names[0].end
    # In CREATE TABLE and LOAD DATA, the first parentheses belong to column definitions or format clauses, not to
    # function calls. Look for calls only after SELECT, TABLE, VALUES or SET.
    may_call, has_query = verb not in {"CREATE", "LOAD"}, False
    before = deque([_NO_TOKEN] * 3, maxlen=3)
    for number, token in enumerate(tokenize_statement(data, dialect)):
        if token.start >= lead.end():
            break
        key, previous = token.keyword_or_symbol, before[-1].keyword_or_symbol
        if key == "SELECT" or (key == "TABLE" and number >= after_table):
            may_call = has_query = True
        elif not may_call:
            is_assignment = (verb, key) == ("LOAD", "SET") and previous not in {"CHARACTER", "CHAR"}
            may_call = is_assignment or (previous == "VALUES" and key in {"(", "ROW"})
        elif key == "(" and number != after_table and (name := _find_function_name_byte_range(token, *before)):
            found = StatementTokenCursor(data[name], schema, dialect).name()
            into.possible_stored_functions[QualifiedTableName(found.schema_name, found.table)] = None
        before.append(token)
    if has_query:
        reader.index = 0
        for source in StatementParser(reader).find_tables_read(may_nest=True):
            into.tables_read[QualifiedTableName(source.schema_name, source.table)] = None


def _find_function_name_byte_range(opening: Token, first: Token, second: Token, name: Token) -> slice | None:
    """Given an opening parenthesis and the three SQL tokens before it, return the byte range of the called name,
    including any schema. Returns None if this cannot be a call of a stored function, for example because the function
    is built in.
    """
    if name.kind not in _IDENTIFIER_TOKEN_KINDS or second.keyword_or_symbol in _TOKENS_BEFORE_ALIAS_OR_TYPE:
        return None
    if second.keyword_or_symbol == ".":
        return slice(first.start, name.end)
    is_spaced = opening.start > name.end
    return (
        None
        if is_keyword_or_built_in_function(name.keyword_or_symbol, is_spaced=is_spaced)
        else slice(name.start, name.end)
    )
