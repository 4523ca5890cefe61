"""Provides the values that a relay node shows to MySQL clients as if it were a source server: server id, UUID, version,
GTID sets, binlog files and replication status.

The server id and UUID are derived from the cluster id or a number in the Raft log, so all nodes show the same values.
`relay.sql.queries` answers SQL statements from these values. Values that replicas read are never None.
"""

import hashlib
import socket
import time
import uuid
from collections.abc import Callable, Mapping, Sequence
from copy import copy
from dataclasses import replace
from functools import cache
from typing import Protocol

import trio

from kingbus.base.inputs.addresses import Address
from kingbus.base.pb.command_pb2 import ServerConfig, SourceConfig
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import (
    MYSQL,
    MariadbGtidPosition,
    is_mariadb_domain_server_key,
    split_domain_server_key,
)
from kingbus.mysql.binlog.mariadb_order import format_gtid_binlog_state
from kingbus.mysql.servers.copies import format_copies
from kingbus.mysql.servers.identity import derive_server_identity
from kingbus.mysql.servers.server_info import FILE_POSITION_MODE
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.log.ended_log import PointInTimeLog, PointInTimeState
from kingbus.relay.log.gtid_position import find_gtid_position_before
from kingbus.relay.log.log_end import BinlogStopPosition
from kingbus.relay.log.served_rows import PurgedWhileReadingError, ReadOnlyChannelState
from kingbus.relay.replicas.dump.readers_log import ReadersLog
from kingbus.relay.replicas.dump.request import LookAtSource, look_at_no_source
from kingbus.relay.replicas.dump.rivals import find_second_meaning
from kingbus.relay.replicas.nodes.distribution import ReplicaBalancer
from kingbus.relay.source.session_plan import address_to_report_to_source
from kingbus.relay.source.status import ReceiverStatus
from kingbus.relay.sql.administration import ClusterAdministration
from kingbus.relay.sql.binlog_events import open_binlog_events
from kingbus.relay.sql.replica_status import ReplicaStatusValues
from kingbus.relay.sql.session import BinlogEventPages, BinlogEventRow
from kingbus.relay.sql.source_list import ReplicaFailoverNode
from kingbus.relay.state.relay_state import RelayState
from kingbus.relay.state.rising_names import MonotonicFileNames, UnchangedFileNames
from kingbus.relay.state.source_variables import gtids_by_position

FALLBACK_SERVER_VERSION = "8.4.0-kingbus"
"""The server version announced in the MySQL handshake until the source's version is known. MySQL replicas of all
versions accept it. MariaDB replicas are made to connect again.
"""


@cache
def derive_server_id(cluster_id: int) -> int:
    """Derive the MySQL server id of a relay cluster from a hash of its cluster id. The result lies between 2^30 and
    2^31, a range that operators rarely use.
    """
    digest = hashlib.sha1(b"kingbus server id" + cluster_id.to_bytes(8, "big"))  # noqa: S324
    return int.from_bytes(digest.digest()[:4], "big") & 0x3FFFFFFF | 0x40000000


@cache
def derive_server_uuid(cluster_id: int) -> str:
    """Derive the MySQL server UUID of a relay cluster from a hash of its cluster id, so that all nodes present the same
    UUID.
    """
    digest = hashlib.sha1(b"kingbus server uuid" + cluster_id.to_bytes(8, "big"))  # noqa: S324
    return str(uuid.UUID(bytes=digest.digest()[:16], version=5))


