"""Runs searches on a built log."""

from collections.abc import Sequence

from kingbus.recover.search.criteria import FoundTransaction, SearchCriteria
from kingbus.recover.search.transaction_search import TransactionSearch
from kingbus.relay.log.served_rows import ReadableBinlog
from tests.support.changes import START
from tests.support.relay_logs import UUID_A, BinlogFile, gtids


async def found(log: ReadableBinlog, limit: int = 1000, **conditions: object) -> list[FoundTransaction]:
    looking = TransactionSearch(log, SearchCriteria(**conditions), limit=limit, follows_renames=True)  # type: ignore[arg-type]
    every: list[FoundTransaction] = []
    while (part := await looking.step()) is not None:
        every += part
    if len(every) < limit:
        assert looking.scan_progress.read == looking.scan_progress.size
    return every


def numbers(every: Sequence[FoundTransaction]) -> list[int]:
    return [int(each.gtid.rpartition(":")[2]) for each in every]


def new_file(number: int, before: int) -> BinlogFile:
    previous = gtids(f"a:1-{before}" if before else "")
    return BinlogFile(f"binlog.{number:06}", UUID_A, previous, time=START)
