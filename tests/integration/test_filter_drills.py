"""One short seed of `scripts/drill filter` for each flavor."""

import pytest

from tests.drills.filtering import drills
from tests.support.installations import Installation
from tests.support.world import World

pytestmark = pytest.mark.mysql


def test_a_mysql_replica_gets_its_tables_and_no_more(world: World, modern: Installation) -> None:
    drills.perform(world, modern, seed=2)


def test_a_mariadb_replica_gets_its_tables_and_no_more(world: World, mariadb: Installation) -> None:
    drills.perform(world, mariadb, seed=2)
