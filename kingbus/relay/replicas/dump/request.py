"""Defines the request, the progress and the errors of a binlog dump, the stream of events to one replica.

A changed list of tables (`--tables`) is passed to a library's running dump, which adopts it between two transactions.
The dump must not end instead. Debezium's offset is a transaction's start and a count of its events, also after the
transaction's last row. With another list, that count would lead to another event.
"""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Final

from kingbus.base.inputs.table_patterns import TablePatterns
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.event_starts import Finding, SourceSight
from kingbus.mysql.binlog.gtid import GtidSet, MalformedGtidSetError, ReplicaGtids, format_gtid
from kingbus.mysql.binlog.header import FIRST_EVENT_POSITION, BytesLike
from kingbus.mysql.binlog.mariadb_gtid import MalformedGtidPositionError, MariadbGtidPosition
from kingbus.mysql.protocol import errors
from kingbus.mysql.protocol.errors import MySQLError
from kingbus.mysql.protocol.programs import ClientProgram
from kingbus.mysql.servers.copies import StateWithCopies, find_rest_of_copy, select_needless_gtids
from kingbus.relay.log.log_end import BinlogStopPosition
from kingbus.relay.log.served_rows import ReadableBinlog
from kingbus.relay.state.rising_names import MonotonicFileNames

STATE_STARTING: Final = "Waiting to start"
STATE_WAITING_FOR_FIRST_FILE: Final = "Waiting for the first file of the source"
STATE_CATCHING_UP: Final = "Waiting for this node to catch up"
STATE_WAITING_FOR_SOURCE: Final = "Waiting for the relay to receive what the replica has"
STATE_SENDING: Final = "Sending binlog event to replica"
STATE_FINISHED_FILE: Final = "Finished reading one binlog; switching to next binlog"
STATE_ALL_SENT: Final = "Source has sent all binlog to replica; waiting for more updates"
"""The texts that SHOW PROCESSLIST displays in the State column for a replica's binlog dump. They are MySQL's own texts
where MySQL has an equivalent state.
"""


type LookAtSource = Callable[[int, str, int], Awaitable[SourceSight]]
"""Returns what the source of an epoch has at a position of one of its files."""


class TableListChange:
    """The newest list of a dump's user. The listener calls `offer`, and the dump calls `take` if `is_pending`."""

    def __init__(self) -> None:
        self.is_pending = False
        self._offered: Sequence[str] | None = None
        self._patterns: TablePatterns | None = None

    def offer(self, tables: Sequence[str], *, at_login: Sequence[str], ignore_case: bool) -> None:
        """Note the user's present list, which is empty for all tables."""
        if tables != (at_login if self._offered is None else self._offered):
            self._patterns = TablePatterns.from_patterns(tables, ignore_case=ignore_case) if tables else None
            self._offered, self.is_pending = tables, True

    def take(self) -> TablePatterns | None:
        self.is_pending = False
        return self._patterns


async def look_at_no_source(_epoch: int, _name: str, _position: int) -> SourceSight:
    return SourceSight(Finding.UNKNOWN)


