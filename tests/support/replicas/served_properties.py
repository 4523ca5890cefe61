"""A small source that lives in memory: everything the answers are made of, with fixed values."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from kingbus.mysql.protocol import auth
from kingbus.mysql.protocol.errors import (
    MySQLError,
    io_thread_running_error,
    unknown_binlog_file_error,
    unknown_thread_error,
)
from kingbus.mysql.protocol.resultset import CellValue
from kingbus.relay.accounts.hosts import parse_account_host
from kingbus.relay.accounts.users import RelayUserAccount
from kingbus.relay.log.log_end import BinlogStopPosition
from kingbus.relay.source.status import ReceiverStatus
from kingbus.relay.sql.admin_statements import UserStatement
from kingbus.relay.sql.administration import SourceSettingsChange, SqlWarningNote
from kingbus.relay.sql.replica_status import ReplicaStatusValues
from kingbus.relay.sql.session import BinlogEventPages, BinlogEventRow, ProcessRow, RegisteredReplica, Session
from kingbus.relay.sql.source_list import ReplicaFailoverNode

UUID = "50b5308f-e4f4-11f1-a9f2-02fc00000001"


def listed(name: str, rights: Collection[str], host: str = "%", **more: Any) -> RelayUserAccount:
    """A user that is only shown."""
    nobody = auth.Verifier(salt=b"", scrypt_digest=b"", native=None)
    return RelayUserAccount(
        name=name, password_verifier=nobody, rights=frozenset(rights), host=parse_account_host(host), **more
    )


@dataclass
class MemoryAdministration:
    """Notes what it is asked for; the receiver runs or not, as it was told last."""

    asked: list[object] = field(default_factory=list)
    noted: list[tuple[str, str]] = field(default_factory=list)
    is_started: bool = False
    known: dict[str, Collection[str]] = field(default_factory=dict)
    others: list[RelayUserAccount] = field(default_factory=list)
    left_out: list[str] = field(default_factory=list)
    named: dict[str, MemoryAdministration] = field(default_factory=dict)
    purges: list[str | float | None] = field(default_factory=list)

    async def receiver(self) -> ReceiverStatus:
        return ReceiverStatus(status="stopped")

    async def purge_binary_logs(self, *, to: str, before: float | None) -> Sequence[SqlWarningNote]:
        if to and to not in {"binlog.000002", "binlog.000003"}:
            raise unknown_binlog_file_error()
        self.purges.append(to or before)
        return ()

    async def change_source(self, change: SourceSettingsChange, *, is_admin: bool = True) -> None:
        if self.is_started:
            raise io_thread_running_error()
        self.asked.append(change)

    def for_channel(self, name: str) -> MemoryAdministration | None:
        return self.named.get(name)

    async def start_receiver(self) -> bool:
        was, self.is_started = self.is_started, True
        return not was

    async def stop_receiver(self) -> bool:
        was, self.is_started = self.is_started, False
        return was

    async def forget_source(self) -> None:
        self.asked.append("forget")

    async def change_users(self, order: UserStatement) -> Sequence[str]:
        self.asked.append(order)
        return self.left_out

    async def check_table_filter(self, server_uuid: str, user: object) -> None:
        pass

    async def record_table_filtered_replica(self, server_uuid: str, user: str) -> None:
        self.asked.append(f"filtered {server_uuid} {user}")

    async def wait_for_latest_users(self) -> None:
        pass

    async def write_audit_log_entry(
        self, change: str, *, by: object, refusal: str, names_channel: bool = False
    ) -> None:
        self.noted.append((change, refusal))

    def users(self) -> Sequence[RelayUserAccount]:
        return [listed(name, rights) for name, rights in self.known.items()] + self.others


@dataclass
class MemoryPages:
    """Events in pages of three."""

    rows: list[BinlogEventRow]
    warning: str = ""

    async def next_page(self) -> list[BinlogEventRow]:
        page, self.rows = self.rows[:3], self.rows[3:]
        return page


@dataclass
class MemorySource:
    """Files, sets and settings of a source, held in memory."""

    server_id: int = 11
    server_uuid: str = UUID
    version: str = "9.7.4-kingbus"
    gtid_mode: str = "ON"
    flavor: str = "mysql"
    semi_sync: bool = False
    binlog_checksum: str = "CRC32"
    hostname: str = "relay-1"
    port: int = 3390
    reached_at: tuple[str, int] = ("10.0.0.1", 3390)
    executed: str = f"{UUID}:1-29"
    purged: str = f"{UUID}:1-4"
    files: list[tuple[str, int]] = field(default_factory=lambda: [("binlog.000002", 181), ("binlog.000003", 774)])
    source: ReplicaStatusValues | None = None
    known: dict[str, CellValue] = field(default_factory=dict)
    administration: MemoryAdministration = field(default_factory=MemoryAdministration)
    name: str = ""
    named: dict[str, MemorySource] = field(default_factory=dict)

    nodes: list[ReplicaFailoverNode] = field(default_factory=list)
    group_name: str = "aaaaaaaa-0000-5000-8000-00000000000a"

    @property
    def channel_name(self) -> str:
        return self.name

    def source_nodes(self) -> Sequence[ReplicaFailoverNode]:
        return self.nodes

    def preferred_node_for_replica(self, replica: str) -> str:
        return ""

    @property
    def channels(self) -> dict[str, MemorySource]:
        return {self.name: self, **self.named}

    def gtid_executed(self) -> str:
        return self.executed

    def gtid_binlog_pos(self) -> str:
        return self.executed

    def gtid_binlog_state(self) -> str:
        return self.executed

    def mariadb_primary_server_ids(self) -> list[int]:
        return []

    async def binlog_gtid_pos(self, file: str, position: int) -> str | None:
        return self.purged if position == 4 else None

    def gtid_purged(self) -> str:
        return self.purged

    def copies(self) -> str:
        return ""

    def gtids_by_position(self) -> str:
        return ""

    def waived_gtids(self) -> str:
        return ""

    def variable(self, name: str) -> CellValue:
        return self.known.get(name)

    is_served_from_archive = False

    def binlog_files(self) -> Sequence[tuple[str, int]]:
        return self.files

    def visible_position(self) -> tuple[str, int] | None:
        return self.files[-1] if self.files else None

    async def receiver(self) -> ReplicaStatusValues | None:
        return self.source

    def bytes_until_purge(self, file: str) -> int | None:
        return {"binlog.000003": 5000}.get(file)

    def with_names_rising_after_place(self) -> MemorySource:
        return self

    def as_of_recovery_end(self, end: BinlogStopPosition) -> MemorySource:
        return replace(self, executed=str(end.executed), files=[(end.file, end.position)], semi_sync=False)

    async def binlog_events(
        self, file: str, position: int, offset: int, limit: int | None, *, unpacks: bool = False
    ) -> BinlogEventPages | None:
        names = [name for name, _ in self.files]
        if file and file not in names:
            return None
        rows = [
            BinlogEventRow(
                file=file or names[0],
                position=start,
                event_type="Xid",
                server_id=self.server_id,
                end_position=start + 31,
                info="COMMIT",
            )
            for start in range(position, position + 310, 31)
        ]
        return MemoryPages(rows[offset:][:limit])


@dataclass
class MemoryConnections:
    """A fixed list of connections that can be killed."""

    open: list[ProcessRow] = field(default_factory=list)
    replicas: list[RegisteredReplica] = field(default_factory=list)
    channel_name: str = ""

    def processes(self) -> Sequence[ProcessRow]:
        return self.open

    def registered_replicas(self) -> Sequence[RegisteredReplica]:
        return self.replicas

    def uptime_seconds(self) -> int:
        return 77

    def semi_sync_clients(self) -> int:
        return 0

    def disconnect_movable_replicas(self) -> None:
        pass

    def acknowledged(self) -> dict[str, tuple[str, int]]:
        return {"server id 7": ("binlog.000002", 154), "a-uuid": ("", 0)}

    def kill(self, thread_id: int, *, by: Session, query_only: bool) -> None:
        for process in self.open:
            if process.thread_id == thread_id:
                if by.user != process.user:
                    raise MySQLError(1095, "HY000", f"You are not owner of thread {thread_id}")
                self.open.remove(process)
                return
        raise unknown_thread_error(thread_id)
