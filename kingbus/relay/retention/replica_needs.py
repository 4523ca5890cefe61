"""Tracks the oldest binlog file that each replica still needs, from where any relay node last saw it.

Each node keeps a list by replica name, and when lists are merged, the newest observation wins. The Raft leader collects
and redistributes the lists, so a restart or a change of leader loses nothing. Each node also saves its list to a file,
in case all nodes restart.

A replica that an operator has told the cluster to forget, or that got error 1236, stays listed with a flag, so that
other nodes learn of it. This module must not depend on how the list is sent, stored or used.

A replica's disconnect tells which binlog file it had reached, and whether it got an error that stops its replication.
"""

import math
from collections import Counter
from collections.abc import Callable, Container, Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Final

from kingbus.base.log import get_logger
from kingbus.base.texts import escape_and_truncate
from kingbus.mysql.protocol.errors import DumpStopReason, MySQLError
from kingbus.relay.retention.connectors import Connector, list_lookup_keys
from kingbus.relay.state.retention import ConnectorDump, OldestBinlogNeededByReplica

_log = get_logger("purger")

TRACKED_REPLICAS_MAX: Final = 3000
"""The maximum number of replicas whose binlog positions are tracked. The limit keeps clients with invented UUIDs from
filling the memory, and lets the whole list fit into one RPC.
"""

ARCHIVER_PSEUDO_REPLICA_NAME: Final = "archive"
"""The pseudo replica name under which the binlog archiver's position is tracked, so that files not yet archived are
protected from purging like those that a replica needs.
"""
STALE_REPORT_MARGIN_SECONDS: Final = 10.0
"""Nodes exchange how many seconds ago they saw each replica, so network delays make a relayed sighting look slightly
newer than it is. A sighting must be newer by more than this margin before it overrides the record that a replica was
forgotten or refused.
"""
REPORT_NETWORK_DELAY_SECONDS: Final = 0.5
"""The allowance for network delays in other nodes' reports that a replica was connected. The time at which a replica
got error 1236 is moved forward by this much, so that such a stale report does not override the error.
"""
REPLICA_HOST_CHARACTERS_MAX: Final = 60
"""The maximum length of a replica's host name, which is MySQL's limit before 8.0.17."""

REFUSAL_BINLOG_PURGED: Final = "purged"
REFUSAL_REPLICA_AHEAD: Final = "ahead"
REFUSAL_OTHER: Final = "other"
REFUSAL_BEFORE_START: Final = "early"
REPLICA_REFUSAL_REASONS: Final = ("", REFUSAL_BINLOG_PURGED, REFUSAL_REPLICA_AHEAD, REFUSAL_OTHER, REFUSAL_BEFORE_START)
"""The reasons for which a replica was stopped with error 1236, with "" for none. Relay nodes exchange indexes into this
tuple, so only append to it.
"""

_FATAL_BINLOG_ERROR_CODE: Final = 1236
_REFUSAL_BY_DUMP_STOP: Final = {
    DumpStopReason.PURGED: REFUSAL_BINLOG_PURGED,
    DumpStopReason.PURGED_MEANWHILE: REFUSAL_BINLOG_PURGED,
    DumpStopReason.BEFORE_START: REFUSAL_BEFORE_START,
    DumpStopReason.GAP_REACHED: REFUSAL_BINLOG_PURGED,
    DumpStopReason.REPLICA_AHEAD: REFUSAL_REPLICA_AHEAD,
    DumpStopReason.SHARED_NAME: REFUSAL_OTHER,
    DumpStopReason.READER_STOP: REFUSAL_OTHER,
    None: REFUSAL_OTHER,
}


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaDisconnect:
    """Describes how a replica's last binlog stream from this node ended.

    `file` is empty if the replica was sent nothing, and `refusal` is empty unless it got error
    1236. `is_server` says that the replica is a MySQL or MariaDB server, and not another program. For a
    `connector`, the tracker may choose another name than `replica`.
    """

    replica: str
    host: str
    file: str
    disconnected_seconds_ago: float = 0.0
    refusal: str = ""
    is_server: bool = False
    connector: Connector | None = None


