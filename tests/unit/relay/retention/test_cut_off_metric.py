"""The time until a replica is cut off, as the alerts read it."""

from kingbus.base import metrics
from tests.support.relay.purger import Rig


async def test_time_until_purge_metric_is_nonzero_while_the_needed_binlog_exists(autojump_clock) -> None:
    """0 seconds would fire the alert that says its file is purged."""
    rig = Rig()
    rig.attached = [("slow", rig.all[0])]
    rig.reserve_for(1)
    rig.purger.show()
    assert rig.all[0] in rig.files
    assert metrics.value("kingbus_replica_bytes_until_cut_off", replica="slow") == 0
    labels = {"channel": "", "replica": "slow", "host": ""}
    assert metrics.PROMETHEUS_REGISTRY.get_sample_value("kingbus_replica_seconds_until_cut_off", labels) == 1
