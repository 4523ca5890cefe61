"""Where the log ends as it was: before and after each transaction, and at each moment."""

from collections.abc import Sequence

import pytest
import trio
from hypothesis import given, settings
from hypothesis import strategies as st

from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import make_domain_server_key
from kingbus.recover.search import time_search
from kingbus.recover.search.criteria import FoundTransaction
from kingbus.recover.search.question import SearchRequest
from kingbus.recover.search.stop_position import (
    RecoveryStopPointNotFoundError,
    find_end_at_time,
    find_recovery_stop_position,
)
from kingbus.recover.search.transaction_search import TransactionSearch
from kingbus.recover.search.whole_log import open_log_with_archive
from kingbus.relay.log.log_end import BinlogStopPosition
from tests.support.archived_node import ArchivedNode, small_chunks
from tests.support.relay_logs import GTID, QUERY, ROWS, UUID_A, XID, BinlogFile, gtids, packets_of
from tests.support.relay_node import RelayNode

START = 1_700_000_000
"""The first second of all these files."""


def timed(file: BinlogFile, number: int, microseconds: int, *, rows: int = 1) -> None:
    """A transaction as MySQL 8 writes it: committed at this time after START, begun long before."""
    file.time = START - 1000
    body = b"\x01" + file.uuid + number.to_bytes(8, "little") + b"\x02" + bytes(16)
    body += (START * 1_000_000 + microseconds).to_bytes(7, "little") + b"\x00"
    inside = {"in_transaction": True}
    file._add(GTID, body, gtid=(file.uuid, "", number), **inside)
    file._add(QUERY, bytes(13) + b"\0BEGIN", **inside)
    for _ in range(rows):
        file._add(ROWS, bytes(10), **inside)
    file._add(XID, number.to_bytes(8, "little"), ends=True, **inside)


def files_of(*times: list[int]) -> list[BinlogFile]:
    """A file for each list, with transactions committed at these times; they are 1, 2, 3..."""
    files, number = [], 1
    for at, microseconds in enumerate(times):
        previous = gtids(f"a:1-{number - 1}" if number > 1 else "")
        file = BinlogFile(f"binlog.{at + 1:06}", UUID_A, previous, time=START - 1000)
        for each in microseconds:
            timed(file, number, each, rows=1 + number % 3)
            number += 1
        if at + 1 < len(times):
            file.rotate(f"binlog.{at + 2:06}")
        files.append(file)
    return files


def expected(files: list[BinlogFile], number: int) -> tuple[str, int, str]:
    """File, position and set after transaction `number`."""
    for file in files:
        for event in file.events:
            if event.ends and int.from_bytes(event.data[19:27], "little") == number:
                return file.name, event.end, str(gtids(f"a:1-{number}"))
    raise AssertionError(number)


def told(end: BinlogStopPosition) -> tuple[str, int, str]:
    return end.file, end.position, str(end.executed)


logs = st.lists(st.lists(st.integers(0, 3), max_size=6), min_size=1, max_size=5)
"""For each file, by how many microseconds each transaction was committed after the one before."""


@given(steps=logs, size=st.integers(1, 12), purged=st.integers(0, 4), data=st.data())
@settings(max_examples=60, deadline=None)
def test_recovery_end_point_always_falls_on_a_transaction_boundary(
    steps: list[list[int]], size: int, purged: int, data: st.DataObject
) -> None:
    """Wherever files and batches begin, and however much of it only the archive has."""
    at, times = 0, []
    for step in steps:
        times.append([at := at + each for each in step])
    files = files_of(*times)
    node = RelayNode()
    node.hold(*files, size=size)
    every = [each for file in times for each in file]
    if not every:
        return
    number = data.draw(st.integers(1, len(every)))
    limit = data.draw(st.integers(0, every[-1] + 1))
    by_then = sum(each <= limit for each in every)

    async def check() -> None:
        archived = ArchivedNode(node)
        await archived.archive_all()
        if purged and purged < len(files):
            archived.purge(purged)
        for log in (node.relay, await open_log_with_archive(node.relay, archived.archiver)):
            if log is node.relay and log.state.purged:
                continue
            assert told(await find_recovery_stop_position(log, after=gtids(f"a:{number}"))) == expected(files, number)
            if number > 1:
                end = await find_recovery_stop_position(log, before=gtids(f"a:{number}"))
                assert told(end) == expected(files, number - 1)
            if by_then:
                end = (await find_end_at_time(log, START + limit / 1e6)).end
                assert told(end) == expected(files, by_then)
                assert end.time == START
            else:
                with pytest.raises(RecoveryStopPointNotFoundError, match="before the oldest transaction"):
                    await find_end_at_time(log, START + limit / 1e6)

    with pytest.MonkeyPatch.context() as patch:
        small_chunks(patch, 300)
        patch.setattr(time_search, "NEAR_BYTES", 500)
        trio.run(check)


