"""Which errors stop a replica for good, and why."""

import pytest

from kingbus.mysql import errors
from kingbus.replicas.dump.request import refused
from kingbus.retention.departures import refusal_of


@pytest.mark.parametrize(
    ("error", "refusal"),
    [
        (errors.purged_required("a:1", "a:2"), "purged"),
        (errors.mariadb_state_purged(), "purged"),
        (errors.next_log_not_found("b.000001", 4, "b.000001", 99), "purged"),
        (errors.gap_reached("a:2", "b.000002", by_position=False), "purged"),
        (errors.replaced_meanwhile("a:3"), "ahead"),
        (errors.replica_has_more("a:3"), "ahead"),
        (errors.mariadb_not_in_log("0-1-9"), "ahead"),
        (errors.mariadb_diverged("0-1-9"), "ahead"),
        (errors.unknown_dump_file(), "other"),
        (errors.installing_snapshot(), ""),
    ],
)
def test_a_dump_error_is_mapped_to_its_refusal_reason(
    error: errors.MySQLError, refusal: str
) -> None:
    assert refusal_of(error) == refusal_of(refused(error)) == refusal
