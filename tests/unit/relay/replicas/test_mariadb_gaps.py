"""A relay that pulls MariaDB by position goes on after a gap, and misleads no replica that uses GTIDs."""

import pytest

from kingbus.base.pb.command_pb2 import Command, Purge
from kingbus.mysql.binlog.errors import InconsistentTransactionError
from kingbus.mysql.binlog.event_types import EventType
from tests.support.archived_node import ArchivedNode
from tests.support.mariadb_events import MariaDBFile
from tests.support.relay_node import RelayNode, by_position
from tests.support.replicas.mariadb_dumps import KNOWS_ALL, at, pull
from tests.support.replicas.places import pull_by_position, record_place

SERVER = "mariadb-server-1"
PLACE = "e2-mdb-bin.000002, position 4"


def file_of(number: int, listed: list[tuple[int, int, int]], *transactions: int) -> MariaDBFile:
    file = MariaDBFile(f"mdb-bin.{number:06}").begin(listed)
    for each in transactions:
        file.insert(each)
    return file


def relay_with(*files: MariaDBFile, is_gap: bool = True) -> RelayNode:
    """A relay that had 0-1-1 to 0-1-5, and went on with these files."""
    node = RelayNode()
    pull_by_position(node, SERVER, "mariadb")
    pull(node, file_of(1, [], 1, 2, 3, 4, 5))
    record_place(node, SERVER, files[0].name, is_gap=is_gap)
    pull_by_position(node, SERVER, "mariadb")
    pull(node, *files)
    return node


async def read(node: RelayNode | ArchivedNode, position: str) -> tuple[list[int], str]:
    replica = await node.dump(at(position) if position else by_position("e2-mdb-bin.000002", **KNOWS_ALL))
    numbers = [int.from_bytes(each[19:27], "little") for each in replica.stored if each[4] == EventType.GTID_MARIADB]
    return numbers, replica.refusal.message if replica.refusal else ""


async def test_replicas_before_and_in_a_purged_range_are_stopped() -> None:
    node = relay_with(file_of(2, [(0, 1, 8)], 9, 10))

    for position, numbers in ("0-1-3", [4, 5]), ("0-1-5", []), ("0-1-7", []):
        sent, error = await read(node, position)
        assert sent == numbers and PLACE in error
    assert await read(node, "0-1-8") == await read(node, "") == ([9, 10], "")
    assert await read(node, "0-1-9") == ([10], "")


async def test_replica_with_the_whole_gap_goes_on_whatever_comes_next() -> None:
    listed = [(0, 1, 8), (1, 1, 3)]
    node = relay_with(file_of(2, listed), file_of(3, listed).insert(9, server=2))

    assert await read(node, "0-1-8,1-1-3") == ([9], "")
    assert await read(node, "0-2-9,1-1-3") == ([], "")
    for position in "0-1-5", "0-1-8", "0-1-8,1-1-2":
        assert PLACE in (await read(node, position))[1]


async def test_gap_stops_a_replica_after_the_file_that_follows_it_is_purged() -> None:
    node = relay_with(file_of(2, [(0, 1, 8)]), file_of(3, [(0, 1, 8)], 9))
    node.command(Command(purge=Purge(first_index=node.relay.state.files[-1].first_index)))

    sent, error = await read(node, "0-1-5")

    assert not sent and "e2-mdb-bin.000003, position 4" in error
    assert await read(node, "0-1-8") == ([9], "")


async def test_gtids_that_a_restored_source_uses_again_are_relayed_but_name_no_position() -> None:
    node = relay_with(file_of(2, [(0, 1, 3)], 4), file_of(3, [(0, 1, 4)], 5, 6, 7))
    node.restart()

    assert await read(node, "") == ([4, 5, 6, 7], "")
    assert await read(node, "0-1-6") == ([7], "")
    for position, numbers in ("0-1-2", [3, 4, 5]), ("0-1-3", []), ("0-1-4", []), ("0-1-5", []):
        sent, error = await read(node, position)
        assert sent == numbers and PLACE in error


async def test_new_server_may_have_gtids_of_its_own_but_must_not_repeat_any() -> None:
    node = relay_with(file_of(2, [(0, 1, 5), (7, 2, 1)]).insert(6, server=2), is_gap=False)
    assert await read(node, "0-1-4") == ([5, 6], "")

    with pytest.raises(InconsistentTransactionError):
        relay_with(file_of(2, [(0, 1, 4)], 5, 6), is_gap=False)


@pytest.mark.parametrize(("listed", "numbers"), [(3, [4, 5, 6]), (8, [9, 10])])
async def test_files_after_a_gap_are_served_from_the_archive(listed: int, numbers: list[int]) -> None:
    node = relay_with(file_of(2, [(0, 1, listed)], *numbers), file_of(3, [(0, 1, numbers[-1])]))
    archive = ArchivedNode(node)
    await archive.archive_all()
    archive.purge(2)

    assert await read(archive, "") == (numbers, "")
