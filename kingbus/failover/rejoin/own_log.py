"""After a failover, a former source may have transactions that no other server received. This module reads those
transactions from that server's binlog, and saves them in a local binlog file.

It also decides whether the former source may have reported success to clients for commits that never reached the relay.
Such commits must not be undone automatically.
"""

import os
import struct
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from hashlib import sha256
from pathlib import Path
from typing import IO, Final

from kingbus.base.errors import KingbusError
from kingbus.base.files import sync_directory
from kingbus.failover.rejoin.sets import SharedAndUnreplicatedGtids
from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.event_types import FILE_EVENT_TYPES, GTID_EVENT_TYPES, HEARTBEAT_TYPES, EventType
from kingbus.mysql.binlog.events import GTID_NUMBER_OFFSET, FormatDescription, GtidEvent
from kingbus.mysql.binlog.gtid import GtidSet, format_gtid
from kingbus.mysql.binlog.header import BINLOG_FILE_MAGIC, EVENT_HEADER_BYTES, EventHeader, is_marked_ignorable
from kingbus.mysql.binlog.mariadb import MariaDBGtid, read_group_commit_id
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.semi_sync import SAFE_TIMEOUT_SECONDS_MIN
from kingbus.mysql.servers.server import AdminServerConnection
from kingbus.recover.mistakes.errors import UndoRefusedError
from kingbus.recover.mistakes.log.mistakes import UnwantedTransactions

CLOCK_SKEW_TOLERANCE_SECONDS: Final = 2
"""The tolerated clock difference, in seconds, when a former source's commit times are compared with the time at which
the relay lost that source.
"""
SEMI_SYNC_BLOCKED_COMMITS_SECONDS: Final = 2
"""When semi-sync blocks a source, further commits reach its binlog for at most this many seconds.
Unreplicated commits that span a longer time show that the source did not wait for acknowledgements.
"""
UNACKED_GROUP_COMMITS_MAX: Final = 2
"""How many group commits MariaDB writes to its binlog while waiting for a semi-sync acknowledgement: the waiting group
and one more. Making the server read-only can release a third group.
"""
_LOGICAL_CLOCK_STRUCT: Final = struct.Struct("<9xqq")
"""The layout of `last_committed` and `sequence_number`, which follow the transaction number in MySQL's GTID event."""


@dataclass(slots=True, kw_only=True)
class UnreplicatedCommitsPerUptime:
    """Summarizes the commits that a former source logged between one start of its mysqld and the next, and that never
    reached the relay. The summary shows whether those commits waited for semi-sync. `times` are by the server's clock.
    """

    times: set[int] = field(default_factory=set)
    first_commits_were_relayed: bool = True
    """Whether the relay received the first transactions that mysqld logged after this start. If not, the relay never
    saw whether semi-sync was on during this run of mysqld.
    """
    was_shut_down: bool = False
    kept_committing: bool = False
    """Whether one of the former source's unreplicated commits began after another had completed.
    That proves that commits did not wait for the relay's semi-sync acknowledgement.
    """
    may_have_kept_committing: bool = False
    commit_group_count: int = 0


