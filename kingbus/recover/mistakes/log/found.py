"""Helper functions that extract GTIDs and commit times from the results of a binlog search (`GET /binlog/find`), and
compare the order of two found transactions.
"""

from collections.abc import Iterable, Mapping
from datetime import datetime
from functools import lru_cache
from string import digits
from typing import Any

from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.recover.search.question import transactions

BinlogSearchResult = Mapping[str, Any]
"""One result of a binlog search (`GET /binlog/find`): a JSON object with a transaction's GTID, binlog file, position,
time and tables.
"""


def gtid_set_of_transactions(found: Iterable[BinlogSearchResult]) -> GtidSet:
    """Return the GTIDs of these transactions as a set."""
    gtids = GtidSet()
    for uuid, tag, number in map(_parse_gtid, found):
        gtids.add(uuid, tag, number, number)
    return gtids


def is_in_gtid_set(found: BinlogSearchResult, gtids: GtidSet) -> bool:
    """Tell whether the GTID set contains the GTID of this transaction from a binlog search."""
    return gtids.contains_gtid(*_parse_gtid(found))


def _parse_gtid(found: BinlogSearchResult) -> tuple[bytes, str, int]:
    origin = found["gtid"].rstrip(digits)
    return *_parse_uuid_and_tag(origin), int(found["gtid"][len(origin) :])


@lru_cache
def _parse_uuid_and_tag(text: str) -> tuple[bytes, str]:
    """Parse the server UUID and the optional tag from the part of a GTID before the transaction number.

    The result is cached, because parsing each GTID in full would take seconds when very many transactions are undone.
    """
    return next(transactions(f"{text}1").runs())[:2]


def transaction_time(found: BinlogSearchResult) -> datetime:
    return datetime.fromisoformat(found["time"] or "1970-01-02T00:00:00Z")


def is_logged_after(one: BinlogSearchResult, other: BinlogSearchResult) -> bool:
    """Tell whether the transaction `one` was logged after the transaction `other`.

    Compare binlog positions within one file, or else GTID numbers from the same server. If neither applies, a later
    file name or a later commit time counts as later.
    """
    if one["file"] == other["file"]:
        return bool(one["position"] > other["position"])
    runs = [run for found in (one, other) for run in transactions(found["gtid"] or "").runs()]
    if len(runs) == 2 and runs[0][:2] == runs[1][:2]:
        return runs[0][2] > runs[1][2]
    return one["file"] > other["file"] or transaction_time(one) > transaction_time(other)
