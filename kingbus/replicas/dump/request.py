"""The values that all parts of a dump share: its request, its progress, and its errors."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from kingbus.binlog.gtid import GtidSet, MalformedGtidSetError, ReplicaGtids, format_gtid
from kingbus.binlog.header import FIRST_EVENT_POSITION, BytesLike
from kingbus.binlog.mariadb_gtid import MalformedPositionError, MariadbGtidPosition
from kingbus.inputs.table_patterns import TablePatterns
from kingbus.mysql import errors
from kingbus.mysql.errors import MySQLError
from kingbus.relay.log_end import LogEnd
from kingbus.relay.served_rows import ReadableBinlog
from kingbus.state.rising_names import MonotonicFileNames

STATE_STARTING: Final = "Waiting to start"
WAITING_FOR_FIRST_FILE: Final = "Waiting for the first file of the source"
STATE_CATCHING_UP: Final = "Waiting for this node to catch up"
WAITING_FOR_SOURCE: Final = "Waiting for the relay to receive what the replica has"
STATE_SENDING: Final = "Sending binlog event to replica"
STATE_FINISHED_FILE: Final = "Finished reading one binlog; switching to next binlog"
STATE_ALL_SENT: Final = "Source has sent all binlog to replica; waiting for more updates"
"""The states of a dump. They use the texts of MySQL's SHOW PROCESSLIST where MySQL has such a
state.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class DumpRequest:
    """A client's dump request, together with the settings that the client announced before it.

    `kind` is "position" or "gtid". An empty `file_name` means the oldest file, or the file that
    follows from the GTID set. `checksum` is the algorithm that the client accepts: "CRC32", "NONE",
    or None if the client did not say.

    A MariaDB replica that uses GTIDs has a `MariadbGtidPosition` instead of a set.
    `mariadb_capability` says which MariaDB events the client knows, and `wants_annotations` asks
    for ANNOTATE_ROWS events. The dump ends at the position `until`, if one is given. With `strict`
    the replica's position must be in the log exactly, and with `ignores_duplicates` the replica may
    have received more from another source.

    `is_server` is true for a database server, which skips events with its own server id, and false
    for a CDC client, which does not.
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
    semi_sync: bool = False
    """Whether events get the semi-sync header, with which some request an acknowledgement."""
    end: LogEnd | None = None
    """For a point-in-time recovery, the position after which nothing is sent, so that the client
    sees the log as it was then.
    """
    tables: TablePatterns | None = None
    """The patterns of the tables whose changes the client may receive, or None for all tables."""
    gtids_to_send_empty: GtidSet | None = None
    """The GTIDs of MariaDB transactions that are sent as empty transactions."""
    open_second_log_reader: Callable[[], ReadableBinlog] | None = None
    """Opens a second reader of log and archive, for searches in the earlier log. The dump's own
    reader of the archive can only move forward.
    """
    rising_names: Callable[[], MonotonicFileNames] | None = None
    """A function that provides renumbered file names, whose numbers keep increasing across changes
    of the source. It is set for connectors, which see these names instead of the normal ones.
    """

    @property
    def sums_event_lengths(self) -> bool:
        """Whether the replica computes its position by adding up the lengths of events.

        MySQL replicas that use file and position do so, and only compare a heartbeat's position
        with their own. All other clients take the position from each event. These include MariaDB
        replicas, which have no uuid, and relays, whose uuid has version 5, unlike a server's.
        """
        return self.kind == "position" and self.replica_uuid[14:15] not in {"", "5"}

    def gtids_to_skip(self, given_up: GtidSet) -> ReplicaGtids | None:
        """Return the GTIDs that the dump skips: the replica's own set, and the transactions that an
        operator declared lost.

        Return None for a dump by position.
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
    """The progress of a dump, for status pages. Only the dump writes it.

    `file_bytes_sent` is the part of `bytes_sent` that went from a file to the socket.
    `next_sequence` is the number of the next packet, which the caller needs to end the stream.
    `last_send_time` is on trio's clock. A dump that `needs_no_local_log_file` reads the archive, or
    has read all that it may, so it keeps no purged file of the log in use.
    """

    state: str = STATE_STARTING
    file: str = ""
    position: int = 0
    bytes_sent: int = 0
    file_bytes_sent: int = 0
    last_send_time: float | None = None
    unsent_time: int = 0
    """The timestamp of the oldest event that is being sent; 0 when everything was sent."""
    next_sequence: int = 1
    last_transaction: tuple[bytes, str, int] | None = None
    needs_no_local_log_file: bool = False

    @property
    def last_gtid(self) -> str:
        """The GTID of the last transaction that was sent at least in part; "" if it has no GTID."""
        if self.last_transaction is None or not self.last_transaction[0]:
            return ""
        return format_gtid(*self.last_transaction)


class DumpRefusedError(MySQLError):
    """The MySQL error that ends a dump, before the dump's first event or later."""


def refused(error: MySQLError) -> DumpRefusedError:
    """Convert a MySQL error into a DumpRefusedError."""
    return DumpRefusedError(error.code, error.sqlstate, error.message, stop=error.stop)


def decode_gtid_set(encoded: BytesLike) -> GtidSet:
    """Decode the GTID set of a dump command. Raises DumpRefusedError (1773) if it is malformed."""
    try:
        return GtidSet.decode(encoded)
    except MalformedGtidSetError:
        raise refused(errors.malformed_gtid_encoding()) from None


def parse_position(text: str) -> MariadbGtidPosition:
    """Parse a MariaDB replica's GTID position. Raises DumpRefusedError if it is malformed."""
    try:
        return MariadbGtidPosition.parse(text)
    except MalformedPositionError as error:
        raise refused(errors.fatal_dump_error(f"Failed to load replica state: {error}")) from None


class ReplicaAheadOfNodeError(Exception):
    """The replica is ahead of this node, and is refused unless the node turns out to lag.

    The node may lag behind the cluster or the source. `extra` holds the transactions by which the
    replica is ahead, or is None if the replica asks by file and position.
    """

    def __init__(self, error: MySQLError, extra: GtidSet | None = None) -> None:
        super().__init__(str(error))
        self.extra = extra
        self.refusal = refused(error)