class ClusterServerIdentity:
    """The server id and server uuid under which the cluster appears to its source and its replicas.
    They are the same on every node.

    Both are derived from the cluster id, unless the source's configuration overrides them. `drawn` returns a number to
    use instead of the cluster id, or 0; see `daemon.identity`.
    """

    def __init__(self, cluster_id: int, state: Callable[[], RelayState], drawn: Callable[[], int] = int) -> None:
        self._cluster_id = cluster_id
        self._state = state
        self._drawn = drawn

    @property
    def _derived_server_id(self) -> int:
        return derive_server_id(self._drawn() or self._cluster_id)

    @property
    def _derived_server_uuid(self) -> str:
        return derive_server_uuid(self._drawn() or self._cluster_id)

    @property
    def server_id(self) -> int:
        """The MySQL server id that all relay nodes present to the source and to replicas."""
        return self.server_id_of(self._state().source_config)

    @property
    def server_uuid(self) -> str:
        """The MySQL server UUID that all relay nodes present to the source and to replicas."""
        return self.server_uuid_of(self._state().source_config)

    def reported(self, source: str) -> tuple[str, int]:
        """Return the host and port that the relay announces to the server `source` when it registers as a replica, as
        `report_host` and `report_port` would.
        """
        return address_to_report_to_source(self._state().servers, 0, hostname=socket.gethostname(), source=source)

    @property
    def group_name(self) -> str:
        """The group UUID under which replicas list the relay nodes for MySQL's asynchronous connection failover. It
        never changes.
        """
        return self._derived_server_uuid

    def server_id_of(self, config: SourceConfig | None) -> int:
        """Return the MySQL server id that the relay presents under the source configuration `config`: the configured
        id, or else the id derived from the cluster id.
        """
        return (config.server_id if config is not None else 0) or self._derived_server_id

    def server_uuid_of(self, config: SourceConfig | None) -> str:
        """Return the MySQL server UUID that the relay presents under the source configuration `config`: the configured
        UUID, or else the UUID derived from the cluster id.
        """
        return (config.server_uuid if config is not None else "") or self._derived_server_uuid


class ArchivedFiles(Protocol):
    """The binlog files that were purged from the relay nodes' disks but can still be served from the archive (S3 or a
    directory).
    """

    @property
    def state(self) -> ReadOnlyChannelState:
        """The log as if the node had never purged these files."""
        ...


def _receiver_error_number(status: ReceiverStatus) -> int:
    """Return the MySQL error number to show in SHOW REPLICA STATUS for the relay's replication from the source: 0
    without an error, 2003 while reconnecting, and 13117 after a fatal error.
    """
    if not status.error:
        return 0
    return 13117 if status.status == "error" else 2003


