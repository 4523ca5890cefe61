"""Repeated reads of two servers decide whether a row is equal or different."""

from kingbus.failover.verify.tables import SAMPLES_TO_PROVE_DIFFERENCE, RowDifferenceEvidence

KEY = "row"


def rows(own: tuple[int, ...] | None, other: tuple[int, ...] | None) -> list[dict]:
    return [{} if values is None else {KEY: values} for values in (own, other)]


def judged(samples: list[list[dict]], *, logs_rows: bool = True, width: int = 1) -> RowDifferenceEvidence[str]:
    evidence = RowDifferenceEvidence([KEY], width, logs_rows=logs_rows)
    for sample in samples:
        evidence.add_sample(sample, is_quiet=False)
    return evidence


def test_verify_ignores_a_value_that_alternates_on_both_servers():
    evidence = judged([rows((1,), (0,))] * (SAMPLES_TO_PROVE_DIFFERENCE - 1) + [rows((0,), (1,))])
    assert not evidence.different
    assert not evidence.undecided


def test_changing_counter_column_does_not_hide_a_mismatch_in_another_column():
    samples = [rows((2 * n, 7), (2 * n + 1, 8)) for n in range(SAMPLES_TO_PROVE_DIFFERENCE)]
    assert judged(samples, width=2).different == {KEY: [1]}


def test_verify_reports_a_frequently_updated_row_that_exists_on_only_one_server():
    evidence = judged([rows(None, (n,)) for n in range(SAMPLES_TO_PROVE_DIFFERENCE)])
    assert (list(evidence.different), evidence.absent_at) == ([KEY], {KEY: 0})


def test_verify_leaves_a_changing_row_undecided_until_a_locked_read_matches():
    evidence = judged([rows((2 * n,), (2 * n + 1,)) for n in range(100)])
    assert (list(evidence.undecided), evidence.different) == ([KEY], {})
    evidence.add_locked_read(rows((500,), (500,)), KEY)
    assert (evidence.undecided, evidence.different) == ({}, {})


def test_verify_compares_rows_only_at_equal_binlog_positions_under_statement_logging():
    passing = [rows((n,), (n,)) for n in range(100)]
    assert not judged(passing).undecided
    assert judged(passing, logs_rows=False).undecided
    assert not judged([*passing, passing[-1]], logs_rows=False).undecided


def test_verify_needs_only_three_samples_to_confirm_a_difference_on_an_idle_source():
    evidence = RowDifferenceEvidence([KEY], 1, logs_rows=True)
    for _ in range(3):
        assert not evidence.different
        evidence.add_sample(rows((1,), (2,)), is_quiet=True)
    assert evidence.different == {KEY: [0]}


def test_slowly_changing_values_that_never_match_are_reported_as_different():
    samples = [rows((n // 3 * 2,), (n // 3 * 2 + 1,)) for n in range(2 * SAMPLES_TO_PROVE_DIFFERENCE)]
    assert not judged(samples[:SAMPLES_TO_PROVE_DIFFERENCE]).different
    assert judged(samples).different == {KEY: [0]}
