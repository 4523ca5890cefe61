"""Records the transactions of a new source that readers would misread, and at which they get an error instead. Pure.

A failover in an outage cannot wait for a decision, and with semi-sync the relay must store every commit. So the relay
goes on, and only its readers stop. The record is in the log before the transaction, so every node knows it in time.
"""

from collections.abc import Iterable, Sequence
from typing import Final

from kingbus.base.pb.command_pb2 import AcceptedColumns, ReaderStop, SourceChoice
from kingbus.base.texts import escape_and_truncate, quote_shell_word

READER_STOPS_MAX: Final = 200
"""The last of so many stops holds every reader, whichever tables it gets."""
_ACCEPTED_TABLES_MAX: Final = 1000


def add_reader_stops(choice: SourceChoice, stops: Iterable[ReaderStop]) -> None:
    for stop in stops:
        if stop not in choice.reader_stops and len(choice.reader_stops) < READER_STOPS_MAX:
            choice.reader_stops.append(stop)
            if len(choice.reader_stops) == READER_STOPS_MAX:
                choice.reader_stops[-1].schema = choice.reader_stops[-1].table = ""


def accept_other_columns(choice: SourceChoice, tables: Iterable[str], epoch: int) -> None:
    """Record that the readers are prepared for the columns that these tables have from `epoch` on."""
    choice.accepted_columns.extend(AcceptedColumns(table=each, epoch=epoch) for each in sorted(tables))
    del choice.accepted_columns[:-_ACCEPTED_TABLES_MAX]


def describe_reader_stops(stops: Sequence[ReaderStop], characters_max: int = 2000) -> str:
    return escape_and_truncate("; ".join(each.reason for each in stops), characters_max)


def format_command_to_pass_stops(choice: SourceChoice) -> str:
    return f"kingbus source failover --to {quote_shell_word(choice.address)} --accept-unproven"