class ClientVisibleProperties(ClusterServerIdentity):
    """The values that this node shows to MySQL clients, such as its version, GTID sets and binlog files, read from the
    replicated state. Implements `ServerProperties`.

    `administration` has the status of replication from the source. `version` overrides the source's version.
    `listening` returns the address for replicas. `semi_sync` offers semi-sync to replicas.
    `until_purge` returns how many bytes can be written before the file that begins at a given Raft log index is purged.
    """

    def __init__(
        self,
        *,
        cluster_id: int,
        relay: ChannelBinlogReader,
        listening: Callable[[], Address | None],
        hostname: str,
        administration: ClusterAdministration,
        until_purge: Callable[[int], int],
        version: str = "",
        semi_sync: bool = False,
        channel_name: str = "",
        others: Callable[[], Mapping[str, ClientVisibleProperties]] = dict,
        source_nodes: Callable[[], Sequence[ReplicaFailoverNode]] = tuple,
        advertised: Callable[[], Address | None] = lambda: None,
        drawn: Callable[[], int] = int,
    ) -> None:
        """Set up the values that clients of one replication channel see.

        `others` returns the same values for the other channels, by name. `source_nodes` returns the relay nodes that
        serve this channel. `advertised` returns the address at which replicas reach this node, if one is configured.
        """
        self._advertised = advertised
        self.channel_name = channel_name
        self.source_nodes = source_nodes
        self._spreading = ReplicaBalancer()
        self._others = others
        super().__init__(cluster_id, lambda: relay.state, drawn)
        self._relay = relay
        self._listening = listening
        self._version = version
        self.administration = administration
        self._until_purge = until_purge
        self.semi_sync = semi_sync
        self.before: ArchivedFiles | None = None
        """The binlog files that were purged from this node but are still served from the archive, or None if no archive
        is configured.
        """
        self.hostname = hostname
        self.rising_names: Callable[[], MonotonicFileNames] | None = None
        """A function that provides renumbered binlog file names, whose numbers keep increasing even when the source
        changes. It is set for CDC connectors, and without GTIDs for every client.
        """
        self.is_for_connector = False
        self.look_at_source: LookAtSource = look_at_no_source
        self.is_closed_at_source: Callable[[FileRow], bool] = lambda _: False

    def with_renumbered_file_names(self) -> ClientVisibleProperties:
        """Return a copy of these properties for a CDC connector. The copy shows renumbered binlog file names, whose
        numbers keep increasing even when the source changes.
        """
        shown = copy(self)
        shown.rising_names, shown.is_for_connector = lambda: self._state().monotonic_file_names, True
        return shown

    def with_names_rising_after_place(self) -> ClientVisibleProperties:
        """Return these properties for any other client. It sees rising names once the relay has gone on at a place.

        Without GTIDs, a MySQL replica with parallel workers compares file names as text when it starts. After `e2-` has
        followed `mysql-bin`, START REPLICA fails with error 1201.
        """

        def get_names() -> MonotonicFileNames:
            state = self._state()
            return state.monotonic_file_names if state.place.epoch else UnchangedFileNames(state.names_used)

        config = self._state().source_config
        if not self._state().place.epoch and (config is None or config.mode != FILE_POSITION_MODE):
            return self
        shown = copy(self)
        shown.rising_names = get_names
        return shown

    def renumber_source_file_name(self, name: str) -> str:
        """Convert the `name` of a binlog file on the current source to the renumbered name that CDC connectors see,
        even if the relay has not received that file yet.
        """
        state = self._state()
        return state.monotonic_file_names.renumber_source_file_name(state.epoch, name)

    @property
    def log(self) -> ReadersLog:
        """The log as this client sees it, with the files that are served from the archive."""
        return ReadersLog(self._served_state(), self.rising_names)

    def _served_state(self) -> ReadOnlyChannelState:
        return self._state() if self.before is None else self.before.state

    def _listener_address(self) -> Address | None:
        own, advertised = self._listening(), self._advertised()
        if own is None or advertised is None:
            return own
        return Address(host=advertised.host, port=advertised.port or own.port)

    @property
    def reached_at(self) -> tuple[str, int]:
        """The host and port at which MySQL clients reach this relay node, and by which failover tools identify it. The
        port is 0 if the node is not listening.
        """
        own = self._listener_address()
        if own is None:
            return self.hostname, 0
        return self.hostname if own.is_wildcard else own.host, own.port

    def reported(self, source: str) -> tuple[str, int]:
        """Return the host and port that the relay announces to the server `source` when it registers as a replica,
        preferring this node's own MySQL listener.
        """
        own, servers = self._listener_address(), dict(self._state().servers)
        if own is not None:
            # Add this node's listening address under the unused member id 0, which the call below prefers over the
            # other nodes' addresses.
            servers[0] = ServerConfig(started=True, address=str(own))
        return address_to_report_to_source(servers, 0, hostname=self.hostname, source=source)

    def preferred_node_for_replica(self, replica: str) -> str:
        """Return the name of the relay node to which `replica` should reconnect to balance the load, or "" if it should
        stay on its current node.
        """
        return self._spreading.preferred_node_for_replica(replica, self.source_nodes())

    @property
    def channels(self) -> Mapping[str, ClientVisibleProperties]:
        """The properties of each replication channel that clients of this listener can see, keyed by channel name. This
        object's own channel comes first.
        """
        return {self.channel_name: self, **self._others()}

    @property
    def version(self) -> str:
        """The server version that the relay announces in the MySQL handshake, by which replicas choose their protocol
        features. Unless configured, it is the source's version.
        """
        source = self._state().source
        own = source.source_version if source is not None else ""
        return self._version or own or FALLBACK_SERVER_VERSION

    @property
    def gtid_mode(self) -> str:
        """The value of @@gtid_mode that replicas see. It is ON if the relay replicates by GTID, and otherwise the
        source's value, but at most ON_PERMISSIVE.
        """
        source, config = self._state().source, self._state().source_config
        if source is None:
            return "OFF" if config is not None and config.mode == FILE_POSITION_MODE else "ON"
        if source.mode != FILE_POSITION_MODE:
            return "ON"
        # The relay replicates by file and position, so report at most ON_PERMISSIVE: with ON, replicas would expect
        # GTID auto-positioning to work. Also check the newest binlog file for GTIDs, because the stored `gtid_mode` may
        # be out of date while the source is being switched to GTIDs.
        has_gtids = source.gtid_mode == "ON" or self._newest_file_has_gtids()
        return "ON_PERMISSIVE" if has_gtids else source.gtid_mode or "OFF"

    def _newest_file_has_gtids(self) -> bool:
        """Return whether the relay's newest binlog file contains any transaction with a GTID."""
        state = self._state()
        if not state.files:
            return False
        return state.executed != GtidSet.decode(state.previous_gtids(state.files[-1]))

    @property
    def flavor(self) -> str:
        """The kind of server that the relay presents itself as, `mysql` or `mariadb`. It is the source's kind, or the
        configured kind before a source is known.
        """
        state = self._state()
        given = state.source_config.flavor if state.source_config is not None else ""
        detected = state.source.flavor if state.source is not None else ""
        return state.flavor or given or detected or MYSQL

    @property
    def binlog_checksum(self) -> str:
        """CRC32, or NONE if no file that can be served has checksums.

        A library that is told NONE announces no support for checksums, and so cannot read an older file that has them.
        """
        # The archive is looked at last, because listing its files takes longer.
        held = self._state().files
        if not held or held[-1].start.checksum_algorithm:
            return "CRC32"
        return "CRC32" if any(file.start.checksum_algorithm for file in self._served_state().files) else "NONE"

    @property
    def port(self) -> int:
        """The TCP port on which this node accepts MySQL clients, or 0 if it is not listening."""
        address = self._listening()
        return address.port if address is not None else 0

    def gtid_executed(self) -> str:
        """Return the value of @@gtid_executed on one line: the GTIDs of all complete transactions that the cluster has
        committed.
        """
        return str(self._state().executed)

    def gtid_binlog_pos(self) -> str:
        """Return the value of MariaDB's @@gtid_binlog_pos: the GTID of the last complete transaction in each
        replication domain.
        """
        return str(self._state().mariadb_position)

    def gtid_binlog_state(self) -> str:
        """Return the value of MariaDB's @@gtid_binlog_state: the last GTID of each server in each
        replication domain.
        """
        return format_gtid_binlog_state(self._state().executed, self._state().mariadb_position)

    def mariadb_primary_server_ids(self) -> list[int]:
        """Return the server ids of all MariaDB servers from which the relay has replicated, or that appear in its
        executed GTIDs.
        """
        state = self._state()
        found = {split_domain_server_key(key)[1] for key in state.executed.uuids() if is_mariadb_domain_server_key(key)}
        ids = (each.rpartition("-")[2] for each in state.source_uuids)
        named = {int(each) for each in ids if each.isdecimal()}
        return sorted(found | {each for each in named if derive_server_identity("", each) in state.source_uuids})

    async def binlog_gtid_pos(self, file: str, position: int) -> str | None:
        """Compute MariaDB's BINLOG_GTID_POS(): the GTID position at `position` in the binlog `file`, or None if no
        stored event begins there, or if that position would not lead to the same transactions.
        """
        begin = ReadersLog(self._state(), self.rising_names).locate_for_statement(file, position)
        if begin is None or await find_second_meaning(self._relay, begin, self.look_at_source):
            return None
        try:
            found = await find_gtid_position_before(self._relay, begin.file, begin.position)
        except PurgedWhileReadingError:
            return None
        return None if found is None else str(found)

    def gtid_purged(self) -> str:
        """Return the value of @@gtid_purged on one line: the GTIDs that the relay can no longer serve, except those
        that an operator has declared lost.
        """
        return str(self.log.purged_gtids())

    def waived_gtids(self) -> str:
        """Return the GTIDs that no reader needs, so that a relay of this relay goes on without them too."""
        state = self._state()
        return str(state.waived_gtids.union(state.harmless_given_up_gtids))

    def copies(self) -> str:
        """Return the copies that were left out, so that a relay of this relay serves the same replicas."""
        return format_copies(self._state().copies)

    def gtids_by_position(self) -> str:
        """Return the GTIDs that the relay received before it changed to GTIDs, and that a reader by GTID must have."""
        return str(gtids_by_position(self._state().source))

    def variable(self, name: str) -> str | None:
        """Return the source's value of a system variable, or None if it is not known."""
        source = self._state().source
        return source.variables.get(name) if source is not None else None

    @property
    def is_served_from_archive(self) -> bool:
        return self.before is not None

    def binlog_files(self) -> Sequence[tuple[str, int]]:
        """Return the name and size of each binlog file for SHOW BINARY LOGS, oldest first, including archived files."""
        return self.log.files()

    def visible_position(self) -> tuple[str, int] | None:
        """Return the file and position at which the last complete, committed transaction ends, or None if there is no
        file.
        """
        return self.log.end(now=time.time())

    def bytes_until_purge(self, file: str) -> int | None:
        """Return how many more binlog bytes the relay can receive before it must purge the binlog `file`, or None if
        that file is not stored.
        """
        row = self._state().find_file_by_name(file)
        return None if row is None else self._until_purge(row.first_index)

    async def receiver(self) -> ReplicaStatusValues | None:
        """Return the status of the relay's own replication from the source for SHOW REPLICA STATUS, or None if no
        source is configured.
        """
        status = await self.administration.receiver()
        state = self._state()
        config, source = state.source_config, state.source
        if config is None or not config.addresses:
            return None
        host, _, port = (status.address or config.addresses[0]).rpartition(":")
        return ReplicaStatusValues(
            state=status.status,
            host=host.strip("[]"),
            port=int(port),
            user=config.user,
            file=state.visible.file_name,
            position=state.visible.position,
            source_id=source.source_id if source is not None else 0,
            source_uuid=source.source_uuid if source is not None else "",
            executed=str(state.executed),
            auto_position=config.mode != FILE_POSITION_MODE,
            seconds_behind=status.seconds_behind_source,
            error=status.error,
            error_code=_receiver_error_number(status),
            tls_mode=config.tls.mode,
            tls_ca=config.tls.ca,
            tls_cert=config.tls.cert,
            tls_key=config.tls.key,
            channel=self.channel_name,
        )

    def as_of_recovery_end(self, end: BinlogStopPosition) -> ClientVisibleProperties:
        """Return a view of these server values for a point-in-time recovery, in which the binlog files and GTID sets
        stop at the position `end`.
        """
        return _PointInTimeServerProperties(self, end)

    async def binlog_events(
        self, file: str, position: int, offset: int, limit: int | None, *, unpacks: bool = False
    ) -> BinlogEventPages | None:
        """Begin to list a file's events, with the file names that this client sees."""
        return await open_binlog_events(
            self._relay,
            file,
            position,
            offset,
            limit,
            unpacks=unpacks,
            name_files=self._name_files_for_client,
            is_closed_at_source=self.is_closed_at_source,
        )

    def _name_files_for_client(self, event: BinlogEventRow, file: FileRow) -> BinlogEventRow:
        log, info = self.log, event.info
        if event.event_type == "Rotate" and info:
            name, _, position = info.rpartition(";")
            info = f"{log.get_name_after(file, name)};{position}"
        return replace(event, file=log.get_name(file), info=info)