async def test_recovery_end_point_outside_the_log_is_refused_with_a_reason() -> None:
    """Each with a reason of its own."""
    node = RelayNode()
    with pytest.raises(RecoveryStopPointNotFoundError, match="no transactions yet"):
        await find_end_at_time(node.relay, START)
    node.session(start_set=gtids("a:1-3"))
    file = BinlogFile("binlog.000001", UUID_A, gtids("a:1-3"), time=START)
    file.transaction(4)
    file.transaction(5)
    node.hold(file)
    for wanted, why in (
        (gtids("a:3"), "older than everything"),
        (gtids("a:6"), "not in the log"),
        (gtids("b:1"), "not in the log"),
        (gtids("a:4-5"), "not the GTID of one transaction"),
        (GtidSet(), "not the GTID of one transaction"),
    ):
        with pytest.raises(RecoveryStopPointNotFoundError, match=why):
            await find_recovery_stop_position(node.relay, after=wanted)
    with pytest.raises(RecoveryStopPointNotFoundError, match="nothing before"):
        await find_recovery_stop_position(node.relay, before=gtids("a:4"))
    with pytest.raises(RecoveryStopPointNotFoundError, match="in the future"):
        await find_end_at_time(node.relay, 1 << 40)
    with pytest.raises(RecoveryStopPointNotFoundError, match="before the oldest"):
        await find_end_at_time(node.relay, START - 100)


async def test_recovery_by_time_uses_statement_timestamps_if_the_source_lacks_commit_times() -> None:
    """Its transactions are dated by their statements. A later one ends the search, even if one that began earlier comes
    behind it.
    """
    node = RelayNode()
    file = BinlogFile("binlog.000001", UUID_A, gtids(""))
    for number, second in enumerate((10, 20, 30, 15, 40), start=1):
        file.time = START + second - 1
        file.transaction(number)
    node.hold(file, size=3)
    end = (await find_end_at_time(node.relay, START + 25)).end
    assert told(end) == expected([file], 2)
    assert end.time == START + 20


async def test_mariadb_gtid_as_recovery_end_point_selects_a_single_transaction() -> None:
    """As a set it would include all before it."""
    node = RelayNode()
    file = BinlogFile("binlog.000001", make_domain_server_key(0, 5), GtidSet(), time=START)
    for number in range(1, 6):
        file.transaction(number)
    node.hold(file, size=3)
    end = await find_recovery_stop_position(node.relay, after=GtidSet.parse("0-5-3"))
    assert end.executed == GtidSet.parse("0-5-3")
    assert end == await find_recovery_stop_position(node.relay, before=GtidSet.parse("0-5-4"))
    with pytest.raises(RecoveryStopPointNotFoundError, match="0-5-6 is not in the log"):
        await find_recovery_stop_position(node.relay, after=GtidSet.parse("0-5-6"))
    (found,) = await _found(node, "0-5-3")
    assert found.gtid == "0-5-3"


async def _found(node: RelayNode, text: str) -> Sequence[FoundTransaction]:
    question = SearchRequest({"gtid": text}, limit=10)
    return await TransactionSearch(node.relay, question.criteria, limit=10).step() or ()


async def test_recovery_end_point_excludes_an_unfinished_transaction() -> None:
    """The end is the visible one, and its set has nothing of what is still coming."""
    node = RelayNode()
    file = BinlogFile("binlog.000001", UUID_A, gtids(""), time=START)
    file.transaction(1)
    whole = len(file.events)
    file.transaction(2)
    node.session()
    node.batch(file, packets_of(file.events)[: whole + 2])
    end = (await find_end_at_time(node.relay, START + 1000)).end
    assert told(end) == expected([file], 1)


@pytest.mark.parametrize(
    ("until", "quiet", "received_until"),
    [
        (19, None, None),  # a later transaction proves it
        (20, None, 19),  # there may be more of the last second
        (25, None, 19),
        (25, 5, 19),  # the receiver lags
        (25, 25, None),  # the source had nothing more
        (26, 25, 25),
    ],
)
async def test_recovery_target_time_is_final_once_no_earlier_transaction_can_arrive(
    until: int, quiet: int | None, received_until: int | None
) -> None:
    """With transactions in the seconds 10 and 20. Otherwise it says up to when it would be."""
    node = RelayNode()
    node.hold(*files_of([10_000_000, 20_000_000]))
    found = await find_end_at_time(node.relay, START + until, received_until=None if quiet is None else START + quiet)
    assert told(found.end) == told((await find_end_at_time(node.relay, START + until)).end)
    assert found.is_log_complete == (received_until is None)
    assert found.received_until == (None if received_until is None else START + received_until)
