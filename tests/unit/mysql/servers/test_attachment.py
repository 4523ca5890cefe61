"""The statements that change a channel."""

import pytest

from kingbus.mysql.servers.attachment import change_channel_statements
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.replica_status import ReplicaStatus

MYSQL, MARIADB = map(ReplicationSqlDialect.from_version_string, ("8.4.0", "11.4.2-MariaDB"))


@pytest.mark.parametrize(
    ("dialect", "receives", "applies", "started"),
    [
        (MYSQL, "Yes", True, ["START REPLICA IO_THREAD FOR CHANNEL ''"]),
        (MYSQL, "No", True, []),
        (MARIADB, "Connecting", True, ["START SLAVE ''"]),
        (MARIADB, "Yes", False, ["START SLAVE '' IO_THREAD"]),
        (MARIADB, "No", True, ["START SLAVE '' SQL_THREAD"]),
        (MARIADB, "No", False, []),
    ],
)
def test_stopped_threads_stay_stopped(
    dialect: ReplicationSqlDialect, receives: str, applies: bool, started: list[str]
) -> None:
    sql = change_channel_statements(dialect, ReplicaStatus(receives=receives, applies=applies), {"PORT": "1"})
    assert [each for each in sql if each.startswith("START")] == started
