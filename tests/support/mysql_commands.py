"""Commands as clients send them."""

from kingbus.mysql.protocol.constants import Command


def encode_query(sql: str) -> bytes:
    """COM_QUERY without query attributes."""
    return bytes((Command.QUERY,)) + sql.encode()