class _PointInTimeServerProperties(ClientVisibleProperties):
    """The server values shown to a restored server during a point-in-time recovery, in which the binlog files and GTID
    sets stop at the position `end`.

    All other values are those of `live`. Semi-sync is not offered, because no commit may wait for such a server.
    """

    def __init__(self, live: ClientVisibleProperties, end: BinlogStopPosition) -> None:
        vars(self).update(vars(live))
        self.semi_sync = False
        self.source_nodes = tuple
        self._end = end

    @property
    def channels(self) -> Mapping[str, ClientVisibleProperties]:
        return {self.channel_name: self}

    def gtid_executed(self) -> str:
        return str(self._end.executed)

    def gtid_binlog_pos(self) -> str:
        return str(MariadbGtidPosition.from_gtid_set(self._end.executed))

    def gtid_binlog_state(self) -> str:
        return format_gtid_binlog_state(self._end.executed, MariadbGtidPosition.from_gtid_set(self._end.executed))

    async def binlog_gtid_pos(self, file: str, position: int) -> str | None:
        row = self._state().find_file_by_name(file) if file else None
        end = self._end.ordinal, self._end.position
        if row is not None and (row.ordinal, position) > end:
            return None
        return await super().binlog_gtid_pos(file, position)

    def _served_state(self) -> ReadOnlyChannelState:
        return PointInTimeState(super()._served_state, self._end)

    def visible_position(self) -> tuple[str, int] | None:
        return self._end.file, self._end.position

    async def receiver(self) -> ReplicaStatusValues | None:
        await trio.lowlevel.checkpoint()
        return None

    async def binlog_events(
        self, file: str, position: int, offset: int, limit: int | None, *, unpacks: bool = False
    ) -> BinlogEventPages | None:
        log = PointInTimeLog(self._relay, self._end)
        return await open_binlog_events(log, file, position, offset, limit, unpacks=unpacks)
