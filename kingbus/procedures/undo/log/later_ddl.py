"""Reads the DDL that followed a mistake from its events. A search shows only how it begins."""

from kingbus.binlog.header import EVENT_TYPE_AT
from kingbus.procedures.undo.log.event_cutter import EventCutter
from kingbus.statements.statement import DDL, QUERIES, Statement, statement_of


class LaterDdl:
    """Takes transactions as `Mistake` does. The methods raise MalformedEventError."""

    def __init__(self) -> None:
        self.statements: dict[str, list[Statement]] = {}
        """By the GTIDs of their transactions."""
        self._cutter = EventCutter(self._read)

    def begin(self, gtid: str, *, has_checksums: bool) -> None:
        self._cutter.name, self._cutter.has_checksums = gtid, has_checksums
        self.statements[gtid] = []

    def take(self, data: bytes) -> None:
        """Take the next bytes of the transaction; they may end anywhere."""
        self._cutter.take(data)

    def end(self) -> None:
        self._cutter.end()

    def _read(self, event: bytes) -> None:
        if event[EVENT_TYPE_AT] in QUERIES and (statement := statement_of(event)).kind == DDL:
            self.statements[self._cutter.name].append(statement)