def classify_replica_refusal(error: MySQLError) -> str:
    """Return why a replica was stopped with error 1236, as one of `REPLICA_REFUSAL_REASONS`. Return "" for any other
    error, after which the replica reconnects by itself.
    """
    return _REFUSAL_BY_DUMP_STOP[error.stop] if error.code == _FATAL_BINLOG_ERROR_CODE else ""


@dataclass(slots=True)
class _ReplicaObservation:
    index: int  # The Raft log index at which the replica's current binlog file begins.
    last_seen_time: float
    host: str = ""
    is_no_longer_tracked: bool = False
    dump_refusal_reason: str = ""
    is_connector: bool = False
    last_dump: ConnectorDump | None = None


class ReplicaPositionTable:
    """Records the binlog file that each replica was last seen reading on any relay node, to protect that file from
    purging. `clock` is monotonic, so nodes exchange the age of an observation and not its time.
    """

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        # The latest known binlog file and state of each replica, keyed by its name and replication channel number.
        self._sights: dict[tuple[str, int], _ReplicaObservation] = {}
        # The keys of `_sights`, also of former ones, by lookup key. It is built when a connector needs it.
        self._index: dict[str, set[tuple[str, int]]] | None = None

    def record_attached_replica(
        self, replica: str, index: int, channel: int = 0, host: str = "", dump: ConnectorDump | None = None
    ) -> None:
        """Record that a replica is connected to this node now, and is reading the binlog file that begins at the Raft
        log index `index`. `dump` is given for a connector.
        """
        sight = _ReplicaObservation(index, self._clock(), _sanitize_host(host), last_dump=dump)
        self._store_observation((replica, channel), sight)

    def record_replica_disconnect(self, need: OldestBinlogNeededByReplica) -> None:
        """Record that a replica has disconnected from this node, with the binlog file that it still needs and any error
        that stopped it. The record is ignored if some node has seen the replica more recently.
        """
        key, now = (need.replica, need.channel), self._clock()
        known, seen_at = self._sights.get(key), now - need.seen_seconds_ago
        # If the replica was stopped with error 1236, date this record slightly later, so that delayed reports from
        # other nodes that it was still connected do not override it.
        if need.dump_refusal_reason:
            seen_at = min(now, seen_at + REPORT_NETWORK_DELAY_SECONDS)
        if known is None or seen_at >= known.last_seen_time:
            self._store_observation(
                key,
                _ReplicaObservation(
                    need.index,
                    seen_at,
                    _sanitize_host(need.host),
                    dump_refusal_reason=need.dump_refusal_reason,
                    is_connector=need.is_connector,
                    last_dump=need.last_dump,
                ),
            )

    def _add_to_index(self, key: tuple[str, int]) -> None:
        if self._index is not None:
            for each in list_lookup_keys(key[0], self._sights[key].last_dump):
                self._index.setdefault(each, set()).add(key)

    def list_possible_records(self, connector: Connector, channel: int) -> list[OldestBinlogNeededByReplica]:
        """List the unforgotten replicas that the connector may be."""
        if self._index is None:
            self._index = {}
            for key in self._sights:
                self._add_to_index(key)
        keys = {key for each in connector.lookup_keys for key in self._index.get(each, ()) if key in self._sights}
        now = self._clock()
        return [
            _describe_observation(key, sight, now)
            for key, sight in ((key, self._sights[key]) for key in sorted(keys))
            if key[1] == channel and not sight.is_no_longer_tracked and connector.may_own(key[0], sight.last_dump)
        ]

    def get_needed_log_index(self, replica: str, channel: int) -> int | None:
        """Return the Raft log index at which the oldest binlog file that `replica` needs begins, or None if the replica
        is unknown or no longer tracked.
        """
        known = self._sights.get((replica, channel))
        return None if known is None or known.is_no_longer_tracked else known.index

    def merge_reported_positions(self, reported: Iterable[OldestBinlogNeededByReplica]) -> None:
        """Merge the replica positions that another node has reported, keeping the newest observation of
        each replica.
        """
        now = self._clock()
        for need in reported:
            key = need.replica, need.channel
            known = self._sights.get(key)
            seen_at = now - max(0.0, need.seen_seconds_ago)
            # If the replica is flagged here as forgotten or refused, accept an unflagged report only if it is clearly
            # newer.
            may_be_stale = known is not None and is_forgotten_or_refused(known) and not is_forgotten_or_refused(need)
            margin = STALE_REPORT_MARGIN_SECONDS if may_be_stale else 0
            if known is None or seen_at - margin > known.last_seen_time:
                sight = _ReplicaObservation(
                    need.index,
                    seen_at,
                    need.host,
                    need.is_no_longer_tracked,
                    need.dump_refusal_reason,
                    is_connector=need.is_connector,
                    last_dump=need.last_dump,
                )
                self._store_observation(key, sight)

    def forget_replica(self, replica: str, index: int, channel: int = 0, *, seconds_ago: float = 0.0) -> None:
        """Stop protecting binlog files for a replica that is gone or has become the source, until it connects again.

        The replica stays listed with a flag, so that the other nodes learn of this.
        """
        sight = _ReplicaObservation(index, self._clock() - seconds_ago, is_no_longer_tracked=True)
        self._store_observation((replica, channel), sight)

    def _store_observation(self, key: tuple[str, int], sight: _ReplicaObservation) -> None:
        if (known := self._sights.get(key)) is not None:
            sight.is_connector |= known.is_connector
            sight.last_dump = sight.last_dump or known.last_dump
        sight.is_connector |= sight.last_dump is not None
        self._sights[key] = sight
        self._add_to_index(key)
        if len(self._sights) > 2 * TRACKED_REPLICAS_MAX:
            self._drop_excess_replicas()

    def _drop_excess_replicas(self) -> None:
        """Shrink the table of known replicas to TRACKED_REPLICAS_MAX, so that as many different binlog files as
        possible still have a replica that protects them from purging.

        One replica is enough to protect a file. So the most recently seen replica of every file is kept first, then the
        second most recent, and so on.
        """
        if len(self._sights) <= TRACKED_REPLICAS_MAX:
            return
        at_file: Counter[tuple[int, int]] = Counter()
        ranks = {}
        for key, sight in sorted(self._sights.items(), key=lambda each: -each[1].last_seen_time):
            file = key[1], sight.index
            ranks[key] = at_file[file]
            at_file[file] += 1
        kept = sorted(ranks, key=ranks.__getitem__)[:TRACKED_REPLICAS_MAX]
        self._sights = {key: self._sights[key] for key in kept}
        self._index = None

    def drop_stale_replicas(self, *, unseen_seconds: float, channels: Container[int]) -> None:
        """Stop tracking the binlog positions of replicas that no node has seen for `unseen_seconds`, or whose
        replication channel number is not in `channels`.
        """
        oldest = self._clock() - unseen_seconds
        self._sights = {
            key: sight for key, sight in self._sights.items() if sight.last_seen_time >= oldest and key[1] in channels
        }
        self._index = None

    def list_unforgotten_replicas(self) -> list[OldestBinlogNeededByReplica]:
        """List the position of each replica for which binlog files are kept, ordered by UUID."""
        return [each for each in self.list_all_replicas() if not each.is_no_longer_tracked]

    def list_all_replicas(self) -> list[OldestBinlogNeededByReplica]:
        """List every known replica with the binlog file that it needs, ordered by UUID, for sending to other nodes.
        Replicas flagged as forgotten are included, so that the other nodes forget them too.
        """
        self._drop_excess_replicas()
        now = self._clock()
        return [_describe_observation(key, sight, now) for key, sight in sorted(self._sights.items())]


