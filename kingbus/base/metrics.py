"""Declares all Prometheus metrics of a kingbus node. Other modules update them.

The metrics have their own registry, so that only kingbus and process metrics are exported, and tests can read a single
sample with `value`. Names have the form `kingbus_<layer>_<what>_<unit>`, and counters end in `_total`. This module must
not import other kingbus packages.
"""

import contextlib
from collections.abc import Callable, Iterable

from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram, Metric, generate_latest
from prometheus_client.process_collector import ProcessCollector

PROMETHEUS_REGISTRY = CollectorRegistry()
ProcessCollector(registry=PROMETHEUS_REGISTRY)

PROMETHEUS_CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"


def _register_counter(name: str, text: str, labels: tuple[str, ...] = ()) -> Counter:
    return Counter(name, text, labels, registry=PROMETHEUS_REGISTRY)


class LockFreeCounter(Counter):
    """A Prometheus counter that avoids locking, for performance-critical code. Code on the event loop adds directly to
    `total`, and the increase is published at the next scrape.
    """

    total = 0
    _total_at_last_scrape = 0

    def collect(self) -> Iterable[Metric]:
        total = self.total
        added, self._total_at_last_scrape = total - self._total_at_last_scrape, total
        self.inc(added)
        return super().collect()


def _register_lock_free_counter(name: str, text: str) -> LockFreeCounter:
    return LockFreeCounter(name, text, registry=PROMETHEUS_REGISTRY)


def _register_gauge(name: str, text: str, labels: tuple[str, ...] = ()) -> Gauge:
    return Gauge(name, text, labels, registry=PROMETHEUS_REGISTRY)


# The following metrics describe the node's version, readiness, problems and event loop latency.
BUILD_INFO = _register_gauge("kingbus_build_info", "1, labelled with the program's version.", ("version",))
NODE_IS_READY = _register_gauge("kingbus_ready", "1 while /ready answers 200.")

PROBLEM_COUNT = _register_gauge(
    "kingbus_problem",
    "How many members, sources or replicas of the cluster have a problem, as this node sees it.",
    ("code", "severity"),
)
STATUS_SUMMARY_SEVERITY = _register_gauge(
    "kingbus_site_answer",
    "The severity of one summary line of kingbus status; `question` is primary, commits, "
    "successor or guards: 0 ok, 1 warning, 2 degraded, 3 down; -1 if the leader does not answer "
    "or the channel is only a relay. The label `answer` is a short text for people.",
    ("channel", "question", "answer"),
)

LOOP_ITERATION_SECONDS = Histogram(
    "kingbus_loop_turn_seconds",
    "Duration of event loop iterations that took 5 ms or more, during which the node handles nothing else.",
    buckets=(0.01, 0.02, 0.03, 0.04, 0.05, 0.075, 0.1, 0.15, 0.25, 0.5, 1),
    registry=PROMETHEUS_REGISTRY,
)
LOOP_ITERATION_LONGEST_SECONDS = _register_gauge(
    "kingbus_loop_turn_longest_seconds", "The longest iteration of the event loop since the node started."
)
CPU_WAIT_RATIO = _register_gauge(
    "kingbus_cpu_wait_ratio", "The share of the last 2 s for which the event loop could have run, but had no core."
)

