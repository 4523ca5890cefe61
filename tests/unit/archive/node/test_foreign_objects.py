"""What others put among the catalogue's entries is named, and everything else is read."""

import json

import pytest

from kingbus.archive.errors import DamagedObjectError
from kingbus.archive.files.archived_file import ArchivedFile
from tests.support.archive.files import archived
from tests.support.archived_node import ArchivedNode

FOREIGN = {
    "empty": (b"", "it is empty"),
    "list": (b"[]", "a value has another type than expected in the JSON"),
    "deep": (b"[" * 200_000, "the content cannot be parsed, because it is not JSON"),
    "binary": (b"\xff\xfe\x00", "the content cannot be parsed, because it is not JSON"),
    "cut": (b'{"version": 1,', "the content cannot be parsed, because it is not JSON"),
    "another": (b'{"name": "x"}', "it has no version"),
}


@pytest.mark.parametrize(("content", "why"), FOREIGN.values(), ids=FOREIGN)
async def test_a_foreign_object_in_the_catalogue_is_reported_and_ignored(content: bytes, why: str) -> None:
    """Such as the empty ones that some tools make; a folder's own marker is no entry at all."""
    node, _ = archived()
    await node.archive_all()
    node.store.objects |= {"catalogue/": b"", "catalogue/0000000000-x.json": content}
    other = ArchivedNode(node.node, store=node.store)
    await other.archiver.reload_catalogue()
    assert [file.row.ordinal for file in other.catalogue.files()] == [1, 2]
    (told,) = other.archiver.status().damage_messages
    assert told == f"catalogue/0000000000-x.json is not a catalogue entry: {why}"


async def test_a_catalogue_entry_with_any_value_changed_decodes_or_raises_damaged_error() -> None:
    """It is an entry or it is not; nothing else comes out of reading one."""
    node, _ = archived()
    await node.archive_all()
    entry = json.loads(node.store.objects["catalogue/0000000001-binlog.000001.json"])
    values = [None, 1, -1, 1 << 70, 1.5, 1e400, "x", [], {}, [1], [[1]], [[1, 2, 3]], True]
    refused = 0
    for name in entry:
        for value in values:
            try:
                ArchivedFile.decode(json.dumps(entry | {name: value}).encode(), "the key")
            except DamagedObjectError:
                refused += 1
    assert refused > len(entry)
