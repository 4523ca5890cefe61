"""Parses a row of SHOW REPLICA STATUS or SHOW SLAVE STATUS into one form for all versions of MySQL and MariaDB. This
module does no I/O.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from kingbus.base.inputs.addresses import Address
from kingbus.mysql.binlog.gtid import GtidSet, MalformedGtidSetError
from kingbus.mysql.servers.errors import CR_SSL_CONNECTION_ERROR, ER_ACCESS_DENIED

_FILTER_COLUMN_PREFIXES: Final = ("Replicate_Do", "Replicate_Ignore", "Replicate_Wild", "Replicate_Rewrite")
_IGNORE_SERVER_IDS_COLUMN: Final = "Replicate_Ignore_Server_Ids"
_TLS_COLUMNS: Final = {
    "SSL": "Source_SSL_Allowed",
    "SSL_CA": "Source_SSL_CA_File",
    "SSL_CAPATH": "Source_SSL_CA_Path",
    "SSL_CERT": "Source_SSL_Cert",
    "SSL_KEY": "Source_SSL_Key",
    "SSL_CIPHER": "Source_SSL_Cipher",
    "SSL_CRL": "Source_SSL_Crl",
    "SSL_CRLPATH": "Source_SSL_Crlpath",
    "SSL_VERIFY_SERVER_CERT": "Source_SSL_Verify_Server_Cert",
    "TLS_VERSION": "Source_TLS_Version",
}
_IDLE_APPLIER_STATE_TEXT: Final = "has read all relay log"
"""The text in Replica_SQL_Running_State that shows that the replication SQL thread has applied everything it received.
The state has no numeric code.
"""
_DISK_FULL_STATES: Final = frozenset(("Waiting for disk space", "Waiting for someone to free space"))
_ER_SECURE_TRANSPORT_REQUIRED: Final = 3159
_FATAL_DUMP_ERRORS: Final = frozenset((1236, 13114))
"""The I/O thread's error codes for a source that refuses to send its binlog. MySQL 8 reports the source's error 1236 as
13114.
"""


@dataclass(frozen=True, slots=True)
class ReplicationThreadError:
    """The last error of a replication thread. The object is falsy if there is no error."""

    number: int = 0
    text: str = ""

    def __bool__(self) -> bool:
        return bool(self.number)

    def __str__(self) -> str:
        return f"{self.text} (error {self.number})" if self else ""


NO_THREAD_ERROR: Final = ReplicationThreadError()


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaStatus:
    """The state of one replication channel, parsed from a row of SHOW REPLICA STATUS.

    `receives` is the I/O thread's state: Yes, No or Connecting. `received` is the retrieved GTID set, or None if the
    server does not report it. In that case `has_backlog` says whether the relay log has events that are not applied
    yet.
    """

    name: str = ""
    address: str = ""
    user: str = ""
    source_uuid: str = ""
    source_id: int = 0
    receives: str = "No"
    applies: bool = False
    is_by_gtid: bool = False
    counts_own_writes: bool = False
    """On MariaDB, whether the channel connects with `gtid_current_pos`, which includes the server's own writes."""
    received: GtidSet | None = None
    has_backlog: bool = False
    read_until: tuple[str, int] = ("", 0)
    executed_until: tuple[str, int] = ("", 0)
    """The file and position in the source's binary log up to which the replica has applied events.
    `read_until` is the same for received events.
    """
    applied_until: tuple[str, int] = ("", 0)
    """The file and position in the replica's relay log up to which the SQL thread has applied events."""
    receive_error: ReplicationThreadError = NO_THREAD_ERROR
    apply_error: ReplicationThreadError = NO_THREAD_ERROR
    state: str = ""
    """The replication SQL thread's state (Replica_SQL_Running_State), for display."""
    is_queueing: bool = False
    """Whether the I/O thread is writing an event to the relay log."""
    cannot_write: bool = False
    """Whether a thread is known to be stuck at a write. Not every server says so itself."""
    delay: int = 0
    seconds_behind: int = 0
    filters: Sequence[str] = ()
    tls: Mapping[str, str] = field(default_factory=dict)
    """The channel's TLS options, named as in CHANGE REPLICATION SOURCE without `SOURCE_`. Empty without TLS."""

    @classmethod
    def from_status_row(cls, row: Mapping[str, Any]) -> ReplicaStatus:
        """Parse a row of SHOW REPLICA STATUS or SHOW SLAVE STATUS, with the column names of any version."""
        named = {
            name.replace("Master", "Source").replace("Slave", "Replica"): str(value)
            for name, value in row.items()
            if value is not None
        }

        def text(name: str) -> str:
            return named.get(name, "")

        def number(name: str) -> int:
            return int(text(name)) if text(name).isdecimal() else 0

        read_until = text("Source_Log_File"), number("Read_Source_Log_Pos")
        executed_until = text("Relay_Source_Log_File"), number("Exec_Source_Log_Pos")
        state = text("Replica_SQL_Running_State")
        received = named.get("Retrieved_Gtid_Set", named.get("Gtid_IO_Pos"))
        return cls(
            name=text("Channel_Name") or text("Connection_name"),
            address=str(Address(host=text("Source_Host"), port=number("Source_Port"))),
            user=text("Source_User"),
            source_uuid=text("Source_UUID").lower(),
            source_id=number("Source_Server_Id"),
            receives=text("Replica_IO_Running"),
            applies=text("Replica_SQL_Running") == "Yes",
            is_by_gtid=text("Auto_Position") == "1" or text("Using_Gtid") not in {"", "No"},
            counts_own_writes=text("Using_Gtid") == "Current_Pos",
            received=None if text("Using_Gtid") == "No" else _parse_gtid_set_or_none(received),
            has_backlog=read_until != executed_until and _IDLE_APPLIER_STATE_TEXT not in state,
            read_until=read_until,
            executed_until=executed_until,
            applied_until=(text("Relay_Log_File"), number("Relay_Log_Pos")),
            receive_error=ReplicationThreadError(number("Last_IO_Errno"), text("Last_IO_Error")),
            apply_error=ReplicationThreadError(number("Last_SQL_Errno"), text("Last_SQL_Error")),
            state=state,
            is_queueing=text("Replica_IO_State").startswith("Queueing"),
            cannot_write=not _DISK_FULL_STATES.isdisjoint((state, text("Replica_IO_State"))),
            delay=number("SQL_Delay"),
            seconds_behind=number("Seconds_Behind_Source"),
            tls=_parse_tls_options(named),
            filters=tuple(
                f"{name}={value}"
                for name, value in named.items()
                if value and name.startswith(_FILTER_COLUMN_PREFIXES) and name != _IGNORE_SERVER_IDS_COLUMN
            ),
        )

    @property
    def is_stopped(self) -> bool:
        return self.receives == "No" and not self.applies

    @property
    def cannot_connect(self) -> bool:
        """Whether the channel keeps trying to connect, and fails for a reason other than its login or TLS."""
        is_refused = self.is_login_refused or self.is_refused_for_missing_tls
        return self.receives == "Connecting" and bool(self.receive_error) and not is_refused

    @property
    def is_login_refused(self) -> bool:
        return self.receive_error.number == ER_ACCESS_DENIED

    @property
    def is_running(self) -> bool:
        """Whether the channel applies events, and receives them or is reconnecting.

        Reconnecting counts, because the relay node or source that the channel was connected to may have just died. A
        refused login does not count, because further attempts will fail too.
        """
        return self.applies and self.receives != "No" and not self.is_login_refused

    @property
    def is_refused_for_missing_tls(self) -> bool:
        """Whether the source has refused the channel because it did not use TLS."""
        return self.receive_error.number == _ER_SECURE_TRANSPORT_REQUIRED

    @property
    def has_tls_failed(self) -> bool:
        return self.receive_error.number == CR_SSL_CONNECTION_ERROR

    @property
    def is_dump_refused(self) -> bool:
        """Whether the source has refused to send the binary log from the requested position (error 1236), for example
        because it was purged.
        """
        return self.receive_error.number in _FATAL_DUMP_ERRORS


def _parse_tls_options(row: Mapping[str, str]) -> dict[str, str]:
    if row.get("Source_SSL_Allowed") != "Yes":
        return {}
    found = {option: row[column] for option, column in _TLS_COLUMNS.items() if row.get(column)}
    for wrong, real in (("SSL_CRL", "SSL_CA"), ("SSL_CRLPATH", "SSL_CAPATH")):
        # Drop a CRL setting that equals the CA setting, because older servers wrongly show the CA in the CRL columns.
        if found.get(wrong) == found.get(real):
            found.pop(wrong, None)
    return {option: {"Yes": "1", "No": "0"}.get(value, value) for option, value in found.items()}


def _parse_gtid_set_or_none(text: str | None) -> GtidSet | None:
    try:
        return None if text is None else GtidSet.parse(text)
    except MalformedGtidSetError:
        return None
