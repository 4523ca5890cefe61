"""Whatever pieces there are of a file, and whoever wrote them: they make its beginning."""

from itertools import pairwise

from hypothesis import given
from hypothesis import strategies as st

from kingbus.archive.files.pieces import (
    MID_TRANSACTION_MERGE_LEVEL,
    PARTIAL_UPLOADS_PER_MERGE,
    BinlogPiece,
    BinlogPieceSet,
    group_partial_uploads_by_file,
    key_after_partial_uploads,
)

ENDS = (0, 3, 10, 11, 20, 35, 36, 50, 64, 80)
"""Where transactions end."""


@st.composite
def runs(draw: st.DrawFn) -> set[BinlogPiece]:
    """What one leader writes from anywhere on: each run ends with a transaction, or is cut off."""
    written: set[BinlogPiece] = set()
    at = draw(st.sampled_from(ENDS[:-1]))
    for _ in range(draw(st.integers(1, 4))):
        later = [end for end in ENDS if end > at]
        if not later:
            break
        end = draw(st.sampled_from(later))
        cuts = sorted(draw(st.sets(st.integers(at + 1, end - 1), max_size=3)) if end > at + 1 else [])
        places = [at, *cuts, end]
        run = [
            BinlogPiece(start, stop, 0 if stop == end else MID_TRANSACTION_MERGE_LEVEL)
            for start, stop in pairwise(places)
        ]
        kept = draw(st.integers(1, len(run)))
        written |= set(run[:kept])
        if kept < len(run):
            break
        at = end
    return written


def content(pieces: BinlogPieceSet) -> list[int]:
    return [at for piece, part in pieces.parts for at in range(piece.start, piece.end)[part]]


@given(st.lists(runs(), min_size=1, max_size=4))
def test_uploaded_chunks_reassemble_the_binlog_up_to_its_last_whole_transaction(
    leaders: list[set[BinlogPiece]],
) -> None:
    """Up to the last whole transaction that can be had, each byte once and in order."""
    written = set().union(*leaders)
    pieces = BinlogPieceSet(1, "binlog.000001", written)
    reach = 0
    while any(piece.start <= reach < piece.end for piece in written):
        reach = max(piece.end for piece in written if piece.start <= reach)
    ends = [piece.end for piece in written if piece.ends_at_transaction_end and piece.end <= reach]
    assert content(pieces) == list(range(max(ends, default=0)))
    assert (pieces.last.end if pieces.last else 0) == max(ends, default=0)


@given(st.lists(runs(), min_size=1, max_size=4))
def test_deleting_superseded_chunks_does_not_change_the_binlog_content(leaders: list[set[BinlogPiece]]) -> None:
    pieces = BinlogPieceSet(1, "binlog.000001", set().union(*leaders))
    left = BinlogPieceSet(1, "binlog.000001", pieces.all.difference(pieces.list_superseded_pieces()))
    assert content(left) == content(pieces)
    assert not left.list_superseded_pieces()


def test_binlog_chunk_ranges_are_parsed_from_archive_object_names() -> None:
    """Also of files with dashes in their names; other objects are nobody's piece."""
    files = [
        BinlogPieceSet(
            9,
            "binlog.000009",
            {BinlogPiece(0, 4), BinlogPiece(4, 4), BinlogPiece(4, 1 << 40, MID_TRANSACTION_MERGE_LEVEL)},
        ),
        BinlogPieceSet(10, "e2-3-my-binlog.000001", {BinlogPiece(0, 123_456, 2)}),
    ]
    keys = [file.object_key(piece) for file in files for piece in file.all]
    assert group_partial_uploads_by_file([*keys, "open/readme", "open/1-a-2-3-0", "open/"]) == files
    assert [key > key_after_partial_uploads(9) for key in sorted(keys)] == [False, False, False, True]


def test_empty_final_chunk_marks_the_end_of_an_archived_binlog() -> None:
    """It is the last one, and nothing of it is read."""
    pieces = BinlogPieceSet(1, "f", {BinlogPiece(0, 4), BinlogPiece(4, 9), BinlogPiece(9, 9)})
    assert pieces.last == BinlogPiece(9, 9)
    assert content(pieces) == list(range(9))
    assert not pieces.list_superseded_pieces()


def test_merging_small_binlog_chunks_uploads_each_byte_only_a_few_times() -> None:
    """A thousand pieces leave a few dozen, and no byte was in more than three of them."""
    pieces, sent = BinlogPieceSet(1, "f"), 0
    for at in range(1000):
        pieces = pieces.copy_with_partial_upload(BinlogPiece(at, at + 1))
        sent += 1
        while (joined := pieces.plan_merge_of_partial_uploads(1 << 20)) is not None:
            pieces = pieces.copy_with_partial_upload(joined)
            sent += joined.size
        assert len(pieces.parts) <= 3 * PARTIAL_UPLOADS_PER_MERGE
    assert sent <= 3 * 1000
    assert len(pieces.all.difference(pieces.list_superseded_pieces())) == len(pieces.parts)


def test_large_or_mid_transaction_binlog_chunks_are_not_merged() -> None:
    """Nor those that end inside a transaction."""
    pieces = BinlogPieceSet(1, "f", {BinlogPiece(at * 10, at * 10 + 10) for at in range(PARTIAL_UPLOADS_PER_MERGE)})
    assert pieces.plan_merge_of_partial_uploads(159) is None
    assert pieces.plan_merge_of_partial_uploads(160) == BinlogPiece(0, 160, 1)
    parts = BinlogPieceSet(
        1,
        "f",
        {BinlogPiece(at, at + 1, MID_TRANSACTION_MERGE_LEVEL) for at in range(PARTIAL_UPLOADS_PER_MERGE)}
        | {BinlogPiece(16, 17)},
    )
    assert parts.plan_merge_of_partial_uploads(1 << 20) is None
