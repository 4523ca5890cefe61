"""Finds the transactions of a new source at which a reader must stop; see `relay.state.reader_stops`. No I/O."""

from collections.abc import Sequence
from typing import Final

from kingbus.base.pb.command_pb2 import ReaderStop
from kingbus.base.pb.record_pb2 import BatchRow, FileRow
from kingbus.mysql.protocol import errors
from kingbus.relay.replicas.dump.request import DumpRefusedError, DumpRequest, refused
from kingbus.relay.state.reader_stops import describe_reader_stops

_REASON_CHARACTERS_MAX: Final = 250
"""A replica shows only 512 characters of an error."""


def select_stops_in_batch(
    stops: Sequence[ReaderStop], request: DumpRequest, file: FileRow, row: BatchRow
) -> list[ReaderStop]:
    """Return the stops in this batch that concern the reader's tables, in the order of the log."""
    tables = request.tables
    return [
        each
        for each in stops
        if (each.epoch, each.file_name) == (file.epoch, file.name)
        and row.start_position <= each.position < row.end_position
        and (tables is None or not each.table or tables.matches(each.schema, each.table))
    ]


def build_stop_error(stop: ReaderStop) -> DumpRefusedError:
    reason = describe_reader_stops([stop], _REASON_CHARACTERS_MAX)
    text = f"The next transaction could give this reader wrong rows: {reason}. `kingbus status` says how to go on"
    return refused(errors.fatal_dump_error(text, errors.DumpStopReason.READER_STOP))