# The following metrics describe the receiver, the task on the Raft leader that replicates binlog events from the source
# MySQL server.
SOURCE_EVENTS_RECEIVED_TOTAL = _register_counter("kingbus_receiver_events_total", "Events read from the source.")
SOURCE_BYTES_RECEIVED_TOTAL = _register_counter("kingbus_receiver_bytes_total", "Bytes read from the source.")
RECEIVER_BATCHES_PROPOSED_TOTAL = _register_counter("kingbus_receiver_batches_total", "Batches proposed.")
RECEIVER_SESSIONS_STARTED_TOTAL = _register_counter("kingbus_receiver_sessions_total", "Sessions begun.")
RECEIVER_CHECKSUM_MISMATCHES = _register_counter(
    "kingbus_receiver_checksum_mismatches_total", "Binlog events from the source whose CRC32 was wrong on arrival."
)
RECEIVER_OPEN_TRANSACTION_BYTES = _register_gauge(
    "kingbus_receiver_open_transaction_bytes",
    "Bytes received so far of the transaction that is still arriving from the source.",
)
RECEIVER_STATUS = _register_gauge(
    "kingbus_receiver_status",
    "1 for the current state of replication from the source, 0 for the other states.",
    ("status",),
)
RECEIVER_STATES = ("stopped", "connecting", "running", "error")
RECEIVER_LAST_EVENT_TIME = _register_gauge(
    "kingbus_receiver_last_event_timestamp_seconds", "Timestamp of the newest binlog event read from the source."
)
SOURCE_PROMOTION_TIME = _register_gauge(
    "kingbus_source_promotion_timestamp_seconds",
    "When the last promotion of a replica to source ended; the label `by` is guard or operator.",
    ("channel", "by"),
)
SOURCE_LAG_SECONDS = _register_gauge(
    "kingbus_source_lag_seconds",
    "How far the relay is behind a channel's source. Only on the leader, while the receiver runs.",
    ("channel",),
)
RECEIVER_SEMI_SYNC_ACTIVE = _register_gauge(
    "kingbus_receiver_semi_sync_active",
    "1 while the source uses semi-sync, so that this node acknowledges its transactions.",
)
RECEIVER_SPARE_CONNECTIONS = _register_gauge(
    "kingbus_receiver_spare_connections",
    "Idle connections that this node keeps to the source in case it becomes leader; with semi-sync, a voter keeps two.",
)
RECEIVER_SEMI_SYNC_ACK_REQUESTS = _register_counter(
    "kingbus_receiver_semi_sync_asked_total", "Transactions for which the source asked for an acknowledgement."
)
RECEIVER_SEMI_SYNC_ACKS = _register_counter(
    "kingbus_receiver_semi_sync_acks_total",
    "Semi-sync acknowledgements sent to the source; each covers all earlier transactions.",
)

# The following metrics describe replication from additional sources, with one `channel` label per named replication
# channel. The default channel uses the unlabelled `kingbus_receiver_*` metrics.
CHANNEL_RECEIVER_STATUS = _register_gauge(
    "kingbus_channel_receiver_status",
    "1 for the state that the receiver of a named channel is in, 0 for the others.",
    ("channel", "status"),
)
CHANNEL_RECEIVER_EVENTS = _register_counter(
    "kingbus_channel_receiver_events_total", "Events read from the source of a named channel.", ("channel",)
)
CHANNEL_RECEIVER_BYTES = _register_counter(
    "kingbus_channel_receiver_bytes_total", "Bytes read from the source of a named channel.", ("channel",)
)
CHANNEL_RECEIVER_BATCHES = _register_counter(
    "kingbus_channel_receiver_batches_total", "Batches of a named channel proposed.", ("channel",)
)
CHANNEL_RECEIVER_SESSIONS = _register_counter(
    "kingbus_channel_receiver_sessions_total", "Sessions of a named channel begun.", ("channel",)
)
CHANNEL_RECEIVER_CHECKSUM_MISMATCHES = _register_counter(
    "kingbus_channel_receiver_checksum_mismatches_total",
    "Events of a named channel whose CRC32 was wrong on arrival.",
    ("channel",),
)
CHANNEL_RECEIVER_OPEN_TRANSACTION_BYTES = _register_gauge(
    "kingbus_channel_receiver_open_transaction_bytes",
    "Bytes received so far of the transaction that is still arriving from a named channel's source.",
    ("channel",),
)
CHANNEL_RECEIVER_LAST_EVENT_TIME = _register_gauge(
    "kingbus_channel_receiver_last_event_timestamp_seconds",
    "Timestamp of the newest binlog event read from a named channel's source.",
    ("channel",),
)
CHANNEL_RECEIVER_SPARE_CONNECTIONS = _register_gauge(
    "kingbus_channel_receiver_spare_connections",
    "Spare connections of this node at the source of a named channel.",
    ("channel",),
)
CHANNEL_RECEIVER_SEMI_SYNC_ACTIVE = _register_gauge(
    "kingbus_channel_receiver_semi_sync_active", "1 while the source of a named channel uses semi-sync.", ("channel",)
)

CHANNEL_SEMI_SYNC_ACK_REQUESTS = _register_counter(
    "kingbus_channel_receiver_semi_sync_asked_total",
    "Transactions for which the source of a named channel asked for an acknowledgement.",
    ("channel",),
)
CHANNEL_RECEIVER_SEMI_SYNC_ACKS = _register_counter(
    "kingbus_channel_receiver_semi_sync_acks_total",
    "Acknowledgements sent to the source of a named channel.",
    ("channel",),
)

