"""A transaction's bytes may arrive in any pieces."""

import io

import pytest

from kingbus.mysql.binlog.checksum import append_crc
from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.header import EventHeader
from kingbus.mysql.statements.statement import QualifiedTableName
from kingbus.recover.mistakes.log.mistakes import UnwantedTransactions


def event(type_: int, body: bytes) -> bytes:
    size = 23 + len(body)
    header = EventHeader(timestamp=0, type=type_, server_id=1, size=size, log_pos=0, flags=0)
    return append_crc(header.encode() + body)


def rows(text: bytes) -> bytes:
    table_map = event(EventType.TABLE_MAP, bytes(8) + b"\1s\0\1t\0")
    return table_map + event(EventType.DELETE_ROWS, bytes(8) + text)


def kept(data: bytes) -> list[bytes]:
    mistake = UnwantedTransactions(io.BytesIO())
    mistake.begin_transaction("0-1-1", has_checksums=True)
    for at in range(0, len(data), 7):
        mistake.feed(data[at : at + 7])
    mistake.end_transaction()
    return [each[-1:] for run in mistake.iter_row_event_groups(QualifiedTableName("s", "t")) for each in run.events]


def test_undo_ignores_row_events_rolled_back_to_a_savepoint() -> None:
    save = event(EventType.QUERY, bytes(14) + b"SAVEPOINT `p`")
    back = event(EventType.QUERY, bytes(14) + b"ROLLBACK TO `P`")
    assert kept(rows(b"a") + save + rows(b"b") + back + rows(b"c")) == [b"a", b"c"]


@pytest.mark.parametrize("data", [rows(b"a")[:-1], rows(b"a")[:-4] + bytes(4)], ids=["cut", "crc"])
def test_corrupt_events_raise_a_malformed_event_error(data: bytes) -> None:
    with pytest.raises(MalformedEventError):
        kept(data)
