"""Answers SHOW REPLICA STATUS with the state of the relay's own replication from its source, for monitoring tools.

The columns are those of MySQL 8.4, with their new and old names, or those of MariaDB. A relay applies no transactions,
so everything received counts as executed, and the SQL thread's columns mirror the I/O thread's.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from kingbus.mysql.protocol.constants import ColumnType
from kingbus.mysql.protocol.resultset import CellValue, Column, ResultSet


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaStatusValues:
    """The state of the relay's replication from its source, as SHOW REPLICA STATUS needs it.
    `state` is "running", "connecting", "error" or "stopped".
    """

    state: str
    host: str
    port: int
    user: str
    file: str = ""
    position: int = 0
    source_id: int = 0
    source_uuid: str = ""
    executed: str = ""
    auto_position: bool = True
    seconds_behind: int | None = None
    error_code: int = 0
    error: str = ""
    tls_mode: str = ""
    tls_ca: str = ""
    tls_cert: str = ""
    tls_key: str = ""
    channel: str = ""


_NO_SOURCE = ReplicaStatusValues(state="stopped", host="", port=0, user="")

_IO_THREAD_STATE_TEXTS = {
    "running": ("Waiting for source to send event", "Yes"),
    "connecting": ("Connecting to source", "Connecting"),
    "error": ("", "No"),
    "stopped": ("", "No"),
}

_CONNECT_RETRY_SECONDS = 1
_SOURCE_RETRY_COUNT = 0
"""The value of Source_Retry_Count. The relay retries without a limit, which MySQL shows as 0."""

_MARIADB_COUNTERS = ("Slave_DDL_Groups", "Slave_Non_Transactional_Groups", "Slave_Transactional_Groups")

_BIGINT_COLUMNS = frozenset(
    {
        "Read_Source_Log_Pos",
        "Relay_Log_Pos",
        "Exec_Source_Log_Pos",
        "Relay_Log_Space",
        "Until_Log_Pos",
        "Seconds_Behind_Source",
        "Source_Retry_Count",
        *_MARIADB_COUNTERS,
    }
)
"""The numeric columns that have 64 bits. All other numeric columns have 32 bits."""
_NULLABLE_COLUMNS = frozenset({"Seconds_Behind_Source", "SQL_Remaining_Delay"})

_IRREGULAR_OLD_COLUMN_NAMES = {"Get_Source_public_key": "Get_master_public_key"}


def show_replica_status_result(receivers: Iterable[ReplicaStatusValues], *, old_words: bool) -> ResultSet:
    """Build the result with one row for each channel that has a source. `old_words` selects the column names of SHOW
    SLAVE STATUS.
    """
    rows = [_build_status_row(each) for each in receivers]
    return _build_result(rows, _build_status_row(_NO_SOURCE), old_words=old_words)


def show_mariadb_replica_status_result(channels: Iterable[tuple[ReplicaStatusValues, str]]) -> ResultSet:
    """Build MariaDB's result, from each channel's state and GTID position. MariaDB has only the old column names."""
    rows = [_build_mariadb_row(shown, position) for shown, position in channels]
    return _build_result(rows, _build_mariadb_row(_NO_SOURCE, ""), old_words=True)


def _build_mariadb_row(shown: ReplicaStatusValues, position: str) -> dict[str, CellValue]:
    row = _build_status_row(shown)
    names = list(row)
    shared = [*names[: names.index("Source_Server_Id") + 1], "Source_SSL_Crl", "Source_SSL_Crlpath"]
    return {
        **{name: row[name] for name in shared},
        "Using_Gtid": "Slave_Pos" if shown.auto_position else "No",
        "Gtid_IO_Pos": position if shown.auto_position else "",
        "Replicate_Do_Domain_Ids": "",
        "Replicate_Ignore_Domain_Ids": "",
        "Parallel_Mode": "none",
        **{name: row[name] for name in ("SQL_Delay", "SQL_Remaining_Delay", "Replica_SQL_Running_State")},
        **dict.fromkeys(_MARIADB_COUNTERS, 0),
        "Replicate_Rewrite_DB": "",
    }


def _build_result(rows: Sequence[dict[str, CellValue]], sample: dict[str, CellValue], *, old_words: bool) -> ResultSet:
    columns = [
        Column(name=master_slave_column_name(name) if old_words else name, type=_choose_column_type(name, value))
        for name, value in sample.items()
    ]
    return ResultSet(columns=columns, rows=[list(each.values()) for each in rows])


def _choose_column_type(name: str, value: CellValue) -> ColumnType:
    if name in _BIGINT_COLUMNS:
        return ColumnType.LONGLONG
    is_number = isinstance(value, int) or name in _NULLABLE_COLUMNS
    return ColumnType.LONG if is_number else ColumnType.VAR_STRING


def master_slave_column_name(name: str) -> str:
    return _IRREGULAR_OLD_COLUMN_NAMES.get(name) or name.replace("Source", "Master").replace("Replica_", "Slave_")


def _build_status_row(shown: ReplicaStatusValues) -> dict[str, CellValue]:
    state, running = _IO_THREAD_STATE_TEXTS.get(shown.state, ("", "No"))
    return {
        "Replica_IO_State": state,
        "Source_Host": shown.host,
        "Source_User": shown.user,
        "Source_Port": shown.port,
        "Connect_Retry": _CONNECT_RETRY_SECONDS,
        "Source_Log_File": shown.file,
        "Read_Source_Log_Pos": shown.position,
        "Relay_Log_File": "",
        "Relay_Log_Pos": 0,
        "Relay_Source_Log_File": shown.file,
        "Replica_IO_Running": running,
        "Replica_SQL_Running": "No" if shown.state == "stopped" else "Yes",
        "Replicate_Do_DB": "",
        "Replicate_Ignore_DB": "",
        "Replicate_Do_Table": "",
        "Replicate_Ignore_Table": "",
        "Replicate_Wild_Do_Table": "",
        "Replicate_Wild_Ignore_Table": "",
        "Last_Errno": 0,
        "Last_Error": "",
        "Skip_Counter": 0,
        "Exec_Source_Log_Pos": shown.position,
        "Relay_Log_Space": 0,
        "Until_Condition": "None",
        "Until_Log_File": "",
        "Until_Log_Pos": 0,
        **_build_tls_columns(shown),
        "Seconds_Behind_Source": shown.seconds_behind,
        "Source_SSL_Verify_Server_Cert": "Yes" if shown.tls_mode == "verify-identity" else "No",
        "Last_IO_Errno": shown.error_code,
        "Last_IO_Error": shown.error,
        "Last_SQL_Errno": 0,
        "Last_SQL_Error": "",
        "Replicate_Ignore_Server_Ids": "",
        "Source_Server_Id": shown.source_id,
        "Source_UUID": shown.source_uuid,
        "Source_Info_File": "",
        "SQL_Delay": 0,
        "SQL_Remaining_Delay": None,
        "Replica_SQL_Running_State": "",
        "Source_Retry_Count": _SOURCE_RETRY_COUNT,
        "Source_Bind": "",
        "Last_IO_Error_Timestamp": "",
        "Last_SQL_Error_Timestamp": "",
        "Source_SSL_Crl": "",
        "Source_SSL_Crlpath": "",
        "Retrieved_Gtid_Set": shown.executed,
        "Executed_Gtid_Set": shown.executed,
        "Auto_Position": int(shown.auto_position),
        "Replicate_Rewrite_DB": "",
        "Channel_Name": shown.channel,
        "Source_TLS_Version": "",
        "Source_public_key_path": "",
        "Get_Source_public_key": 1,
        "Network_Namespace": "",
    }


def _build_tls_columns(shown: ReplicaStatusValues) -> dict[str, CellValue]:
    return {
        "Source_SSL_Allowed": "No" if shown.tls_mode == "disabled" else "Yes",
        "Source_SSL_CA_File": shown.tls_ca,
        "Source_SSL_CA_Path": "",
        "Source_SSL_Cert": shown.tls_cert,
        "Source_SSL_Cipher": "",
        "Source_SSL_Key": shown.tls_key,
    }