# These metrics describe this node's Raft state.
RAFT_TERM = _register_gauge("kingbus_raft_term", "Current term.")
RAFT_IS_LEADER = _register_gauge("kingbus_raft_is_leader", "1 on the leader.")
RAFT_HAS_LEADER = _register_gauge("kingbus_raft_has_leader", "1 while a leader is known.")
RAFT_COMMITTED_INDEX = _register_gauge("kingbus_raft_committed_index", "Last committed log index.")
RAFT_APPLIED_INDEX = _register_gauge("kingbus_raft_applied_index", "Last applied log index.")
RAFT_UNCOMMITTED_BYTES = _register_gauge("kingbus_raft_uncommitted_bytes", "Bytes proposed and not committed yet.")
RAFT_PROPOSALS_DROPPED = _register_counter(
    "kingbus_raft_proposals_dropped_total",
    "Raft proposals refused because too much data was uncommitted or there was no leader.",
)
COMMIT_STEPS_BY_PATH = _register_counter(
    "kingbus_commit_path_total",
    "How often each step of a commit took the fast path for small transactions "
    "(`steady`), and how often the general path.",
    ("step", "path"),
)

# The following metrics describe the disk usage and write latency of the Raft log's files and the index database.
RAFT_LOG_SEGMENTS_BYTES = _register_gauge("kingbus_storage_bytes", "Bytes held by log segments.")
CONFIGURED_RESERVE_DATA_SIZE_BYTES = _register_gauge("kingbus_storage_reserve_bytes", "Configured reserve-data-size.")
STORAGE_DISK_FULL = _register_gauge(
    "kingbus_storage_disk_full", "1 while the data directory's disk is full and this node stores no new transactions."
)
STORAGE_FSYNC_SECONDS = Histogram(
    "kingbus_storage_fsync_seconds",
    "Duration of one batched write to the Raft log, including its fdatasync.",
    buckets=(0.0002, 0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.25, 0.5, 1, 2.5),
    registry=PROMETHEUS_REGISTRY,
)

INDEX_DATABASE_BYTES = _register_gauge(
    "kingbus_storage_index_bytes",
    "Bytes of reserve-data-size used by the index database, or set aside for it if that is more.",
)

# These metrics describe the stored binlog files, and how soon they will be purged.
STORED_BINLOG_FILE_COUNT = _register_gauge("kingbus_binlog_files", "Binlog files held.")
OLDEST_BINLOG_FILE_INFO = _register_gauge(
    "kingbus_binlog_first_file", "Always 1; the label `file` names the oldest stored binlog file.", ("file",)
)
OLDEST_BINLOG_FILE_RAFT_INDEX = _register_gauge(
    "kingbus_binlog_first_index", "Raft log index at which the oldest stored binlog file begins."
)
BINLOG_OLDEST_FILE_AGE_SECONDS = _register_gauge(
    "kingbus_binlog_oldest_file_age_seconds",
    "Seconds since the relay received the start of its oldest stored binlog file.",
)
BINLOG_BYTES_UNTIL_PURGE = _register_gauge(
    "kingbus_binlog_bytes_until_purge",
    "Bytes of binlog that can still be stored before the oldest binlog file is purged.",
)
BINLOG_PURGES = _register_counter(
    "kingbus_binlog_purges_total", "Purges of binlog files that this node has proposed as leader.", ("reason",)
)
REPLICA_BYTES_UNTIL_CUT_OFF = _register_gauge(
    "kingbus_replica_bytes_until_cut_off",
    "Bytes of binlog that can still be stored before a binlog file that this replica needs is purged.",
    ("replica",),
)
REPLICA_LAST_DUMP_REFUSED = _register_gauge(
    "kingbus_replica_refused",
    "1 for a replica whose last dump ended with error 1236.",
    ("channel", "replica", "host", "reason"),
)
REPLICA_SECONDS_UNTIL_CUT_OFF = _register_gauge(
    "kingbus_replica_seconds_until_cut_off",
    "Seconds until a file this replica needs is purged, at the rate of the last ten minutes. "
    "Missing while nothing is written; 0 only once the file is purged.",
    ("channel", "replica", "host"),
)
REPLICA_LAG_SECONDS = _register_gauge(
    "kingbus_replica_lag_seconds",
    "Age of the oldest transaction that a replica connected here has not been sent; 0 if none.",
    ("channel", "replica", "host"),
)
REPLICA_UNACKNOWLEDGED_BYTES = _register_gauge(
    "kingbus_replica_unacknowledged_bytes",
    "Bytes of binlog that a semi-sync replica of this node has not acknowledged yet.",
    ("replica",),
)

