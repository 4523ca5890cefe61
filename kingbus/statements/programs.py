"""Tells whether the body of a stored program may change rows."""

from typing import Final

from kingbus.statements.reader import UTF8, Dialect, RefusedStatementError, StatementReader

_DIALECT: Final = Dialect(sql_mode=0, charset=UTF8, reads_bodies=True)
_WRITING: Final = frozenset({"INSERT", "UPDATE", "DELETE", "REPLACE", "CALL"})
_BUILT_IN: Final = frozenset(
    {"IF", "ELSEIF", "AND", "OR", "NOT", "IN", "IFNULL", "COALESCE", "CONCAT", "LOWER", "UPPER"}
    | {"TRIM", "LENGTH", "NOW", "UUID", "ROUND", "ABS"}
)
_QUOTES: Final = frozenset("'\"")
_WITHOUT_QUOTING: Final = str.maketrans(dict.fromkeys("'\"`[#/*-", "+"))


def may_write(body: str | None) -> bool:
    """Whether a body, as `information_schema` shows it, may change rows; None if it is hidden.

    An unknown function may be a stored one, which may write.
    """
    if not body:
        return True
    # MySQL shows strings without their escapes, so what looks like a string may be code.
    texts = [body] if _QUOTES.isdisjoint(body) else [body, body.translate(_WITHOUT_QUOTING)]
    try:
        return any(
            _writes(StatementReader(text.encode(errors="replace"), "", _DIALECT)) for text in texts
        )
    except RefusedStatementError:
        return True


def _writes(reader: StatementReader) -> bool:
    previous = ""
    while reader.has_more:
        is_call = reader.has_name and reader.key(1) == "("
        key = reader.advance()
        if key in _WRITING or (is_call and (key not in _BUILT_IN or previous == ".")):
            return True
        previous = key
    return False