def _describe_observation(key: tuple[str, int], sight: _ReplicaObservation, now: float) -> OldestBinlogNeededByReplica:
    return OldestBinlogNeededByReplica(
        replica=key[0],
        index=sight.index,
        seen_seconds_ago=now - sight.last_seen_time,
        channel=key[1],
        host=sight.host,
        is_no_longer_tracked=sight.is_no_longer_tracked,
        dump_refusal_reason=sight.dump_refusal_reason,
        is_connector=sight.is_connector,
        last_dump=sight.last_dump,
    )


def _sanitize_host(host: str) -> str:
    """Truncate a replica's host name and replace its non-ASCII characters, which take six bytes each in JSON, so that
    the list of all replicas fits into one RPC between nodes.
    """
    return host[:REPLICA_HOST_CHARACTERS_MAX].encode("ascii", "replace").decode()


def is_forgotten_or_refused(entry: OldestBinlogNeededByReplica | _ReplicaObservation) -> bool:
    """Return whether a replica's record says that no files need be kept for it, or that it was refused with
    error 1236.
    """
    return entry.is_no_longer_tracked or bool(entry.dump_refusal_reason)


def encode_retention_needs(needs: Sequence[OldestBinlogNeededByReplica]) -> list[list[Any]]:
    """Convert the list of replicas and the binlog files that they need into compact lists for JSON.
    Trailing fields (channel, host, flags, last dump) are omitted if empty. Older versions ignore fields that they lack.
    """
    return [_encode_retention_need(each) for each in needs]


