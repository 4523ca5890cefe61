"""An entry tells what a restore needs besides the file: the source, and all earlier names."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kingbus.archive.errors import DamagedObjectError
from kingbus.archive.files.archived_file import ArchivedFile
from kingbus.archive.files.origin import compress_file_names_to_ranges, expand_file_name_ranges
from kingbus.archive.node.archiver import Archiver
from tests.support.archive.files import files_of
from tests.support.archived_node import ArchivedNode
from tests.support.relay_logs import UUID_B
from tests.support.relay_node import RelayNode


async def test_catalogue_entry_records_the_source_server_and_earlier_binlog_names() -> None:
    """Of a source that was replaced meanwhile nothing is told, rather than the other one's."""
    node = RelayNode()
    files = files_of(4)
    node.hold(*files[:3], size=4)
    archive = ArchivedNode(node)
    assert await archive.archiver.step()
    node.session(epoch=2, uuid=UUID_B)
    await archive.archive_all()
    first, second = archive.catalogue.files()
    assert first.origin.source is not None
    assert first.origin.source.source_uuid == "aaaaaaaa-0000-0000-0000-000000000001"
    assert first.origin.source.source_version == "9.7.4"
    assert not first.origin.names
    assert second.origin.source is None
    assert expand_file_name_ranges(second.origin.names) == [("binlog.000001", 1)]


async def test_catalogue_entries_differing_only_in_source_settings_do_not_conflict() -> None:
    """Its settings change at any time; the second leader takes the entry of the first."""
    node = RelayNode()
    node.hold(*files_of(2), size=4)
    archive, other = ArchivedNode(node), None
    other = ArchivedNode(node, store=archive.store)
    assert node.relay.state.source is not None
    node.relay.state.source.variables["binlog_format"] = "ROW" * 100
    await archive.archive_all()
    node.relay.state.source.variables.clear()
    await other.archiver._upload_binlog_file(node.relay.state.files[0])
    assert other.catalogue.files() == archive.catalogue.files()
    assert isinstance(other.archiver, Archiver)


@pytest.mark.parametrize(
    "change",
    [{"source": "nobody"}, {"source": {}}, {"names_before": 5}, {"names_before": [["binlog.000001", 1 << 60, 1]]}],
)
async def test_corrupt_origin_metadata_in_a_catalogue_entry_is_rejected(change: dict[str, object]) -> None:
    """As every other field; entries of earlier versions have none."""
    node = RelayNode()
    node.hold(*files_of(2), size=4)
    archive = ArchivedNode(node)
    await archive.archive_all()
    entry = json.loads(archive.store.objects["catalogue/0000000001-binlog.000001.json"])
    with pytest.raises(DamagedObjectError):
        ArchivedFile.decode(json.dumps(entry | change).encode(), "the key")
    del entry["source"], entry["names_before"]
    assert ArchivedFile.decode(json.dumps(entry).encode(), "the key") == archive.catalogue.files()[0]


NAMES = st.lists(
    st.tuples(
        st.sampled_from(["binlog.", "e2-binlog.", "mysql-bin", "b.1."]),
        st.integers(0, 12) | st.integers(999_998, 1_000_001),
        st.integers(1, 2),
    ).map(lambda parts: (f"{parts[0]}{parts[1]:06}", parts[2])),
    max_size=40,
)


@given(NAMES)
def test_binlog_names_round_trip_through_range_encoding(names: list[tuple[str, int]]) -> None:
    """In their order and with their epochs, however they were numbered."""
    assert expand_file_name_ranges(compress_file_names_to_ranges(names)) == names
    for cut in range(len(names)):
        assert compress_file_names_to_ranges(
            names[cut:], compress_file_names_to_ranges(names[:cut])
        ) == compress_file_names_to_ranges(names)


def test_consecutive_file_names_are_stored_as_one_range() -> None:
    """A relay may have held a hundred thousand files."""
    names = [(f"binlog.{number:06}", 3) for number in range(999_000, 1_001_000)]
    assert compress_file_names_to_ranges(names) == (("binlog.999000", 2000, 3),)
