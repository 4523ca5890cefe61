"""What a server's own binary log shows about the transactions that it counts."""

from unittest.mock import create_autospec

import pytest

from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.header import EVENT_HEADER_BYTES, EventHeader
from kingbus.mysql.servers.client import BlockingDatabaseClient
from kingbus.mysql.statements.query_events import build_minimal_query_event_body
from kingbus.recover.run.own_log import changed_no_application_data

OWN = GtidSet.parse("3e11fa47-71ca-11e1-9e33-c80aa9429562:1")


def event(type_: EventType, body: bytes = b"") -> bytes:
    size = EVENT_HEADER_BYTES + len(body)
    head = EventHeader(timestamp=0, type=type_, server_id=1, size=size, log_pos=0, flags=0)
    return head.encode() + body


@pytest.mark.parametrize(
    ("text", "is_harmless"),
    [
        (b"ALTER USER a IDENTIFIED BY 'b'", True),
        (b"DELETE FROM mysql.db", True),
        (b"DELETE FROM shop.t", False),
        (b"SELECT `shop`.`f`()", False),
        (b"NOVELTY", False),
    ],
)
def test_statements_are_classified_by_whether_they_can_change_tables(text: bytes, is_harmless: bool) -> None:
    server = create_autospec(BlockingDatabaseClient, instance=True)
    events = [event(EventType.GTID), event(EventType.QUERY, build_minimal_query_event_body(text))]
    server.stream_binlog_events.return_value = events
    assert changed_no_application_data(server, OWN, OWN) == is_harmless
