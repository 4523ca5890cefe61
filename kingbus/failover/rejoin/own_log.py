"""After a failover, a former source may have transactions that no other server received. This module reads those
transactions from that server's binlog, and saves them in a local binlog file.
"""

import os
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from hashlib import sha256
from pathlib import Path
from typing import IO

from kingbus.base.errors import KingbusError
from kingbus.base.files import sync_directory
from kingbus.failover.rejoin.confirmation import UnreplicatedCommitCollector
from kingbus.failover.rejoin.sets import SharedAndUnreplicatedGtids
from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.event_types import FILE_EVENT_TYPES, GTID_EVENT_TYPES, HEARTBEAT_TYPES, EventType
from kingbus.mysql.binlog.events import FormatDescription, GtidEvent
from kingbus.mysql.binlog.gtid import GtidSet, format_gtid
from kingbus.mysql.binlog.header import BINLOG_FILE_MAGIC, EventHeader
from kingbus.mysql.binlog.mariadb import MariaDBGtid
from kingbus.mysql.servers.server import AdminServerConnection
from kingbus.recover.mistakes.errors import UndoRefusedError
from kingbus.recover.mistakes.log.mistakes import UnwantedTransactions


@dataclass(slots=True, kw_only=True)
class UnreplicatedTransactions:
    """The transactions that only a former source has, as read from its binary log and saved in `file`.

    `why_not_undoable` says why the transactions cannot be undone, or is empty if they can. `changes_to_undo` holds
    their row changes, up to the first change that cannot be undone.
    """

    file: Path
    changes_to_undo: UnwantedTransactions
    gtids: GtidSet = field(default_factory=GtidSet)
    runs: UnreplicatedCommitCollector = field(default_factory=UnreplicatedCommitCollector)
    why_not_undoable: str = ""


def read_unreplicated_transactions(
    server: AdminServerConnection, split: SharedAndUnreplicatedGtids, directory: Path, spool: IO[bytes]
) -> UnreplicatedTransactions:
    """Read a former source's unreplicated transactions from its binlog, and save them as a binlog file in `directory`.

    The file is named after a hash of its events, so repeated attempts neither fill the disk nor overwrite a different
    file. Raises ServerError, and KingbusError if the file cannot be written.
    """
    name = "".join(each if each.isalnum() or each in ".-" else "_" for each in server.address)
    found = UnreplicatedTransactions(
        file=directory / f"rejoin-{name}.part", changes_to_undo=UnwantedTransactions(spool)
    )
    with (
        _open_file_for_atomic_write(found) as saved,
        closing(server.stream_binlog_events(split.shared_gtids)) as events,
    ):
        reader = _UnreplicatedEventReader(found, split.unreplicated_gtids, saved)
        for event in events:
            reader.process_event(event)
        found.file = directory / f"rejoin-{name}-{reader.digest.hexdigest()[:12]}.binlog"
    # Check that the binlog contained all unreplicated transactions. A MariaDB GTID range may include sequence numbers
    # that were never used, so check only the last number of each range there.
    runs = split.unreplicated_gtids.runs()
    has_ends = all(found.gtids.contains_gtid(key, tag, last) for key, tag, _, last in runs)
    if not (has_ends if server.get_sql_dialect().is_mariadb else found.gtids.contains(split.unreplicated_gtids)):
        found.why_not_undoable = found.why_not_undoable or "its binary log no longer has all of these transactions"
    return found


def read_transaction_timestamp(server: AdminServerConnection, skipped: GtidSet, wanted: GtidSet) -> int | None:
    """Stream the server's binlog, leaving out the GTIDs `skipped`, and return the Unix timestamp of the first
    transaction. Return None if that transaction is not `wanted`.
    """
    crc_bytes = 0
    with closing(server.stream_binlog_events(skipped)) as events:
        for event in events:
            header = EventHeader.decode(event)
            if header.type == EventType.FORMAT_DESCRIPTION:
                crc_bytes = FormatDescription.decode(event).crc_bytes
            elif header.type in GTID_EVENT_TYPES:
                is_wanted = wanted.contains_gtid(*_decode_gtid(event, header, crc_bytes))
                return header.timestamp if is_wanted else None
    return None