def _encode_retention_need(need: OldestBinlogNeededByReplica) -> list[Any]:
    found = [need.replica, need.index, round(need.seen_seconds_ago, 3)]
    dump = need.last_dump
    last = [
        need.channel,
        need.host,
        int(need.is_no_longer_tracked),
        REPLICA_REFUSAL_REASONS.index(need.dump_refusal_reason),
        int(need.is_connector),
        dump and [dump.id, dump.user, dump.uuid, *map(int, (dump.is_polling, dump.is_by_position, dump.needs_rows))],
    ]
    while last and not last[-1]:
        last.pop()
    return [*found, *last]


def decode_retention_needs(reported: Any) -> list[OldestBinlogNeededByReplica]:
    """Decode a JSON list of replicas and the binlog files that they still need, as `encode_retention_needs` produces
    it. Malformed items are skipped. Raises ValueError if `reported` is not a list.
    """
    if not isinstance(reported, list):
        raise ValueError("not a table of replicas")  # noqa: TRY004 - as all that came wrong
    needs = [need for each in reported[:TRACKED_REPLICAS_MAX] if (need := _decode_retention_need(each)) is not None]
    if left_out := min(len(reported), TRACKED_REPLICAS_MAX) - len(needs):
        _log.warning("malformed entries in a member's table of replicas", replicas=left_out)
    return needs


def _decode_retention_need(reported: Any) -> OldestBinlogNeededByReplica | None:
    try:
        replica, index, seconds, *rest = reported
        age = float(seconds)
        if not math.isfinite(age):
            return None
        return OldestBinlogNeededByReplica(
            replica=escape_and_truncate(str(replica)),
            index=int(index),
            seen_seconds_ago=age,
            channel=int(rest[0]) if rest else 0,
            host=escape_and_truncate(str(rest[1]), REPLICA_HOST_CHARACTERS_MAX) if len(rest) > 1 else "",
            is_no_longer_tracked=len(rest) > 2 and bool(rest[2]),
            dump_refusal_reason=_decode_dump_refusal_reason(int(rest[3])) if len(rest) > 3 else "",
            is_connector=len(rest) > 4 and bool(rest[4]),
            last_dump=_decode_connector_dump(*rest[5][:6]) if len(rest) > 5 and rest[5] else None,
        )
    except TypeError, ValueError, OverflowError, KeyError:
        return None


def _decode_connector_dump(
    number: Any, user: Any, uuid: Any, is_polling: Any, is_by_position: Any = 0, needs_rows: Any = 0
) -> ConnectorDump:
    return ConnectorDump(
        id=int(number),
        user=escape_and_truncate(str(user)),
        uuid=escape_and_truncate(str(uuid)),
        is_polling=bool(is_polling),
        is_by_position=bool(is_by_position),
        needs_rows=bool(needs_rows),
    )


def _decode_dump_refusal_reason(number: int) -> str:
    """Convert a number from another node into the reason for which a replica was stopped with error
    1236. An unknown number, from a newer kingbus version, gives REFUSAL_OTHER.
    """
    return REPLICA_REFUSAL_REASONS[number] if 0 <= number < len(REPLICA_REFUSAL_REASONS) else REFUSAL_OTHER
