"""Follows the statements with which Debezium checks its stored offset, to learn what kind of offset that is.

With GTIDs in its offset, Debezium subtracts them from the server's, and then compares the rest with `gtid_purged`.
Without any, it looks for its file in SHOW BINARY LOGS, and then makes `gtid_purged` the beginning of its set.
This module does no I/O.
"""

import re
from typing import Final

from kingbus.mysql.binlog.gtid import GtidSet, MalformedGtidSetError
from kingbus.relay.replicas.dump.readers_log import ReadersLog

_PURGED_QUERY: Final = b"SELECT @@global.gtid_purged"
_SUBTRACTION_PATTERN: Final = re.compile(rb"SELECT GTID_SUBTRACT\('[^']*+', '([^']*+)'\)")


class OffsetCheck:
    """What one session has shown of its connector's offset."""

    def __init__(self) -> None:
        self._has_offset = False
        self._gtids: bytes | None = None

    def note_file_list(self) -> None:
        """Record that the session has asked for the list of files."""
        self._has_offset = True

    def note_statement(self, sql: bytes) -> None:
        """Record the offset, if `sql` is the session's first subtraction."""
        if not self._has_offset and (found := _SUBTRACTION_PATTERN.fullmatch(sql)):
            self._has_offset, self._gtids = True, found[1]

    def answer(self, sql: bytes, log: ReadersLog) -> str | None:
        """Return the value of `gtid_purged` if `sql` asks for it as part of the check, and otherwise None."""
        if sql != _PURGED_QUERY or not self._has_offset:
            return None
        try:
            offset = None if self._gtids is None else GtidSet.parse(self._gtids.decode("ascii", "replace"))
        except MalformedGtidSetError:
            return None
        # With a position, Debezium asks only once.
        self._has_offset = offset is not None
        return str(log.purged_gtids_for_connector(offset))