CHANNEL_BINLOG_FILES = _register_gauge(
    "kingbus_channel_binlog_files", "Binlog files of a named channel held.", ("channel",)
)
CHANNEL_REPLICA_BYTES_UNTIL_CUT_OFF = _register_gauge(
    "kingbus_channel_replica_bytes_until_cut_off",
    "kingbus_replica_bytes_until_cut_off for a replica of a named channel.",
    ("channel", "replica"),
)
CHANNEL_REPLICA_UNACKNOWLEDGED_BYTES = _register_gauge(
    "kingbus_channel_replica_unacknowledged_bytes",
    "kingbus_replica_unacknowledged_bytes for a replica of a named channel.",
    ("channel", "replica"),
)

# The following metrics count the binlog data that this node has taken over from committed Raft log entries.
APPLIED_BINLOG_BYTES_TOTAL = _register_lock_free_counter(
    "kingbus_relay_bytes_total", "Bytes of binlog data applied from the Raft log."
)
UNSUMMARIZED_BINLOG_BYTES = _register_gauge(
    "kingbus_unnoted_bytes",
    "Bytes of binlog that have no summary records in the index yet, and so are slower to read and search.",
)

# These metrics describe the binlog dumps that are sent to replicas.
RUNNING_BINLOG_DUMP_COUNT = _register_gauge("kingbus_dump_clients", "Binlog dumps running.")
BINLOG_DUMP_SENT_BYTES_TOTAL = _register_lock_free_counter("kingbus_dump_bytes_total", "Bytes sent by binlog dumps.")
DUMP_FILE_BYTES = _register_counter(
    "kingbus_dump_file_bytes_total",
    "The part of kingbus_dump_bytes_total that was sent to replicas unchanged from the log's files.",
)
DUMP_SEMI_SYNC_CLIENTS = _register_gauge("kingbus_dump_semi_sync_clients", "Semi-sync replicas of all channels.")
DUMP_SEMI_SYNC_ACKS = _register_counter("kingbus_dump_semi_sync_acks_total", "Acknowledgements received from replicas.")
BINLOG_DUMPS_REFUSED_TOTAL = _register_counter(
    "kingbus_dump_refused_total", "Binlog dump requests of replicas that were refused with an error."
)
OPEN_REPLICA_PORT_CONNECTIONS = _register_gauge("kingbus_server_connections", "Open replica-facing connections.")
CONNECTIONS_REFUSED = _register_counter(
    "kingbus_connections_refused_total", "Connections refused because too many were open.", ("port",)
)
HTTP_TLS_CONNECTIONS_REFUSED = _register_counter(
    "kingbus_tls_refused_total",
    "Connections to the admin API and the metrics that ended without a TLS handshake.",
    ("port",),
)
SERVER_LOGIN_FAILURES = _register_counter("kingbus_server_login_failures_total", "Refused logins.")
SERVER_LOGINS_DELAYED = _register_counter(
    "kingbus_server_logins_delayed_total", "Logins answered late, because their address failed repeatedly."
)

# The following metrics describe this node's connections to other cluster members. The `peer` label is the other
# member's name or id.
PEER_RTT_SECONDS = _register_gauge("kingbus_peer_rtt_seconds", "Round trip to a peer.", ("peer",))
PEER_MESSAGES_DROPPED_TOTAL = _register_counter(
    "kingbus_peer_dropped_total",
    "Messages to a peer that were dropped because the send queue was full or the connection was lost.",
    ("peer",),
)
PEER_CLOCK_DIFFERENCE_SECONDS = _register_gauge(
    "kingbus_peer_clock_difference_seconds", "A peer's wall clock minus this node's.", ("peer",)
)
PEER_TLS_REQUIRED = _register_gauge("kingbus_peer_tls_required", "1 if members are let in only with certificates.")
PEER_CONNECTED = _register_gauge("kingbus_peer_connected", "1 while a peer is connected.", ("peer",))

