"""The statements of mysqld_exporter's default collectors, from its versions 0.14 and 0.18."""

import pytest

from tests.support.sql.sessions import ask, error


@pytest.mark.parametrize(
    "statement",
    [
        "SET lock_wait_timeout=2",
        "SELECT @@version;",
        "SHOW GLOBAL STATUS",
        "SHOW GLOBAL VARIABLES",
        "SHOW SLAVE STATUS",
        "SHOW REPLICA STATUS",
        (
            "SELECT page_size, compress_ops, compress_ops_ok, compress_time, uncompress_ops, "
            "uncompress_time FROM information_schema.innodb_cmp"
        ),
        (
            "SELECT page_size, buffer_pool_instance, pages_used, pages_free, relocation_ops, "
            "relocation_time FROM information_schema.innodb_cmpmem"
        ),
    ],
)
async def test_exporter_queries_are_answered_with_no_invented_innodb_rows(statement: str) -> None:
    """Nothing is made up about InnoDB."""
    rows = await ask(statement)
    assert (rows == []) if "innodb" in statement else (rows is None) == statement.startswith("SET")


async def test_query_response_time_plugin_variable_gives_error_1193() -> None:
    """The collector then leaves it out."""
    assert await error("SELECT @@query_response_time_stats") == 1193
