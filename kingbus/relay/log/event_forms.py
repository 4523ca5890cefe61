"""Notes when the binary log last had events that connectors cannot read.

A session can log in another way than the source's global variables say, so only the log is evidence. Event types are
looked up with numpy, and only a few statements of each batch are parsed.
"""

import time
from contextlib import suppress
from enum import Enum, auto
from typing import Final

from kingbus.mysql.binlog.checksum import CRC_BYTES
from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.packet_layout import PACKET_EVENT_OFFSET
from kingbus.mysql.rows.layout import COMPRESSED_ROW_EVENT_TYPES, PARTIAL_UPDATE_EVENT_TYPE
from kingbus.mysql.statements.bookkeeping import classify_housekeeping_statement
from kingbus.mysql.statements.query_events import QueryEvent
from kingbus.mysql.statements.reader import UTF8MB4_COLLATION_ID, SqlDialect, StatementTokenCursor
from kingbus.mysql.statements.statement import CHANGE_KIND_DDL, parse_query_event
from kingbus.relay.log.contents import build_event_type_mask, get_packet_event_types, locate_batch_statements
from kingbus.relay.log.served_batch import DecodedEventBatch

SIGHTING_SECONDS: Final = 600.0
"""How long an event counts as a sign that the source still logs in that form."""
_PARSED_STATEMENTS_MAX: Final = 4
_PARSED_STATEMENT_BYTES_MAX: Final = 8 << 10


class EventForm(Enum):
    """A way to log a change, other than as whole, uncompressed rows."""

    STATEMENT = auto()
    COMPRESSED = auto()
    PARTIAL_JSON = auto()


_MASK_BY_FORM: Final = {
    EventForm.COMPRESSED: build_event_type_mask(
        EventType.TRANSACTION_PAYLOAD, EventType.QUERY_COMPRESSED, *COMPRESSED_ROW_EVENT_TYPES
    ),
    EventForm.PARTIAL_JSON: build_event_type_mask(PARTIAL_UPDATE_EVENT_TYPE),
}


class EventFormSightings:
    """The forms that one channel's log has had lately. `note` may be called from a thread."""

    def __init__(self) -> None:
        self.is_wanted = False
        """Whether the channel has a connector. Otherwise no batch is examined."""
        self._last: dict[EventForm, tuple[int, float]] = {}
        self._counts_after = dict.fromkeys(EventForm, 0)

    def note(self, batch: DecodedEventBatch, count: int, first_index: int, *, has_checksums: bool) -> None:
        """Examine the first `count` packets of a batch that begins with the Raft log entry `first_index`."""
        if self.is_wanted:
            for form in find_event_forms(batch, count, has_checksums=has_checksums):
                if first_index > self._last.get(form, (0, 0.0))[0]:
                    self._last[form] = first_index, time.monotonic()

    def disregard(self, form: EventForm, *, up_to: int) -> None:
        """Stop counting this form in the entries up to the index `up_to`."""
        self._counts_after[form] = max(self._counts_after[form], up_to)

    def list_recent(self, now: float) -> frozenset[EventForm]:
        """Return the forms that were seen lately. `now` is the time of `time.monotonic`."""
        return frozenset(
            form
            for form, (index, at) in self._last.copy().items()
            if index > self._counts_after[form] and now - at < SIGHTING_SECONDS
        )


def find_event_forms(batch: DecodedEventBatch, count: int, *, has_checksums: bool) -> set[EventForm]:
    types, crc_bytes = get_packet_event_types(batch, count), CRC_BYTES * has_checksums
    found = {form for form, mask in _MASK_BY_FORM.items() if mask[types].any()}
    packets, _, texts, ends = locate_batch_statements(batch, types, crc_bytes=crc_bytes)
    packets = packets[ends - texts <= _PARSED_STATEMENT_BYTES_MAX]
    for packet in packets[:: len(packets) // _PARSED_STATEMENTS_MAX + 1].tolist():
        start, end = batch.packet_offsets[packet : packet + 2].tolist()
        with suppress(MalformedEventError):
            if changes_application_rows(bytes(batch.packets[start + PACKET_EVENT_OFFSET : end - crc_bytes])):
                return found | {EventForm.STATEMENT}
    return found


def changes_application_rows(event: bytes) -> bool:
    """Return whether a QUERY event changes rows, and is no bookkeeping of a server, provider or tool."""
    statement = parse_query_event(event)
    if statement.kind in {"", CHANGE_KIND_DDL} or all(each.schema_name == "mysql" for each in statement.names):
        return False
    query = QueryEvent.decode(event)
    dialect = SqlDialect(sql_mode=query.sql_mode, charset=UTF8MB4_COLLATION_ID)
    reader = StatementTokenCursor(statement.text.encode(errors="replace"), statement.default_schema, dialect)
    # MySQL 5 does not mark the DELETE that empties a MEMORY table. Later versions list the databases of a real one too.
    was_not_run = not query.accessed_databases
    return classify_housekeeping_statement(reader, statement, was_not_run=was_not_run) is None
