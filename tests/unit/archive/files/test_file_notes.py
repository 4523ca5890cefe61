"""A search of the archive fetches only the files that can match."""

import json

import pytest

from kingbus.archive.commands.verify import DirectArchiveVerifier, verify_all_archived_files
from kingbus.archive.files.archived_file import BINLOG_FILES_OBJECT_KEY_PREFIX, CATALOGUE_OBJECT_KEY_PREFIX
from kingbus.mysql.statements.statement import QualifiedTableName
from kingbus.recover.search.whole_log import open_log_with_archive
from tests.support import changes
from tests.support.archived_node import ArchivedNode
from tests.support.recovery.searches import found, new_file, numbers
from tests.support.relay.spans import hold_as_committed, note_all, noter_of
from tests.support.relay_node import RelayNode


async def archive_of(*, is_noted: bool, size: int = 0) -> ArchivedNode:
    """Four files in the archive alone: the second deletes from shop.users, the third drops it."""
    node = RelayNode()
    for number in range(5):
        file = new_file(number + 1, 20 * number)
        for gtid in range(20 * number + 1, 20 * number + 21):
            if gtid == 50:
                changes.run(file, gtid, "DROP TABLE `Users`")
            else:
                what = ("delete", "shop.users", 1) if gtid == 30 else ("insert", "shop.orders", 1)
                changes.change(file, gtid, [what])
        node.hold(file, size=size) if size else hold_as_committed(node, file)
    if is_noted:
        await note_all(noter_of(node))
    archived = ArchivedNode(node)
    await archived.archive_all()
    archived.purge(4)
    return archived


async def searched(node: ArchivedNode, **criteria) -> tuple[list[int], list[int]]:
    """What is found, and the numbers of the files that were fetched for it."""
    node.store.read.clear()
    every = await found(await open_log_with_archive(node.node.relay, node.archiver), **criteria)
    return numbers(every), sorted(
        int(key[-1]) for key in node.store.read if key.startswith(BINLOG_FILES_OBJECT_KEY_PREFIX)
    )


@pytest.mark.parametrize(("is_noted", "size"), [(True, 0), (False, 0), (True, 3)])
async def test_archive_search_downloads_only_binlogs_whose_table_index_matches_the_query(
    is_noted: bool, size: int
) -> None:
    node, users = (await archive_of(is_noted=is_noted, size=size), QualifiedTableName("shop", "users"))
    assert await searched(node, tables=(users,)) == ([30, 50], [2, 3])
    assert await searched(node, text="drop table shop.users") == ([50], [3])
    assert await searched(node, tables=(QualifiedTableName("shop", "items"),)) == ([], [])
    assert (await searched(node, tables=(users,), kind="delete"))[0] == [30]


@pytest.mark.parametrize("notes", [None, "not base64!", "AAAA"])
async def test_archive_search_scans_binlogs_whose_table_index_is_missing_or_invalid(notes: str | None) -> None:
    node = await archive_of(is_noted=True)
    read_before = DirectArchiveVerifier(node.store)
    assert not verify_all_archived_files(read_before)["faults"]
    for key in node.store.names(CATALOGUE_OBJECT_KEY_PREFIX):
        fields = json.loads(node.store.objects[key])
        del fields["notes"]
        node.store.objects[key] = json.dumps(fields | ({"notes": notes} if notes else {})).encode()
    again = ArchivedNode(node.node, store=node.store)
    assert await searched(again, tables=(QualifiedTableName("shop", "users"),)) == ([30, 50], [1, 2, 3, 4])
    for archive in (read_before, DirectArchiveVerifier(node.store)):
        problems = [fault["problem"] for fault in verify_all_archived_files(archive)["faults"]]
        assert ["notes" in each for each in problems] == ([True] * 4 if notes else [])
