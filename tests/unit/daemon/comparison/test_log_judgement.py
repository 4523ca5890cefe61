"""What proves that two logs differ, who serves then, and what the operator is told."""

from itertools import product
from typing import Any

import pytest

from kingbus.base.pb.peer_pb2 import ChannelGtids, LogDifference, LogSummary
from kingbus.daemon.comparison.comparer import hash_entry
from kingbus.daemon.comparison.judgement import Side, describe_difference, find_difference, may_serve, revise
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.raft.types import Entry, EntryType


def log(text: str, *, purged: int = 0, gtids: str = "", stored: str = "", **fields: Any) -> LogSummary:
    """Each word is an entry's term and content. Those after `|` are not committed."""
    words, committed = text.replace("|", "").split(), len(text.partition("|")[0].split())
    entries = [Entry(int(word[0]), at, EntryType.NORMAL, word[1:].encode()) for at, word in enumerate(words, 1)]
    channel = ChannelGtids(executed=GtidSet.parse(gtids).encode(), stored=GtidSet.parse(stored or gtids).encode())
    return LogSummary(
        term=entries[-1].term,
        last_index=len(entries),
        committed=committed,
        committed_term=entries[committed - 1].term,
        applied=committed,
        entries=map(hash_entry, entries[purged:]),
        channels=[channel] if gtids else [],
        has_all_gtids=bool(gtids),
        **fields,
    )


def test_no_lag_and_no_purge_makes_one_log_differ_from_itself() -> None:
    words = ["1a", "2", "2b", "3", "3c"]
    views = [
        log(" ".join([*words[:commit], "|", *words[commit:last]]), purged=purged, gtids=f"0-1-{commit}")
        for last in range(1, 6)
        for commit in range(1, last + 1)
        for purged in range(commit + 1)
    ]
    assert not any(find_difference(*pair) for pair in product(views, views))


@pytest.mark.parametrize(
    ("one", "other", "differ"),
    [
        (log("1a | 1b"), log("1a 2 2c"), False),
        (log("1a", leads=True), log("1a 2 2c"), False),
        (log("1a", log_id=7), log("1a"), False),
        (log("1a", log_id=7), log("1a", log_id=8), True),
        (log("1a 2b"), log("1a 2c 2d"), True),
        (log("1a | 2b"), log("1a | 2c"), True),
        (log("1a 2b 3"), log("1a 2c 3"), True),
        (log("1a 2"), log("1a 3 3b"), True),
        (log("1a 3"), log("1a 2 2b", purged=2), True),
        (log("1a 2b", gtids="0-1-9"), log("1a 2c 2d", purged=2, gtids="0-1-5"), True),
    ],
)
def test_both_members_reach_the_same_verdict(one: LogSummary, other: LogSummary, differ: bool) -> None:
    assert bool(find_difference(one, other)) == bool(find_difference(other, one)) == differ


def test_leader_that_lacks_commits_is_told_and_believes_it_only_while_it_is_told() -> None:
    leader = log("1a 2", leads=True)
    assert find_difference(log("1a 2 2b"), leader)
    told = revise(None, leader, log("1a 2 2b", has_found_difference=True))
    assert told is not None
    assert revise(told, leader, log("1a 2 2b")) is None


def test_difference_outlasts_a_purge_but_not_the_return_of_the_right_directory() -> None:
    own = log("1a 2b")
    known = revise(None, own, log("1a 2c"))
    assert revise(known, own, log("1a 2c 2d", purged=2)) is not None
    assert revise(known, own, log("1a 2b 2d")) is None


def test_member_that_has_skipped_transactions_is_not_later_taken_to_lag() -> None:
    own = log("1a 1b", gtids="0-1-2")
    known = revise(None, own, log("1a 1b", gtids="0-1-5"))
    later = revise(known, own, log("1a 1b 1c", gtids="0-1-6"))
    assert later is not None and later.kind == LogDifference.GTIDS


def test_only_a_node_that_differs_from_a_voter_needs_a_majority_to_serve() -> None:
    assert may_serve(voters=(1, 2, 3), alike={1, 2}, differing={3})
    assert may_serve(voters=(1, 2, 3), alike={1}, differing={4})
    assert not may_serve(voters=(1, 2, 3), alike={3, 4}, differing={1})


@pytest.mark.parametrize(
    ("odd", "most", "is_replaced"),
    [
        (log("1a", gtids="0-1-5"), log("1b", gtids="0-1-9"), True),
        (log("1a", gtids="0-1-9"), log("1b", gtids="0-1-5"), False),
        (log("1a", gtids="0-1-5"), log("1b", gtids="0-1-9", stored="0-1-6..9"), False),
        (log("1a | 1c", gtids="0-1-5"), log("1b", gtids="0-1-5"), False),
        (log("1a"), log("1b"), False),
        (log("1a", gtids="0-1-5", log_id=1), log("1b", gtids="0-1-9", log_id=2), False),
    ],
)
def test_replacement_is_advised_only_if_nothing_is_lost(odd: LogSummary, most: LogSummary, is_replaced: bool) -> None:
    few, many = Side(names=["n3"], log=odd, is_majority=False), Side(names=["n1", "n2"], log=most, is_majority=True)
    problem = describe_difference(few, many)
    assert problem == describe_difference(many, few)
    assert ("`kingbus member replace n3`" in problem.action) == is_replaced
