"""The pure steps of the parts that read a log as it was committed."""

import struct

from scripts.benchmark.figures import Load, Series, summarize
from scripts.benchmark.log_readers import Answer, transactions_of
from scripts.benchmark.tables import report_lines


def event(kind, body=b""):
    return struct.pack("<4xB4xI6x", kind, 19 + len(body)) + body


def test_truncated_benchmark_output_is_accepted_only_if_flagged_as_partial():
    whole = Answer(parts=[1, 2, 3])
    assert Answer(parts=[1, 2, 3]).agrees_with(whole)
    assert Answer(parts=[1, 2], is_whole=False).agrees_with(whole)
    assert not Answer(parts=[1, 2]).agrees_with(whole)
    assert not Answer(parts=[1, 3], is_whole=False).agrees_with(whole)


def test_benchmark_helper_filters_transactions_by_table():
    own, other = event(19, b"\4shop\0\6prices\0"), event(19, b"\4shop\0\7prices2\0")
    first, second, third = (event(33) + maps + event(16) for maps in (own * 2, other, other + own))
    rotate = event(4)
    assert transactions_of(first + second + third + rotate, "shop.prices") == [first, third]


def test_benchmark_stopped_early_is_scored_from_one_run_and_labelled_as_partial():
    series = Series(remarks={"catch-up, as committed": "from the first 5.0% of the log"})
    for seconds in (2.0, 9.0, 9.0):
        series.add("catch-up, the source", seconds)
    series.add("catch-up, as committed", 40.0)
    load = Load(transactions=1000, binlog_bytes=80_000_000)

    result = summarize("committed-small", series, load, turns=3)

    row = result["measurements"][1]
    assert (row["mb_per_second"], row["ratio"], row["met"]) == (2.0, 0.05, False)
    assert "  catch-up, as committed: from the first 5.0% of the log" in report_lines([result])
