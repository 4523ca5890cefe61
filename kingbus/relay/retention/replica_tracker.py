"""Tracks which binlog files the replicas of all relay nodes still need, and implements the RPC by which the nodes
exchange that information.

The Raft leader makes this RPC regularly, and any node makes it after a replica has disconnected or a connector has
attached. This module must not depend on purge decisions.
"""

import json
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

import trio

from kingbus.base import log
from kingbus.base.errors import KingbusError
from kingbus.base.tasks import next_aligned_wakeup_time
from kingbus.relay.retention.connectors import Connector, choose_name
from kingbus.relay.retention.protocols import PurgeableChannel, find_channel_by_number
from kingbus.relay.retention.replica_needs import (
    ARCHIVER_PSEUDO_REPLICA_NAME,
    REFUSAL_BINLOG_PURGED,
    REPORT_NETWORK_DELAY_SECONDS,
    ReplicaDisconnect,
    ReplicaPositionTable,
    decode_retention_needs,
    encode_retention_needs,
)
from kingbus.relay.state.retention import OldestBinlogNeededByReplica
from kingbus.transport.transport import Transport

_log = log.get_logger("purger")

RETENTION_RPC_METHOD: Final = "retention"
RPC_TIMEOUT_SECONDS_MAX: Final = 5.0
"""The longest time to wait for other nodes' lists of replicas. The full time is used before a replication channel is
removed, to check that no replica still reads it.
"""
MEMBER_REPLY_TIMEOUT_SECONDS: Final = 1.0
"""The default timeout for asking the other nodes which binlog files their replicas need."""
MEMBER_RETENTION_POLL_SECONDS: Final = 0.5
"""While new transactions arrive, the Raft leader waits this many seconds between asking the other nodes for their
replicas' positions and their disk space. Each such RPC opens a connection.
"""
IDLE_MEMBER_POLL_SECONDS: Final = 5.0
"""While no new transactions arrive, the Raft leader waits this many seconds between asking the other nodes for their
replicas' positions and their disk space.
"""
SOURCE_REFUSAL_MEMORY_SECONDS: Final = 60.0
"""For how many seconds the relay remembers that it refused the current source server as a replica.
If the source changes within this time, the refusal is reported to the operator: during the switchover the old source
was attached too early, and its replication has stopped.
"""
REPLICA_COUNTS_AS_CONNECTED_SECONDS: Final = 5.0
"""A replica counts as connected if some node has seen it within this many seconds. A manual purge keeps the binlog
files of such replicas, after asking all nodes for current positions.
"""


class UnknownReplicaError(KingbusError):
    """The replica that an operator named has not been seen by any node of the relay cluster."""


class ReplicaStillAttachedError(KingbusError):
    """The cluster refuses to stop keeping binlog files for a replica, because that replica is still connected to a
    relay node.
    """