@dataclass(frozen=True, slots=True, kw_only=True)
class DumpRequest:
    """A client's request for the binlog (COM_BINLOG_DUMP or COM_BINLOG_DUMP_GTID), together with the session settings
    that it made beforehand.

    `kind` is "position" or "gtid". An empty `file_name` means the oldest binlog file, or the file that follows from
    `gtid_set`. `checksum` is the algorithm that the client accepts: "CRC32", "NONE", or None if it did not say.
    `is_server` is true for a database server, which skips events with its own server id, and false for a CDC client.

    For a MariaDB replica, `gtid_set` is a `MariadbGtidPosition`, `mariadb_capability` says which event types it
    understands, `wants_annotations` requests ANNOTATE_ROWS events, and `until` is its START SLAVE UNTIL position.
    `strict` (gtid_strict_mode) requires its GTID to be in the binlog, and `ignores_duplicates` (gtid_ignore_duplicates)
    allows it to be ahead.
    """

    kind: str
    file_name: str = ""
    position: int = FIRST_EVENT_POSITION
    gtid_set: ReplicaGtids | None = None
    non_blocking: bool = False
    heartbeat_v2_accepted: bool = False
    heartbeat_period_s: float | None = None
    checksum: str | None = None
    server_id: int = 0
    replica_uuid: str = ""
    mariadb_capability: int = 0
    wants_annotations: bool = False
    until: MariadbGtidPosition | None = None
    strict: bool = False
    ignores_duplicates: bool = False
    is_server: bool = False
    program: ClientProgram = ClientProgram.UNNAMED
    semi_sync: bool = False
    """Whether the replica uses semi-sync replication, so that each binlog event is sent with the header that can
    request an acknowledgement.
    """
    end: BinlogStopPosition | None = None
    """For a point-in-time recovery, the binlog position after which the restored server is sent no more events. None
    for an ordinary replica.
    """
    tables: TablePatterns | None = None
    """The patterns of the tables whose changes the client may receive, or None for all tables."""
    list_change: TableListChange = field(default_factory=TableListChange, compare=False)
    gtids_to_send_empty: GtidSet | None = None
    """The GTIDs that a point-in-time recovery of MariaDB must skip. The restored server receives an empty transaction
    for each of them.
    """
    open_second_log_reader: Callable[[], ReadableBinlog] | None = None
    """A function that opens a second reader of the binlog, with which the table filter looks up earlier events. The
    stream's own reader can only move forward through archived files.
    """
    rising_names: Callable[[], MonotonicFileNames] | None = None
    """A function that provides renumbered binlog file names, whose numbers keep increasing even when the source
    changes. It is set for CDC connectors, and without GTIDs for every client.
    """
    is_connector: bool = False
    """Whether the user has `--queries-as` or `--tables`."""
    look_at_source: LookAtSource = look_at_no_source

    @property
    def may_come_from_source(self) -> bool:
        """Whether the offset may be one that a source has given out, and that means something else at the relay.

        A download of whole files names the relay's, and so does a recovery. Another relay compares the files itself.
        """
        wants_file = self._is_download and self.position == FIRST_EVENT_POSITION
        is_kingbus = self.is_relay or self.program is ClientProgram.KINGBUS
        return not (wants_file or self.gtid_set or is_kingbus) and self.end is None

    @property
    def is_library(self) -> bool:
        """Whether the client is a connector, whatever its user. Its GTID set may begin with the first it saw."""
        return not (self._is_download or self.is_server or self.is_relay) and self.end is None

    @property
    def _is_download(self) -> bool:
        return not self.server_id or self.program is ClientProgram.MYSQLBINLOG

    @property
    def is_relay(self) -> bool:
        return self.replica_uuid[14:15] == "5"

    @property
    def sums_event_lengths_for_position(self) -> bool:
        """Whether the replica computes its binlog position by adding up event lengths, instead of reading it from each
        event's header.

        Only MySQL replicas that use file and position do so. They are recognized by their server UUID: MariaDB replicas
        send none, and other kingbus relays send a version 5 UUID.
        """
        return self.kind == "position" and bool(self.replica_uuid[14:15]) and not self.is_relay

    def get_shown_name(self, file: FileRow) -> str:
        """Return the name under which this client sees `file`."""
        return file.served_name if self.rising_names is None else self.rising_names().get_renumbered_name(file)

    def get_unmistakable_name(self, file: FileRow) -> str:
        """Return a name for `file` that the relay accepts from this client, and that no server uses."""
        shown = self.get_shown_name(file)
        return f"e{file.epoch}-{shown}" if shown == file.name else shown

    def select_needless_gtids(self, state: StateWithCopies) -> GtidSet:
        """Return the given-up and waived GTIDs that this reader goes on without."""
        return select_needless_gtids(state, self._applied_gtids)

    def find_rest_of_copy(self, state: StateWithCopies) -> GtidSet:
        """Return what this reader lacks of a copy that it has in part."""
        return find_rest_of_copy(state, self._applied_gtids)

    @property
    def _applied_gtids(self) -> GtidSet:
        """The set that shows whether the reader was made from a copy. Another relay names what it has only waived."""
        return self.gtid_set if isinstance(self.gtid_set, GtidSet) and not self.is_relay else GtidSet()

    def gtids_to_skip(self, given_up: GtidSet) -> ReplicaGtids | None:
        """Return the GTIDs that must not be sent to this replica: those that it already has, and `given_up`, which an
        operator has declared lost.

        Return None if the replica uses file and position.
        """
        had = self.gtid_set
        return had.union(given_up) if given_up and isinstance(had, GtidSet) else had

    def __post_init__(self) -> None:
        assert self.kind in {"position", "gtid"}
        assert (self.gtid_set is not None) == (self.kind == "gtid")
        assert self.checksum in {"CRC32", "NONE", None}
        assert self.until is None or isinstance(self.gtid_set, MariadbGtidPosition)


