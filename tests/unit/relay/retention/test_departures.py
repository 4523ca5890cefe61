"""Which errors stop a replica for good, and why."""

import pytest

from kingbus.mysql.protocol import errors
from kingbus.relay.replicas.dump.request import refused
from kingbus.relay.retention.replica_needs import classify_replica_refusal


@pytest.mark.parametrize(
    ("error", "refusal"),
    [
        (errors.required_gtids_purged_error("a:1", "a:2"), "purged"),
        (errors.mariadb_gtid_purged_error(), "purged"),
        (errors.next_binlog_purged_error("b.000001", 4, "b.000001", 99), "purged"),
        (errors.lost_transactions_reached_error("a:2", "b.000002", by_position=False), "purged"),
        (errors.replica_diverged_error("a:3"), "ahead"),
        (errors.replica_has_more_gtids_error("a:3"), "ahead"),
        (errors.mariadb_gtid_not_in_log_error("0-1-9"), "ahead"),
        (errors.mariadb_diverged_error("0-1-9"), "ahead"),
        (errors.dump_file_not_found_error(), "other"),
        (errors.installing_snapshot_error(), ""),
    ],
)
def test_a_dump_error_is_mapped_to_its_refusal_reason(error: errors.MySQLError, refusal: str) -> None:
    assert classify_replica_refusal(error) == classify_replica_refusal(refused(error)) == refusal
