"""A donor's offer is refused at once unless every field has its type."""

import json
import zlib
from typing import Any

import pytest

from kingbus.cluster.storage.copy.errors import UnusableDonorError
from kingbus.cluster.storage.copy.offer import CopyManifest, OfferedDatabaseFile, OfferedSegment
from kingbus.cluster.storage.record import LogStart
from kingbus.cluster.storage.segment import SegmentHeader

HEADER = SegmentHeader(
    sequence=1,
    first_index=9,
    previous_sequence=0,
    previous_term=1,
    previous_end=0,
    segment_id=bytes(16),
    transforms=True,
    key_id="11" * 8,
    chain_start=7,
)
OFFER = CopyManifest(
    cluster_id=(1 << 64) - 1,
    term=2,
    applied=17,
    applied_term=2,
    start=LogStart(index=8, term=1),
    start_file=b"",
    segments=(OfferedSegment(header=HEADER, stop=18, size=4096),),
    index_files=(OfferedDatabaseFile(name="CURRENT", size=16, digest="ab"),),
)


def test_file_list_for_a_log_copy_round_trips_through_encoding() -> None:
    assert CopyManifest.decode(OFFER.encode()) == OFFER


@pytest.mark.parametrize(
    ("path", "value"),
    [
        (("term",), "2"),
        (("applied",), -1),
        (("applied_term",), True),
        (("cluster_id",), 1 << 64),
        (("segments", 0, "size"), float("inf")),
        (("segments", 0, "header", "sequence"), None),
        (("segments", 0, "header", "packed"), 1),
        (("segments", 0, "header", "key_id"), "no digits"),
        (("segments", 0, "header", "chain_start"), 1 << 32),
        (("index_files", 0, "size"), None),
        (("index_files", 0, "digest"), []),
    ],
)
def test_file_list_for_a_log_copy_with_a_wrongly_typed_field_is_refused(
    path: tuple[str | int, ...], value: object
) -> None:
    fields = json.loads(zlib.decompress(OFFER.encode()))
    parent: Any = fields
    for step in path[:-1]:
        parent = parent[step]
    parent[path[-1]] = value
    with pytest.raises(UnusableDonorError, match="cannot be read"):
        CopyManifest.decode(zlib.compress(json.dumps(fields).encode()))


def test_deeply_nested_json_is_refused() -> None:
    with pytest.raises(UnusableDonorError, match="cannot be read"):
        CopyManifest.decode(zlib.compress(b"[" * 100_000))