# The following metrics describe the binlog archive, a copy of the binlog files in S3 or in a directory outside the
# cluster.
ARCHIVE_FILES_AWAITING_UPLOAD = _register_gauge(
    "kingbus_archive_files_behind",
    "Completed binlog files that are stored but not archived yet. NaN until the node has read the archive.",
)
ARCHIVE_LAST_SUCCESS_TIMESTAMP = _register_gauge(
    "kingbus_archive_last_success_timestamp_seconds", "When this node last archived a file."
)
ARCHIVE_RECOVERABLE_UNTIL = _register_gauge(
    "kingbus_archive_recoverable_until_timestamp_seconds",
    "Time up to which all of the source's transactions are in the archive.",
)
ARCHIVE_ERRORS = _register_counter("kingbus_archive_errors_total", "Failed attempts to use the archive.")
ARCHIVE_UPLOADED_BYTES_TOTAL = _register_counter("kingbus_archive_bytes_total", "Bytes sent to the archive.")
ARCHIVE_DELETED_FILES = _register_counter(
    "kingbus_archive_deleted_files_total", "Binlog files deleted from the archive because of its age or size limit."
)
ARCHIVE_READ_BYTES = _register_counter(
    "kingbus_archive_read_bytes_total", "Bytes of binlog files read from the archive to serve replicas."
)

# These metrics describe the certificates that this node presents to clients, peers and sources.
CERTIFICATE_EXPIRY = _register_gauge(
    "kingbus_certificate_expiry_timestamp_seconds",
    "When a certificate in use expires; `file` is empty for one that the cluster renews itself.",
    ("use", "file"),
)
CERTIFICATE_PROBLEM = _register_gauge(
    "kingbus_certificate_problem",
    "1 while a certificate, or the files that should replace it, cannot be used.",
    ("use", "file"),
)

# This metric counts the requests to the admin API.
ADMIN_REQUESTS = _register_counter("kingbus_admin_requests_total", "Admin requests answered.", ("method", "status"))


class ReceiverMetrics:
    """The Prometheus metrics of the task that pulls binlogs from one channel's source. Named channels use metrics with
    a `channel` label; the default channel's metrics have no such label.
    """

    def __init__(self, channel: str = "") -> None:
        # Create all labelled time series now instead of on first use. Otherwise a replication task that is still
        # shutting down could recreate a series after `remove_channel_metrics` has deleted it.
        self._statuses = {
            each: CHANNEL_RECEIVER_STATUS.labels(channel, each) if channel else RECEIVER_STATUS.labels(each)
            for each in RECEIVER_STATES
        }
        if not channel:
            self.events, self.bytes = SOURCE_EVENTS_RECEIVED_TOTAL, SOURCE_BYTES_RECEIVED_TOTAL
            self.batches, self.sessions = (RECEIVER_BATCHES_PROPOSED_TOTAL, RECEIVER_SESSIONS_STARTED_TOTAL)
            self.checksum_mismatches = RECEIVER_CHECKSUM_MISMATCHES
            self.open_transaction_bytes = RECEIVER_OPEN_TRANSACTION_BYTES
            self.last_event_time = RECEIVER_LAST_EVENT_TIME
            self.semi_sync_active = RECEIVER_SEMI_SYNC_ACTIVE
            self.spare_connections = RECEIVER_SPARE_CONNECTIONS
            self.semi_sync_asked = RECEIVER_SEMI_SYNC_ACK_REQUESTS
            self.semi_sync_acks = RECEIVER_SEMI_SYNC_ACKS
            return
        self.events = CHANNEL_RECEIVER_EVENTS.labels(channel)
        self.bytes = CHANNEL_RECEIVER_BYTES.labels(channel)
        self.batches = CHANNEL_RECEIVER_BATCHES.labels(channel)
        self.sessions = CHANNEL_RECEIVER_SESSIONS.labels(channel)
        self.checksum_mismatches = CHANNEL_RECEIVER_CHECKSUM_MISMATCHES.labels(channel)
        self.open_transaction_bytes = CHANNEL_RECEIVER_OPEN_TRANSACTION_BYTES.labels(channel)
        self.last_event_time = CHANNEL_RECEIVER_LAST_EVENT_TIME.labels(channel)
        self.semi_sync_active = CHANNEL_RECEIVER_SEMI_SYNC_ACTIVE.labels(channel)
        self.spare_connections = CHANNEL_RECEIVER_SPARE_CONNECTIONS.labels(channel)
        self.semi_sync_asked = CHANNEL_SEMI_SYNC_ACK_REQUESTS.labels(channel)
        self.semi_sync_acks = CHANNEL_RECEIVER_SEMI_SYNC_ACKS.labels(channel)

    def status(self, status: str) -> Gauge:
        """Return the Prometheus gauge that is 1 while replication from the source has this `status`: stopped,
        connecting, running or error.
        """
        return self._statuses[status]


