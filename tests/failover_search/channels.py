"""Models a replica whose node leaves or is removed, or that would wait long for a silent node.

MySQL goes to another node of its list by itself, unless all of them are removed. MariaDB knows only one node.
"""

from collections.abc import Iterator

from tests.failover_search.world import FORGOTTEN, LEAVING, REMOVED, Step, World


def retired_node(world: World) -> Iterator[Step]:
    yield Step("", "the node of db2 is leaving", world.with_server(1, node=LEAVING))
    removed = world.with_server(1, node=REMOVED, channel="stuck")
    yield Step("", "the nodes of db2 are removed", removed)
    yield Step("", "the nodes of db2 are removed, and it forgets who they were", removed.with_server(1, node=FORGOTTEN))
    if not world.scenario.is_mariadb:
        yield Step("", "the nodes of db2 are removed, and it gives up", removed.with_server(1, channel="ended"))


def long_timeout(world: World) -> Iterator[Step]:
    slow = world.with_server(1, has_long_timeout=True)
    yield Step("", "db2 gets a long timeout", slow)
    yield Step("", "db2 gets a long timeout while a backup holds its lock", slow.with_server(1, damage="backup"))


def move(world: World, number: int) -> World:
    server = world.servers[number]
    if not server.node and server.channel not in {"stuck", "stopped"}:
        return world
    is_needless = server.node == LEAVING and not world.scenario.is_mariadb
    return world.with_server(number, channel="running", node="", was_disturbed=is_needless)


def shorten_timeout(world: World, number: int) -> World:
    server = world.servers[number]
    is_wrong = not server.has_long_timeout or server.damage == "backup"
    return world.with_server(number, has_long_timeout=False, was_disturbed=is_wrong)
