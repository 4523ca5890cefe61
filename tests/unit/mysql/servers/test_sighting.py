"""What a server's uptime and its applier's error say about it."""

import pytest

from kingbus.mysql.servers.reader import parse_uptime
from kingbus.mysql.servers.replica_status import ReplicaStatus, ReplicationThreadError
from kingbus.mysql.servers.sighting import find_data_error


@pytest.mark.parametrize(
    ("shown", "seconds"), [("0", 0), ("18446744073709544416", -7200), ("4294960096", -7200), ("-5", -5), (None, None)]
)
def test_uptime_is_negative_after_the_clock_was_set_back(shown, seconds):
    assert parse_uptime(shown) == seconds


@pytest.mark.parametrize("number", [1032, 1062, 1146, 1205, 1213, 1114, 1594])
def test_only_errors_about_the_data_count(number):
    link = ReplicaStatus(apply_error=ReplicationThreadError(number))
    assert bool(find_data_error([link])) == (number in {1032, 1062, 1146})
