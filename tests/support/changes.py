"""Transactions that change rows or run statements, as MySQL logs them, for files made in memory."""

from collections.abc import Sequence

from kingbus.mysql.binlog.artificial import build_event
from tests.support.relay_logs import GTID, QUERY, XID, BinlogFile

TABLE_MAP, WRITE_ROWS, UPDATE_ROWS, DELETE_ROWS = 19, 30, 31, 32
EXECUTE_LOAD_QUERY, XA_PREPARE, TRANSACTION_PAYLOAD = 18, 38, 40
KINDS = {"insert": WRITE_ROWS, "update": UPDATE_ROWS, "delete": DELETE_ROWS}
START = 1_700_000_000
"""Transactions are committed in the seconds after this one, by their number."""

Change = tuple[str, str, int]
"""Kind, table as `schema.name`, and how many rows."""


def table_map(schema: str, name: str, number: int) -> bytes:
    """A table with an INT and a VARCHAR(50)."""
    body = number.to_bytes(6, "little") + b"\x01\x00"
    for text in (schema.encode(), name.encode()):
        body += bytes((len(text),)) + text + b"\0"
    return body + b"\x02\x03\x0f" + b"\x02\xc8\x00" + b"\x03"


def row(number: int) -> bytes:
    """The number, and a text of that length or NULL."""
    if number % 3 == 0:
        return b"\x02" + number.to_bytes(4, "little")
    return b"\x00" + number.to_bytes(4, "little") + bytes((number % 50,)) + b"x" * (number % 50)


def rows(kind: str, number: int, count: int) -> bytes:
    """The body of an event that changes so many rows of that table."""
    images = 2 if kind == "update" else 1
    body = number.to_bytes(6, "little") + b"\x01\x00" + b"\x02\x00" + b"\x02" + b"\xff" * images
    return body + b"".join(row(each) * images for each in range(count))


def begin(file: BinlogFile, number: int) -> None:
    """The GTID event, with a time of its own."""
    body = b"\x01" + file.uuid + number.to_bytes(8, "little") + b"\x02" + bytes(16)
    body += ((START + number) * 1_000_000 + 5).to_bytes(7, "little") + b"\x00"
    file._add(GTID, body, gtid=(file.uuid, "", number), in_transaction=True)


def query(text: str, schema: str = "shop", thread: int = 7) -> bytes:
    """The body of a QUERY event without status variables."""
    head = thread.to_bytes(4, "little") + bytes(4) + bytes((len(schema),)) + bytes(4)
    return head + schema.encode() + b"\0" + text.encode()


def change(file: BinlogFile, number: int, changes: Sequence[Change], *, rows_at_once: int = 50) -> None:
    """One transaction that changes rows; the tables are numbered by their names."""
    begin(file, number)
    file._add(QUERY, query("BEGIN"), in_transaction=True)
    for kind, table, count in changes:
        schema, _, name = table.partition(".")
        table_id = sum(table.encode())
        file._add(TABLE_MAP, table_map(schema, name, table_id), in_transaction=True)
        for at in range(0, count, rows_at_once):
            body = rows(kind, table_id, min(rows_at_once, count - at))
            file._add(KINDS[kind], body, in_transaction=True)
    file._add(XID, number.to_bytes(8, "little"), in_transaction=True, ends=True)


def prepare(file: BinlogFile, number: int, xid: str, *, commits: bool = False) -> None:
    """An XA transaction that deletes two rows of shop.orders, up to XA PREPARE."""
    begin(file, number)
    file._add(QUERY, query(f"XA START X'{xid}',X'',1"), in_transaction=True)
    file._add(TABLE_MAP, table_map("shop", "orders", 1), in_transaction=True)
    file._add(DELETE_ROWS, rows("delete", 1, 2), in_transaction=True)
    file._add(QUERY, query(f"XA END X'{xid}',X'',1"), in_transaction=True)
    numbers = b"".join(each.to_bytes(4, "little") for each in (1, len(xid) // 2, 0))
    body = bytes((commits,)) + numbers + bytes.fromhex(xid)
    file._add(XA_PREPARE, body, in_transaction=True, ends=True)


def compressed_transaction(frames: bytes, size: int) -> bytes:
    """An event without a checksum, whose zstd frames are said to hold so many bytes."""
    header = b"\x02\x01\x00" + b"\x03\x09\xfe" + size.to_bytes(8, "little") + b"\x00"
    return build_event(TRANSACTION_PAYLOAD, header + frames, server_id=1, crc=False)


def load(file: BinlogFile, number: int, text: str, schema: str = "shop") -> None:
    """A LOAD DATA that is logged as a statement, without the rows."""
    begin(file, number)
    body = query(text, schema)
    file._add(EXECUTE_LOAD_QUERY, body[:13] + bytes(13) + body[13:], in_transaction=True, ends=True)


def run(file: BinlogFile, number: int, text: str, schema: str = "shop") -> None:
    """One statement that is a transaction by itself."""
    begin(file, number)
    file._add(QUERY, query(text, schema), in_transaction=True, ends=True)
