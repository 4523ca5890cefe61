"""Decides what a reader needs because of what its library remembers: table numbers, and whether events have checksums.

A server's restart ends its dumps. The relay's dump goes on into the files of the restarted or the next server, which
gives the same numbers to other tables. This module does no I/O. See docs/decisions/0071-what-readers-remember.md.
"""

from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.events import FormatDescription
from kingbus.mysql.binlog.header import BytesLike, EventHeader
from kingbus.mysql.protocol.programs import ClientProgram
from kingbus.relay.replicas.dump.conversion import EventConversion, table_number_mask
from kingbus.relay.replicas.dump.request import DumpRequest


class ReaderMemory:
    """Follows one dump from file to file, and notices where the table numbers of earlier files lose their meaning.

    Call `start_in` for the first file, `note_rotate` for a file's last event if it is a ROTATE, and `enter` for each
    further file. Only python-mysql-replication and zongji need anything.
    """

    def __init__(self, request: DumpRequest) -> None:
        self._request = request
        # Neither library uses semi-sync, so a client that does is another program with the same driver.
        self._is_python = request.program is ClientProgram.PYMYSQL and not request.semi_sync
        self._is_zongji = request.program is ClientProgram.NODE_MYSQL2 and not request.semi_sync
        self._writer = (0, 0)  # The epoch of the current file, and the id of the server that wrote it.
        self._next_name = ""
        self._table_mask = 0
        self.conversion: EventConversion | None = None
        """How the events of the current file are changed for this reader, or None if they are not."""

    def start_in(self, file: FileRow, description: BytesLike, *, is_newest: bool) -> int:
        """Begin in `file`, and return the time for the ROTATE that names it.

        python-mysql-replication keeps its table numbers when it reconnects by itself. By position it needs them, since
        it may be inside a transaction. By GTID it starts over from its first set, with the numbers of a later file.
        """
        if not (self._is_python or self._is_zongji):
            return 0
        self._adopt(file, description)
        # Unlike other programs that use PyMySQL, the library announces MariaDB's capability to every server.
        starts_over = self._request.kind == "gtid" and self._request.mariadb_capability > 0
        return self._time_that_clears_tables(file) if starts_over and not is_newest else 0

    def note_rotate(self, next_name: str) -> None:
        """Record the name of the file that the current file's server went on with."""
        self._next_name = next_name

    def enter(self, file: FileRow, description: BytesLike) -> int:
        """Go on to `file`, and return the time for the ROTATE that names it."""
        if not (self._is_python or self._is_zongji):
            return 0
        is_same_run = self._continues_run(file, description)
        if self._is_zongji and not is_same_run:
            self._table_mask = table_number_mask(file.ordinal)
        self._adopt(file, description)
        return 0 if is_same_run else self._time_that_clears_tables(file)

    def needs_added_checksums(self, file: FileRow) -> bool:
        """Return whether the reader would cut a checksum off the events of `file`, although they have none."""
        expects_checksums = (self._is_python or self._is_zongji) and self._request.checksum == "CRC32"
        return expects_checksums and not file.start.checksum_algorithm

    def _continues_run(self, file: FileRow, description: BytesLike) -> bool:
        """Return whether the server that wrote the previous file rotated to `file`, without a restart.

        The epoch alone does not tell: it stays at a restart, and at any change behind a source that is a relay.
        """
        return (
            file.name == self._next_name
            and self._writer == (file.epoch, EventHeader.decode(description).server_id)
            and not FormatDescription.decode(description).created  # Only the first file after a start has this time.
        )

    def _adopt(self, file: FileRow, description: BytesLike) -> None:
        self._writer, self._next_name = (file.epoch, EventHeader.decode(description).server_id), ""
        conversion = EventConversion(adds_checksums=self.needs_added_checksums(file), table_mask=self._table_mask)
        self.conversion = None if conversion == EventConversion() else conversion

    def _time_that_clears_tables(self, file: FileRow) -> int:
        """Return a time for python-mysql-replication, which forgets its tables at a ROTATE that has one, or else 0."""
        return max(file.start.created, 1) if self._is_python else 0
