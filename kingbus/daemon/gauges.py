"""The metrics that are computed when they are scraped."""

from dataclasses import dataclass

from kingbus import __version__
from kingbus.admin.service.operations import AdminOperationRegistry
from kingbus.base import metrics
from kingbus.cluster.storage.log import RaftLogStore
from kingbus.daemon.channels import ChannelManager
from kingbus.daemon.tls.certificates import NodeCertificateManager
from kingbus.relay.retention.purger import BinlogPurger
from kingbus.relay.state.promotion import PROMOTION_DONE, get_last_failover_time


@dataclass(frozen=True, slots=True, kw_only=True)
class ScrapeTimeGauges:
    """Computes the metrics that are read from the node's objects at each scrape."""

    store: RaftLogStore
    admin_operations: AdminOperationRegistry
    certificates: NodeCertificateManager
    binlog_purger: BinlogPurger
    channels: ChannelManager

    def refresh(self) -> None:
        """Update the gauges from the node's current state."""
        metrics.RAFT_LOG_SEGMENTS_BYTES.set(self.store.total_record_bytes)
        metrics.CONFIGURED_RESERVE_DATA_SIZE_BYTES.set(self.store.reserve_bytes)
        metrics.BUILD_INFO.labels(__version__).set(1)
        metrics.NODE_IS_READY.set(self.admin_operations.node.is_ready)
        self.certificates.show()
        self.binlog_purger.show()
        metrics.REPLICA_LAG_SECONDS.clear()
        metrics.SOURCE_LAG_SECONDS.clear()
        metrics.SOURCE_PROMOTION_TIME.clear()
        for name, channel in self.channels.channels_by_name().items():
            choice = channel.relay.state.choice
            if choice is not None and (failed_over_at := get_last_failover_time(choice)):
                metrics.SOURCE_PROMOTION_TIME.labels(name, "guard").set(failed_over_at)
            if choice is not None and (last := choice.promotion).state == PROMOTION_DONE and not last.by_guard:
                metrics.SOURCE_PROMOTION_TIME.labels(name, "operator").set(last.time)
            if (behind := channel.receiver.seconds_behind()) is not None:
                metrics.SOURCE_LAG_SECONDS.labels(name).set(behind)
            for each in channel.server.replicas():
                if each.lag_seconds is not None:
                    replica = each.seen_as or each.uuid or f"server id {each.server_id}"
                    labels = (name, replica, each.host)
                    metrics.REPLICA_LAG_SECONDS.labels(*labels).set(each.lag_seconds)