@dataclass(slots=True, kw_only=True)
class DumpProgress:
    """How far the binlog has been sent to one replica, for status pages. Only the sending code changes it.

    `bytes_sent_from_disk` is the part of `bytes_sent` that went straight from disk to the socket. `next_sequence` is
    the sequence id for the next MySQL packet, such as a final error.
    `needs_no_local_log_file` is true if the replica reads archived files or has reached a recovery's target, so that it
    keeps no purged file open.
    """

    state: str = STATE_STARTING
    file: str = ""
    position: int = 0
    bytes_sent: int = 0
    bytes_sent_from_disk: int = 0
    oldest_unsent_event_time: int = 0
    """The timestamp of the oldest binlog event that the replica has not fully received, from which its lag is computed.
    0 if everything was sent.
    """
    next_sequence: int = 1
    last_transaction: tuple[bytes, str, int] | None = None
    needs_no_local_log_file: bool = False

    @property
    def last_gtid(self) -> str:
        """The GTID of the last transaction that was sent to the replica at least in part, or "" if that transaction is
        anonymous or none was sent.
        """
        if self.last_transaction is None or not self.last_transaction[0]:
            return ""
        return format_gtid(*self.last_transaction)


class DumpRefusedError(MySQLError):
    """An error that is sent to a replica to refuse its request for the binlog, or to end its running binlog stream."""


def refused(error: MySQLError) -> DumpRefusedError:
    """Wrap a MySQL error as a DumpRefusedError, which ends the replica's binlog stream and is sent to the replica."""
    return DumpRefusedError(error.code, error.sqlstate, error.message, stop=error.stop)


def decode_gtid_set(encoded: BytesLike) -> GtidSet:
    """Decode the binary GTID set in a COM_BINLOG_DUMP_GTID command. Raises DumpRefusedError with MySQL error 1773 if it
    is malformed.
    """
    try:
        return GtidSet.decode(encoded)
    except MalformedGtidSetError:
        raise refused(errors.malformed_gtid_encoding_error()) from None


def parse_mariadb_gtid_position(text: str) -> MariadbGtidPosition:
    """Parse a MariaDB replica's GTID position. Raises DumpRefusedError if it is malformed."""
    try:
        return MariadbGtidPosition.parse(text)
    except MalformedGtidPositionError as error:
        raise refused(errors.fatal_dump_error(f"Failed to load replica state: {error}")) from None


class ReplicaAheadOfNodeError(Exception):
    """A connecting replica has transactions that this relay node lacks. The caller may wait for the node to catch up
    with the Raft leader or the source, and otherwise sends the replica the error `refusal`.

    `extra` has those transactions' GTIDs, or is None if the replica uses file and position.
    """

    def __init__(self, error: MySQLError, extra: GtidSet | None = None) -> None:
        super().__init__(str(error))
        self.extra = extra
        self.refusal = refused(error)
