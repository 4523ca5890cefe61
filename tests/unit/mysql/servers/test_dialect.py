"""The SQL that attaches a server, in the words of its version."""

import re

import pytest

from kingbus.mysql.binlog.mariadb_gtid import MARIADB, MYSQL
from kingbus.mysql.servers.dialect import ReplicationSqlDialect


@pytest.mark.parametrize(
    ("flavor", "version", "attach", "start"),
    [
        (MYSQL, "9.7.1", "SOURCE_PORT=3390, .* FOR CHANNEL 'it''s'", "START REPLICA FOR CHANNEL"),
        (MYSQL, "5.7.44", "CHANGE MASTER TO .* FOR CHANNEL 'it''s'", "START SLAVE FOR CHANNEL"),
        (MARIADB, "11.8.3", "CHANGE MASTER 'it''s' TO MASTER_HOST=", "START SLAVE 'it''s'"),
    ],
)
def test_replication_statements_name_the_channel_in_each_flavors_syntax(
    flavor: str, version: str, attach: str, start: str
) -> None:
    """MySQL names the channel at the end, MariaDB the connection after the verb."""
    dialect = ReplicationSqlDialect.from_flavor_and_version(flavor, version)
    assert dialect.supports_multiple_channels
    told = dialect.for_channel(dialect.attach("h", 3390, "u", "p"), "it's")
    assert re.search(attach, told), told
    assert dialect.for_channel(dialect.start, "it's").startswith(start)
    assert not ReplicationSqlDialect.from_flavor_and_version(MYSQL, "5.6.24").supports_multiple_channels