@dataclass(eq=False, kw_only=True)
class ReplicaTracker:
    """Tracks the oldest binlog file that each replica needs, by exchanging replica positions with all other relay
    nodes.

    `answered` is called with each node's reply, which also reports its disk space limit. `announce` returns further
    fields for each request. `BinlogPurger` describes the other arguments.
    """

    transport: Transport
    others: Callable[[], Sequence[int]]
    channels: Callable[[], Iterable[PurgeableChannel]]
    unseen_seconds: float
    answered: Callable[[int, Mapping[str, Any]], None]
    announce: Callable[[], Mapping[str, Any]] = dict

    def __post_init__(self) -> None:
        self._needs = ReplicaPositionTable(trio.current_time)
        # This flag says whether the other nodes have yet to be told of a disconnect, or of a connector's name.
        self._has_news = False
        self._telling = trio.Lock()
        self.save: Callable[[Sequence[OldestBinlogNeededByReplica]], Awaitable[None]] | None = None
        """Writes the list to this node's disk, so that a restart does not undo an operator's change."""

    def list_retention_needs(self) -> Sequence[OldestBinlogNeededByReplica]:
        """Return the oldest binlog file that each known replica still needs, as last recorded, without asking the other
        nodes.
        """
        return self._needs.list_unforgotten_replicas()

    def exchange_replica_table(self, theirs: object) -> object:
        """Merge another node's list of replicas and the binlog files that they need (`theirs`) into this node's list.
        Return the combined list, ready for JSON, as the reply to that node.
        """
        self._merge_reported_retention_needs(theirs)
        self.record_connected_replica_positions()
        return encode_retention_needs(self._needs.list_all_replicas())

    async def run(self) -> None:
        """Keep telling the other nodes which replicas have left this node and which connectors have come."""
        while True:
            await trio.sleep_until(next_aligned_wakeup_time(MEMBER_RETENTION_POLL_SECONDS))
            self._record_disconnects()
            self._check_new_connectors()
            if self._has_news:
                await self.report_replica_disconnects()

    def _check_new_connectors(self) -> None:
        """Name the connectors that have just attached, and soon after have the other nodes asked about those names."""
        now = trio.current_time()
        attached = [each for channel in self.channels() for each in channel.connectors()]
        due = [each for each in attached if each.connector.take_due_check(now)]
        if due or any(each.connector.named_at is None for each in attached):
            self.record_connected_replica_positions()
        self._has_news |= bool(due)

    async def report_replica_disconnects(self) -> None:
        """Tell all other relay nodes which replicas have disconnected from this node, and at which binlog file. After a
        short connection, the other nodes may not know those replicas at all.
        """
        async with self._telling:
            self._record_disconnects()
            if self._has_news:
                self._has_news = False
                await self.exchange_with_all_members()

    def prune_replicas_and_dumps(self) -> None:
        """Disconnect replicas that are stalled in purged binlog files, and stop tracking replicas that have become the
        source or have not been seen for too long.
        """
        self.record_connected_replica_positions()
        for each in self.channels():
            each.end_dumps_in_purged_files()
        self._forget_promoted_replicas()
        self._needs.drop_stale_replicas(
            unseen_seconds=self.unseen_seconds, channels={each.number for each in self.channels()}
        )

    def _forget_promoted_replicas(self) -> None:
        """Stop tracking any former replica that has become the source, so that it is not reported as missing and no
        binlog files are kept for it.
        """
        sources = {
            (source.source_uuid, each.number): each.state.files[-1].first_index
            for each in self.channels()
            if (source := each.state.source) is not None and each.state.files
        }
        for need in self._needs.list_unforgotten_replicas():
            index = sources.get((need.replica, need.channel))
            seconds = SOURCE_REFUSAL_MEMORY_SECONDS if need.dump_refusal_reason else 2 * IDLE_MEMBER_POLL_SECONDS
            if index is not None and need.seen_seconds_ago > seconds:
                # Date the "forgotten" flag just after the replica was last seen, not now. This node may lag, and a
                # newer sighting of that server as a replica on another node must override the flag.
                ago = need.seen_seconds_ago - 2 * MEMBER_RETENTION_POLL_SECONDS
                self._needs.forget_replica(need.replica, index, need.channel, seconds_ago=ago)

    async def exchange_with_all_members(self, seconds_max: float = MEMBER_REPLY_TIMEOUT_SECONDS) -> None:
        """Send every other relay node this node's list of replicas and the binlog files that they need, and merge the
        lists in the replies. Wait at most `seconds_max`.
        """
        others = self.others()
        if not others:
            return
        body = json.dumps(
            {"replicas": encode_retention_needs(self._needs.list_all_replicas()), **self.announce()}
        ).encode()
        with trio.move_on_after(seconds_max):
            async with trio.open_nursery() as nursery:
                for member_id in others:
                    nursery.start_soon(self._exchange_with_member, member_id, body)

    async def _exchange_with_member(self, member_id: int, body: bytes) -> None:
        try:
            reply = await self.transport.call(
                member_id, RETENTION_RPC_METHOD, body, timeout=RPC_TIMEOUT_SECONDS_MAX, repeatable=True
            )
            if reply.status != 200:
                return
            answer = json.loads(reply.body)
            self.answered(member_id, answer)
            self._merge_reported_retention_needs(answer["replicas"])
        except (KingbusError, ValueError, KeyError, TypeError) as error:
            _log.debug(
                "a member did not report what it needs: its oldest log index and its replicas' binlog files",
                member=f"{member_id:x}",
                why=error,
            )

    def list_replicas_to_save(self) -> list[OldestBinlogNeededByReplica]:
        """Return the known replicas and the binlog files that they need, to be saved to disk across a restart. The
        archive's entry is left out, because the archive reports its position again by itself.
        """
        return [each for each in self._needs.list_all_replicas() if each.replica != ARCHIVER_PSEUDO_REPLICA_NAME]

    def restore_saved_replica_positions(self, table: Iterable[OldestBinlogNeededByReplica]) -> None:
        """Load the list of replicas and their needed binlog files that was saved to disk before this node restarted."""
        self._needs.merge_reported_positions(table)

    def _merge_reported_retention_needs(self, needs: Any) -> None:
        numbers = {each.number for each in self.channels()}
        reported = [need for need in decode_retention_needs(needs) if need.channel in numbers]
        self._needs.merge_reported_positions(reported)
        for channel in self.channels():
            self._give_back_names(channel, reported)

    def _give_back_names(self, channel: PurgeableChannel, reported: Sequence[OldestBinlogNeededByReplica]) -> None:
        """Rename the connectors of this node whose names turn out to belong to connectors at other nodes."""
        now, delay = trio.current_time(), REPORT_NETWORK_DELAY_SECONDS
        by_name = {each.replica: each for each in reported if each.last_dump and each.channel == channel.number}
        attached = list(channel.connectors()) if by_name else []
        for connector, host, file in attached:
            other = by_name.get(connector.name)
            if other is None or not connector.must_give_back(other, now=now, delay=delay):
                continue
            # Date the other's record now, so that it replaces what this node has reported under that name.
            self._needs.record_attached_replica(other.replica, other.index, other.channel, other.host, other.last_dump)
            running = {name for name, each in by_name.items() if connector.has_run_beside(each, now=now, delay=delay)}
            row = channel.state.find_file_by_name(file)
            index = row.first_index if row else 0
            self._name_connector(channel, connector, _list_names_in_use(channel) | running, host, index)
            if row is not None:
                self._needs.record_attached_replica(connector.name, index, channel.number, host, connector.dump)
            self._has_news = True

    def _name_connector(
        self, channel: PurgeableChannel, connector: Connector, in_use: set[str], host: str, index: int
    ) -> None:
        records = self._needs.list_possible_records(connector, channel.number)
        connector.name = choose_name(connector, records, in_use=in_use, host=host, index=index)
        if connector.named_at is None:
            connector.named_at = trio.current_time()

    def record_connected_replica_positions(self) -> None:
        """Record which binlog file each replica connected to this node is reading now, so that the file is protected
        from purging.
        """
        self._record_disconnects()
        hosts = {uuid: host for each in self.channels() for uuid, host in each.replica_hosts()}
        for each in self.channels():
            connectors = self._record_connector_positions(each)
            for replica, file in each.attached():
                row = each.state.find_file_by_name(file)
                if replica and replica not in connectors and row is not None:
                    self._needs.record_attached_replica(replica, row.first_index, each.number, hosts.get(replica, ""))

    def _record_connector_positions(self, channel: PurgeableChannel) -> set[str]:
        """Record where this node's connectors are, naming the new ones first. Return their names."""
        in_use = _list_names_in_use(channel)
        for connector, host, file in channel.connectors():
            row = channel.state.find_file_by_name(file)
            if file and connector.named_at is None:
                self._name_connector(channel, connector, in_use, host, row.first_index if row else 0)
                in_use.add(connector.name)
            if row is not None:
                self._needs.record_attached_replica(
                    connector.name, row.first_index, channel.number, host, connector.dump
                )
        return in_use

    def _record_disconnects(self) -> None:
        for channel in self.channels():
            if departures := channel.pop_replica_disconnects():
                in_use = _list_names_in_use(channel)
                for departure in departures:
                    self._record_disconnect(channel, departure, in_use)

    def _record_disconnect(self, channel: PurgeableChannel, left: ReplicaDisconnect, in_use: set[str]) -> None:
        state = channel.state
        row = state.find_file_by_name(left.file)
        index = None if row is None else row.first_index
        connector = left.connector
        if connector is not None and connector.named_at is None:
            self._name_connector(channel, connector, set() if connector.is_replaced else in_use, left.host, index or 0)
        name = left.replica if connector is None else connector.name
        if connector is not None and connector.is_replaced and name in in_use:
            return  # The connector is back already, and this end of its old dump would look like a second connector.
        if left.refusal:
            known = self._needs.get_needed_log_index(name, channel.number)
            if known is None and index is None and not left.is_server:
                # Do not track a refused client that is not a database server, because it may invent a UUID for each
                # attempt and never return.
                return
            if left.refusal == REFUSAL_BINLOG_PURGED:
                # The replica needs purged binlog files. Record that as Raft log index 0.
                index = 0
            elif index is None:
                newest = state.files[-1].first_index if state.files else 0
                index = newest if known is None else known
        if name and index is not None:
            need = OldestBinlogNeededByReplica(
                replica=name,
                index=index,
                seen_seconds_ago=left.disconnected_seconds_ago,
                channel=channel.number,
                host=left.host,
                dump_refusal_reason=left.refusal,
                is_connector=not left.is_server,
                last_dump=connector.dump if connector else None,
            )
            self._needs.record_replica_disconnect(need)
            self._has_news = True

    async def forget_replica(self, replica: str, *, channel: int = 0) -> None:
        """Stop keeping binlog files for a replica that will not return.

        Raises UnknownReplicaError or ReplicaStillAttachedError.
        """
        self.record_connected_replica_positions()
        await self.exchange_with_all_members()
        known = [each for each in self._needs.list_unforgotten_replicas() if each.channel == channel]
        need = _find_replica(known, replica)
        if need is None or replica == ARCHIVER_PSEUDO_REPLICA_NAME:
            raise UnknownReplicaError(
                f"no replica {replica} has been seen by any node of the cluster",
                hint="give its UUID or its whole name from `kingbus status`, such as 'server id 77 of cdc'",
            )
        if need.seen_seconds_ago <= REPLICA_COUNTS_AS_CONNECTED_SECONDS and not need.dump_refusal_reason:
            raise ReplicaStillAttachedError(
                f"replica {replica} is attached to a relay node, or was a moment ago, so it cannot be forgotten",
                hint="Stop the connector, and try again in a few seconds"
                if need.is_connector
                else "On the replica: STOP REPLICA; RESET REPLICA ALL",
            )
        files = find_channel_by_number(self.channels(), channel).state.files
        self._needs.forget_replica(need.replica, files[-1].first_index if files else 0, channel)
        await self.exchange_with_all_members()
        if self.save is not None:
            await self.save(self.list_replicas_to_save())

    def get_recently_connected_replicas(self, channel: int = 0) -> set[str]:
        """Return the UUIDs of the replicas that were connected to this replication channel on any relay node within the
        last few seconds, without asking the other nodes again.
        """
        self.record_connected_replica_positions()
        return {
            need.replica
            for need in self._needs.list_unforgotten_replicas()
            if need.channel == channel
            and need.seen_seconds_ago <= 2 * IDLE_MEMBER_POLL_SECONDS
            and not need.dump_refusal_reason
        }

    async def fetch_attached_replicas(self, channel: int) -> Sequence[str]:
        """Ask all relay nodes, and return the UUIDs of the replicas that are connected to the replication `channel`
        right now.
        """
        began = trio.current_time()
        self.record_connected_replica_positions()
        await self.exchange_with_all_members(RPC_TIMEOUT_SECONDS_MAX)
        needs = self._needs.list_unforgotten_replicas()
        seconds = trio.current_time() - began
        return [
            need.replica
            for need in needs
            if need.channel == channel and need.seen_seconds_ago <= seconds and not need.dump_refusal_reason
        ]


def _list_names_in_use(channel: PurgeableChannel) -> set[str]:
    return {each.connector.name for each in channel.connectors() if each.connector.named_at is not None}


def _find_replica(known: Sequence[OldestBinlogNeededByReplica], name: str) -> OldestBinlogNeededByReplica | None:
    """Find a replica by its name or UUID, or the only connector with a `server id N`."""
    if named := [each for each in known if name in {each.replica, each.shown_name}]:
        return max(named, key=lambda each: each.seen_seconds_ago)
    with_id = [each for each in known if each.replica.startswith(f"{name} of ")]
    return with_id[0] if len(with_id) == 1 else None
