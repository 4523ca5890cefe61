"""Results have the columns of the announced version, also of releases that no test runs."""

import pytest

from kingbus.relay.sql.queries import execute_sql_statement
from kingbus.relay.sql.replica_status import ReplicaStatusValues
from kingbus.relay.sql.session import Session
from tests.support.replicas.served_properties import MemoryConnections, MemorySource
from tests.support.sql.sessions import ask, session


async def names(sql: str, on: Session) -> list[str]:
    result = await execute_sql_statement(sql, session=on, connections=MemoryConnections())
    return [column.name for column in result.columns]


@pytest.mark.parametrize(
    ("version", "sql", "count", "last"),
    [
        ("8.0.13", "SHOW BINARY LOGS", 2, "File_size"),
        ("8.0.14", "SHOW BINARY LOGS", 3, "Encrypted"),
        ("unknown", "SHOW BINARY LOGS", 3, "Encrypted"),
        ("5.7.9", "SHOW SLAVE STATUS", 56, "Channel_Name"),
        ("8.0.15", "SHOW SLAVE STATUS", 59, "Get_master_public_key"),
        ("5.6.24", "SHOW REPLICA STATUS", 60, "Network_Namespace"),
        ("10.5.23-MariaDB", "SHOW REPLICA STATUS", 53, "Slave_Transactional_Groups"),
        ("11.8.9-MariaDB", "SHOW SLAVE STATUS", 54, "Replicate_Rewrite_DB"),
        ("11.8.9-MariaDB", "SELECT * FROM information_schema.processlist", 20, "TMP_SPACE_USED"),
        ("10.5.23-MariaDB", "SELECT * FROM information_schema.schemata", 6, "SCHEMA_COMMENT"),
        ("10.5.23-MariaDB", "SELECT * FROM information_schema.tables", 23, "TEMPORARY"),
        ("5.7.20", "SELECT s.* FROM information_schema.schemata s", 5, "SQL_PATH"),
    ],
)
async def test_result_has_the_columns_of_its_version(version: str, sql: str, count: int, last: str) -> None:
    found = await names(sql, session(MemorySource(version=version)))
    assert (len(found), found[-1]) == (count, last)


async def test_newer_replica_may_name_a_column_that_the_version_lacks() -> None:
    sql = "SELECT MEMBER_ROLE FROM performance_schema.replication_group_members"
    assert await names(sql, session(MemorySource(version="5.7.20"))) == ["MEMBER_ROLE"]


async def test_columns_stay_when_the_source_changes_during_a_session() -> None:
    source = MemorySource(version="5.7.20")
    on = session(source)
    source.version = "8.4.2"
    assert await names("SHOW BINARY LOGS", on) == ["Log_name", "File_size"]


async def test_mariadb_replica_status_has_the_gtid_position() -> None:
    values = ReplicaStatusValues(state="running", host="db", port=3306, user="repl")
    on = session(MemorySource(version="10.11.6-MariaDB", executed="0-1-7", source=values))
    row = dict(zip(await names("SHOW SLAVE STATUS", on), (await ask("SHOW SLAVE STATUS", on))[0], strict=True))
    assert (row["Slave_IO_Running"], row["Using_Gtid"], row["Gtid_IO_Pos"]) == ("Yes", "Slave_Pos", "0-1-7")


@pytest.mark.parametrize("version", ["10.11.6-MariaDB", "5.6.24"])
async def test_rows_of_several_channels_keep_their_names(version: str) -> None:
    one, two = (ReplicaStatusValues(state="running", host="db", port=1, user="u", channel=name) for name in ("", "two"))
    on = session(MemorySource(version=version, source=one, named={"two": MemorySource(source=two)}))
    assert (await names("SHOW SLAVE STATUS", on))[-1] == "Channel_Name"
    assert [row[-1] for row in await ask("SHOW SLAVE STATUS", on)] == ["", "two"]
