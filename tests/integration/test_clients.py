"""The clients that need only Python and the servers; `scripts/drill clients` tries all."""

import pytest

from tests.drills.clients.program import say
from tests.drills.clients.readers import READERS, try_reader
from tests.drills.clients.scene import Scene
from tests.drills.clients.tools import MYSQLBINLOG, try_tool
from tests.support.installations import Installation
from tests.support.world import World

pytestmark = pytest.mark.mysql


def test_python_mysql_replication_receives_every_row_change_across_a_leader_failure(
    world: World, modern: Installation
) -> None:
    """python-mysql-replication in each way, over a killed leader: what it tells is the source's."""
    (reader,) = [each for each in READERS if each.name == "pymysqlreplication"]
    row = try_reader(reader, Scene(world, modern, old_tables=True), say)
    assert row.is_good, (row.missing, row.cells)


@pytest.mark.thorough  # `scripts/drill clients` does the same
def test_mysqlbinlog_remote_options_print_the_same_for_relay_and_source(
    world: World, modern: Installation
) -> None:
    """Each prints of the relay what it prints of the source."""
    row = try_tool(MYSQLBINLOG, Scene(world, modern), say)
    assert row.is_good, (row.missing, row.cells, row.more)
