"""A small form of `scripts/bench reader-memory`."""

import argparse

import pytest

from scripts.benchmark.named import reader_memory
from scripts.runner.summary import find_clean_conclusion

pytestmark = pytest.mark.mysql


def test_filtered_readers_of_a_compressed_transaction_do_not_each_hold_it(tmp_path):
    readers, megabytes = 48, 20
    with reader_memory.site(tmp_path) as servers:
        idle, peak = reader_memory.measure(*servers, reader_memory.COMPRESSED, readers, megabytes * 10**6)
    # Receiving, storing and unpacking the transaction take several copies, however many readers there are.
    assert peak - idle < 10 * megabytes + readers * reader_memory.GROWTH_MB_MAX


def test_the_command_ends_with_the_line_that_the_nightly_run_needs(capsys):
    words = ["--only", "small-rows-behind", "--megabytes", "2", "--readers", "12"]
    assert reader_memory.main(argparse.ArgumentParser(), words) == 0
    assert find_clean_conclusion(capsys.readouterr().out) == "1 row, 0 violations"
