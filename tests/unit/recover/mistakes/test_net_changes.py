"""Net changes lead back to the table as it was, whatever happened on the way."""

import re

import pytest
from hypothesis import given, seed
from hypothesis import strategies as st

from kingbus.recover.mistakes.log.changes import (
    EarlierUndoRowChange,
    KeyedRowTracker,
    LaterRowChange,
    LaterRowOutcome,
    NetRowChange,
    RowImagePair,
    net_changes_of_keyless_table,
)
from kingbus.recover.mistakes.log.logged_tables import LaterInsertedRowCounter
from kingbus.recover.undo.reports import TableUndoReport, UndoReport

KEYS = st.sampled_from(["", "1", "2", "3", "4"])


@seed(1)
@given(st.lists(st.tuples(KEYS, KEYS, st.sampled_from("ab")), max_size=30))
def test_undoing_any_sequence_of_row_changes_restores_the_original_table(moves: list[tuple[str, str, str]]) -> None:
    original = {key: [key, "a"] for key in "12"}
    table = dict(original)
    steps: list[RowImagePair] = []
    for old, new, value in moves:
        if (old in table or new) and (new == old or new not in table):
            steps.append((table.pop(old, []), [new, value] if new else []))
            if new:
                table[new] = [new, value]
    changes = list(KeyedRowTracker([0]).iter_net_changes(steps))
    for each in changes:
        assert not each.has_interleaved_change
        assert not each.after_image or table.pop(each.after_image[0]) == each.after_image
    rows = [*table.values(), *(each.before_image for each in changes if each.before_image)]
    assert sorted(rows) == list(original.values())


def test_undo_keeps_concurrent_changes_to_other_columns_and_flags_same_column_conflicts() -> None:
    first = (["1", "a", "b"], ["1", "x", "b"])
    (kept,) = KeyedRowTracker([0]).iter_net_changes([first, (["1", "x", "theirs"], [])])
    assert kept == NetRowChange(["1", "a", "theirs"], [])
    (conflict,) = KeyedRowTracker([0]).iter_net_changes([first, (["1", "theirs", "b"], [])])
    assert conflict.has_interleaved_change


def test_undo_restores_only_the_newest_of_two_deleted_rows_with_the_same_key() -> None:
    changes = KeyedRowTracker([0]).iter_net_changes([(["1", "a"], []), (["1", "b"], [])])
    assert [each.has_interleaved_change for each in changes] == [True, False]


def test_identical_rows_of_a_keyless_table_are_tracked_by_count() -> None:
    changes = net_changes_of_keyless_table([(["a"], ["b"]), (["b"], []), (["a"], [])])
    assert list(changes) == [NetRowChange(["a"], [], duplicate_count=2, duplicate_index=number) for number in (0, 1)]


def history(text: str) -> list[RowImagePair]:
    """`1ab>1xb` is a mistake in a row of three columns; `~` is others' work, `<` an undo."""
    kinds = {">": lambda *sides: sides, "~": LaterRowChange, "<": EarlierUndoRowChange}
    return [kinds[sign](list(before), list(after)) for before, sign, after in re.findall(r"(\w*)([>~<])(\w*)", text)]


@pytest.mark.parametrize(
    ("steps", "fate"),
    [
        ("1ab>1xb 1xb~1xc ~2xb 2xb~", LaterRowOutcome.LEFT),
        ("1ab>1xb 1xb~1yb 1yb~1xb", LaterRowOutcome.REWRITTEN),
        ("1ab>1xb 1xb~ ~1xb", LaterRowOutcome.REWRITTEN),
        ("1ab>1xb 1xb~2xb ~1ab", LaterRowOutcome.MOVED),
        ("1ab>2ab 2ab~1ab", LaterRowOutcome.REWRITTEN),
        (">1ab 1ab~2ab 2ab~3ab", LaterRowOutcome.MOVED),
        (">1ab 1ab~2ab 2ab~", LaterRowOutcome.REWRITTEN),
        ("1ab> ~1ab 1ab~", LaterRowOutcome.REWRITTEN),
        ("1ab> ~1zz 1zz~", LaterRowOutcome.LEFT),
        ("1ab> >1xy 1xy~ ~1xy", LaterRowOutcome.REWRITTEN),
        ("~1ab 1ab>1xb 1xb~1xc 1xc>1xd", LaterRowOutcome.LEFT),
        ("1ab>1xb ~1xc", LaterRowOutcome.REWRITTEN),
        ("1ab>1xb 1xb~7xb 7xb>", LaterRowOutcome.MOVED),
        ("1ab>1xb 1xb~1yb 1yb<1xb", LaterRowOutcome.LEFT),
        ("1ab>1xb 1xb~ <1xb", LaterRowOutcome.LEFT),
        ("1ab>1xb 1xb<1ab 1ab~1xb 1xb~1xc 1xc<1xb", LaterRowOutcome.REWRITTEN),
        ("1ab> <1ab 1ab<", LaterRowOutcome.LEFT),
    ],
)
def test_undo_classifies_each_row_by_what_later_transactions_did_to_it(steps: str, fate: LaterRowOutcome) -> None:
    assert [each.fate for each in KeyedRowTracker([0]).iter_net_changes(history(steps))] == [fate]


def test_rows_inserted_later_are_counted_without_blocking_the_undo() -> None:
    steps = "1ab>1xb 2ab>2xb 3ab>3xb 1xb~1xc 3xb<3xc 1xc>1yc ~4ab ~5ab ~6ab <7ab 4ab~8ab 5ab~ >9ab"
    new = LaterInsertedRowCounter([0], [0], limit=1)
    changes = KeyedRowTracker([0]).iter_net_changes(new.track_inserts(history(steps)))
    assert [each.after_image[0] for each in changes if each.has_other_columns_updated] == ["1"]
    assert (new.count, new.first) == (2, [["6"]])


def test_undo_classifies_an_already_restored_row_of_a_keyless_table_as_rewritten() -> None:
    changes = net_changes_of_keyless_table(history("a> >b c> ~a a~ b~ ~b"))
    assert [each.fate for each in changes] == [
        LaterRowOutcome.REWRITTEN,
        LaterRowOutcome.REWRITTEN,
        LaterRowOutcome.LEFT,
    ]


def test_undo_treats_a_new_row_reusing_a_deleted_key_as_a_separate_row() -> None:
    first, second = KeyedRowTracker([0]).iter_net_changes(history(">4a 4a~ ~4z 4z>"))
    assert first.has_interleaved_change
    assert second == NetRowChange(["4", "z"], [])


def test_report_lists_later_inserted_rows_on_one_line_per_table() -> None:
    table = TableUndoReport(table="a.t", insert=1, inserted_since=3, inserted_keys=["id=1", "id=2"])
    _, *lines = UndoReport(target="", tables=[table]).describe_later_writes()
    assert lines == ["  a.t (id=1), (id=2)", "  and 1 more of a.t: see --limit"]


def test_an_updated_row_of_a_keyless_table_counts_as_one_undone_row() -> None:
    table = TableUndoReport(table="a.t", insert=7, delete=5, replaced=5)
    assert UndoReport(target="", tables=[table]).planned_row_count == 7