class UnreplicatedCommitCollector:
    """Reads a former source's binlog events, and summarizes its unreplicated commits in one
    `UnreplicatedCommitsPerUptime` for each start of mysqld. The last item of `all` covers the running mysqld.
    """

    def __init__(self) -> None:
        self.all: list[UnreplicatedCommitsPerUptime] = []
        self._is_rotated = False
        self._first_number = 0
        self._group = b""
        self._sessions: set[bytes] = set()
        self._previous_type = 0

    def process_event(self, header: EventHeader, event: bytes, *, is_own: bool) -> None:
        if header.type == EventType.FORMAT_DESCRIPTION:
            if not self._is_rotated:
                # A binlog file that no Rotate event announced begins with a start of mysqld. For the first file of the
                # stream, rely on the `created` timestamp instead, which the server clears if it skips that file's first
                # transaction.
                is_start = bool(self.all or FormatDescription.decode(event).created)
                self.all.append(UnreplicatedCommitsPerUptime(first_commits_were_relayed=not is_start))
                self._sessions, self._group = set(), b""
            self._is_rotated, self._first_number = False, 0
        elif header.type == EventType.ROTATE:
            # Count only Rotate events that were really written to a binlog file. The artificial Rotate events that the
            # server adds to a replication stream have a zero timestamp.
            self._is_rotated |= bool(header.timestamp)
        elif header.type == EventType.STOP:
            self.all[-1].was_shut_down = True
        elif is_own and not self.all[-1].kept_committing:
            self._add_unreplicated_event(self.all[-1], header, event)
        if not is_marked_ignorable(event):
            self._previous_type = header.type

    def _add_unreplicated_event(self, run: UnreplicatedCommitsPerUptime, header: EventHeader, event: bytes) -> None:
        if header.type in GTID_EVENT_TYPES:
            run.times.add(header.timestamp)
        if header.type == EventType.GTID_MARIADB:
            group = read_group_commit_id(event)
            if not group or group != self._group:
                run.commit_group_count += 1
            self._group = group
        elif header.type == EventType.GTID and len(event) >= GTID_NUMBER_OFFSET + _LOGICAL_CLOCK_STRUCT.size:
            last_committed, number = _LOGICAL_CLOCK_STRUCT.unpack_from(event, GTID_NUMBER_OFFSET)
            self._first_number = self._first_number or number
            run.may_have_kept_committing |= last_committed >= self._first_number
            # A commit whose `last_committed` refers to another unreplicated commit normally proves that commits did not
            # wait for semi-sync. It proves nothing right after a server start: until the first commit has ended, MySQL
            # logs each commit as depending on the previous commit.
            run.kept_committing = run.may_have_kept_committing and run.first_commits_were_relayed
        elif header.type == EventType.QUERY and self._previous_type in GTID_EVENT_TYPES:
            session = event[EVENT_HEADER_BYTES : EVENT_HEADER_BYTES + 4]
            run.kept_committing = session in self._sessions
            self._sessions.add(session)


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


def reasons_commits_may_be_confirmed(
    runs: list[UnreplicatedCommitsPerUptime], facts: DatabaseServerFacts, *, lost_at: float
) -> Iterator[str]:
    """Yield the reasons why a former source may have reported success to a client for a commit that never reached the
    relay.

    `lost_at` is the Unix time at which a failover replaced the server while semi-sync was known to protect its commits,
    or 0 if the relay has no such record.
    """
    *earlier, present = runs
    semi_sync = facts.semi_sync
    waits = (
        semi_sync is not None
        and semi_sync.makes_commits_wait_for_ack
        and semi_sync.timeout_seconds >= SAFE_TIMEOUT_SECONDS_MIN
    )
    went_on = "it went on committing, so semi-sync was off or had timed out"
    if not lost_at:
        yield "the relay has no record that this server's commits waited for semi-sync"
    for run in (each for each in earlier if each.times):
        if run.was_shut_down:
            yield "the server was shut down cleanly, which confirms the commits that are waiting for semi-sync"
        if not run.first_commits_were_relayed or max(run.times) > lost_at + CLOCK_SKEW_TOLERANCE_SECONDS:
            yield "the server committed these transactions while the relay did not see semi-sync enabled on that server"
        if (
            run.kept_committing
            or run.commit_group_count > UNACKED_GROUP_COMMITS_MAX
            or max(run.times) - min(run.times) > SEMI_SYNC_BLOCKED_COMMITS_SECONDS
        ):
            yield went_on
    if present.kept_committing or present.commit_group_count > UNACKED_GROUP_COMMITS_MAX + 1:
        yield went_on
    # Report semi-sync being off only if that is relevant to the unreplicated commits. A server without SET PERSIST
    # forgets semi-sync at a restart, so its current setting says nothing about commits before the restart.
    if not waits and (present.times or facts.dialect.supports_set_persist):
        yield "the server's semi-sync is off, or can time out and confirm commits without an acknowledgement"
    if present.times and not present.first_commits_were_relayed and semi_sync is not None:
        if facts.may_have_toggled_semi_sync and (facts.started < lost_at or present.may_have_kept_committing):
            yield "the server restarted, and semi-sync may have been switched on only later than these commits"
        if semi_sync.clients:
            yield "another replica acknowledges this server's semi-sync commits"
