"""Builds TABLE_MAP and row events."""

from kingbus.mysql.binlog.artificial import build_event

TABLE_MAP, WRITE, UPDATE, DELETE, QUERY, PAYLOAD = 19, 30, 31, 32, 2, 40
TABLE_ID = (77).to_bytes(6, "little")
COLUMNS = bytes((3, 15))  # an integer and a VARCHAR


def event(type_: int, body: bytes, *, crc: bool) -> bytes:
    size = 19 + len(body) + 4 * crc
    return build_event(type_, body, server_id=1, crc=crc, timestamp=9, log_pos=size)


def table_map(*, crc: bool) -> bytes:
    body = TABLE_ID + b"\x01\x00" + b"\x04shop\x00" + b"\x05items\x00"
    body += b"\x02" + COLUMNS + b"\x02" + (100).to_bytes(2, "little") + b"\x03"
    return event(TABLE_MAP, body, crc=crc)


def row(number: int, text: str | None) -> bytes:
    null = text is None
    value = b"" if text is None else bytes((len(text.encode()),)) + text.encode()
    return bytes((0b10 * null,)) + number.to_bytes(4, "little", signed=True) + value


def rows_event(type_: int, *rows: bytes, crc: bool) -> bytes:
    images = 2 if type_ == UPDATE else 1
    body = TABLE_ID + b"\x01\x00" + b"\x02\x00" + b"\x02" + b"\x03" * images + b"".join(rows)
    return event(type_, body, crc=crc)