class SemiSyncMetrics:
    """The Prometheus metrics for the semi-sync replicas of one replication channel.

    Named channels add a `channel` label, because a replica uses the same server UUID on all its channels.
    """

    def __init__(self, channel: str = "") -> None:
        self._labels = (channel,) if channel else ()
        self._bytes = CHANNEL_REPLICA_UNACKNOWLEDGED_BYTES if channel else REPLICA_UNACKNOWLEDGED_BYTES
        self._clients = 0

    def set_replica_count(self, count: int) -> None:
        """Set this replication channel's number of semi-sync replicas, by adjusting the gauge that totals
        all channels.
        """
        DUMP_SEMI_SYNC_CLIENTS.inc(count - self._clients)
        self._clients = count

    def track_unacknowledged_bytes(self, replica: str, unacknowledged: Callable[[], float]) -> None:
        """Export how many bytes a semi-sync replica has not acknowledged. The function `unacknowledged` is called at
        every scrape.
        """
        self._bytes.labels(*self._labels, replica).set_function(unacknowledged)

    def remove_replica_metrics(self, replica: str) -> None:
        """Remove the metrics of a replica that has disconnected."""
        with contextlib.suppress(KeyError):
            self._bytes.remove(*self._labels, replica)


def remove_channel_metrics(channel: str) -> None:
    """Delete all Prometheus time series that carry the label of the replication channel `channel`, after that channel
    was removed.
    """
    for metric in (
        CHANNEL_RECEIVER_STATUS,
        CHANNEL_RECEIVER_EVENTS,
        CHANNEL_RECEIVER_BYTES,
        CHANNEL_RECEIVER_BATCHES,
        CHANNEL_RECEIVER_SESSIONS,
        CHANNEL_RECEIVER_CHECKSUM_MISMATCHES,
        CHANNEL_RECEIVER_OPEN_TRANSACTION_BYTES,
        CHANNEL_RECEIVER_LAST_EVENT_TIME,
        CHANNEL_RECEIVER_SEMI_SYNC_ACTIVE,
        CHANNEL_RECEIVER_SPARE_CONNECTIONS,
        CHANNEL_SEMI_SYNC_ACK_REQUESTS,
        CHANNEL_RECEIVER_SEMI_SYNC_ACKS,
        CHANNEL_BINLOG_FILES,
        CHANNEL_REPLICA_BYTES_UNTIL_CUT_OFF,
        CHANNEL_REPLICA_UNACKNOWLEDGED_BYTES,
    ):
        metric.remove_by_labels({"channel": channel})


def semi_sync_is_active(channel: str = "") -> bool:
    """Return whether this node sends semi-sync acknowledgements to this channel's source."""
    if not channel:
        return bool(value("kingbus_receiver_semi_sync_active"))
    return bool(value("kingbus_channel_receiver_semi_sync_active", channel=channel))


def render_prometheus_text() -> bytes:
    """Render all metrics in Prometheus's text format, whose type is `PROMETHEUS_CONTENT_TYPE`."""
    return generate_latest(PROMETHEUS_REGISTRY)


def value(name: str, **labels: str) -> float:
    """Return the current value of the Prometheus metric `name` with these `labels`, or 0.0 if no such time series
    exists.
    """
    return PROMETHEUS_REGISTRY.get_sample_value(name, labels) or 0.0


def histogram_bucket_counts(of: Histogram) -> dict[float, int]:
    """Return a histogram's cumulative number of observations for each upper bound."""
    return {
        float(sample.labels["le"]): int(sample.value)
        for family in of.collect()
        for sample in family.samples
        if "le" in sample.labels
    }