class _UnreplicatedEventReader:
    def __init__(self, found: UnreplicatedTransactions, own: GtidSet, saved: IO[bytes]) -> None:
        self.digest = sha256()
        self._found = found
        self._own = own
        self._saved = saved
        self._description = b""
        """The binlog's latest FORMAT_DESCRIPTION event. It is written to the saved binlog file before the next
        unreplicated event, and then cleared.
        """
        self._crc_bytes = 0
        self._is_own = False

    def process_event(self, event: bytes) -> None:
        found, header = self._found, EventHeader.decode(event)
        if header.type == EventType.FORMAT_DESCRIPTION:
            self._description, self._crc_bytes = event, FormatDescription.decode(event).crc_bytes
        elif header.type in GTID_EVENT_TYPES:
            self._begin_transaction(_decode_gtid(event, header, self._crc_bytes))
        # A heartbeat ends the current transaction, because the server sends heartbeats in place of the transactions
        # that it leaves out of this binlog stream.
        elif header.type in HEARTBEAT_TYPES:
            self._is_own = False
        found.runs.process_event(header, event, is_own=self._is_own)
        if not self._is_own and found.gtids:
            self._mark_as_not_undoable(
                "the server has applied transactions of the source after its own unreplicated transactions"
            )
        if not self._is_own or header.type in FILE_EVENT_TYPES:
            return
        self._saved.write(self._description + event)
        self.digest.update(event)
        self._description = b""
        try:
            if not found.why_not_undoable:
                found.changes_to_undo.feed(event)
        except (UndoRefusedError, MalformedEventError) as error:
            self._mark_as_not_undoable(str(error))
        if header.type == EventType.XA_PREPARE or found.changes_to_undo.has_xa:
            self._mark_as_not_undoable("an unreplicated transaction prepares, commits or rolls back an XA transaction")

    def _begin_transaction(self, gtid: tuple[bytes, str, int]) -> None:
        self._is_own = self._own.contains_gtid(*gtid)
        if self._is_own:
            self._found.gtids.add(*gtid, gtid[2])
            self._found.changes_to_undo.begin_transaction(format_gtid(*gtid), has_checksums=bool(self._crc_bytes))

    def _mark_as_not_undoable(self, why: str) -> None:
        self._found.why_not_undoable = self._found.why_not_undoable or why


def _decode_gtid(event: bytes, header: EventHeader, crc_bytes: int) -> tuple[bytes, str, int]:
    if header.type == EventType.GTID_MARIADB:
        found = MariaDBGtid.decode(event)
        return found.domain_server_key, "", found.sequence
    gtid = GtidEvent.decode(event, crc_bytes=crc_bytes)
    return gtid.uuid, gtid.tag, gtid.number


@contextmanager
def _open_file_for_atomic_write(log: UnreplicatedTransactions) -> Iterator[IO[bytes]]:
    """Open the temporary path `log.file` for writing. When the block ends, sync the file and rename it to the final
    path, which the caller has meanwhile stored in `log.file`.

    The sync matters because the server's own binlog is deleted afterwards. The file's mode is 0600 because it contains
    row data.
    """
    part = log.file
    try:
        part.unlink(missing_ok=True)  # Remove a partial file that a killed command may have left.
        with open(part, "xb", opener=lambda path, flags: os.open(path, flags, 0o600)) as saved:
            saved.write(BINLOG_FILE_MAGIC)
            yield saved
            saved.flush()
            os.fsync(saved.fileno())
        part.replace(log.file)
        sync_directory(part.parent)
    except OSError as error:
        raise KingbusError(
            f"{part}: {error.strerror or error}",
            hint="use --save-to to name a writable directory for the copy of the unreplicated transactions",
        ) from error
    finally:
        with suppress(OSError):
            part.unlink()
