"""What a server's own binary log shows about the transactions that it counts."""

from unittest.mock import create_autospec

import pytest

from kingbus.base.inputs.addresses import Address
from kingbus.base.security.secrets import Secret
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.header import EVENT_HEADER_BYTES, EventHeader
from kingbus.mysql.servers.client import BlockingDatabaseClient
from kingbus.mysql.statements.query_events import build_minimal_query_event_body
from kingbus.recover.run.target import RestoredServer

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
    server = RestoredServer(Address(host="127.0.0.1", port=3306), user="root", password=Secret(""))
    client = server._client = create_autospec(BlockingDatabaseClient, instance=True)
    events = [event(EventType.GTID), event(EventType.QUERY, build_minimal_query_event_body(text))]
    client.list_table_names.return_value = set()
    client.stream_binlog_events.return_value = events
    assert server.gtids_changed_no_user_data(OWN, OWN) == is_harmless
