"""After a copy, each reader gets the former source's transactions unless it was made from the copy."""

from uuid import UUID

import pytest

from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.copies import Copy, Losses, find_rest_of_copy, select_needless_gtids
from kingbus.relay.replicas.dump.request import DumpRequest


def gtids(text: str) -> GtidSet:
    return GtidSet.parse(",".join(f"{UUID(int=int(each[0], 16))}{each[1:]}" for each in text.split()))


# Server a was copied to b, and b to c. Before that, f:9 was given up in the ordinary way.
COPIES = [Copy(gtids("b:1-3"), gtids("a:1-5")), Copy(gtids("c:1-2"), gtids("b:4-6"))]
STATE = Losses(gtids("f:9 a:1-5 b:1-6 c:1-2"), COPIES)


@pytest.mark.parametrize(
    ("had", "sent", "rest"),
    [
        ("", "a:1-5 b:4-6", ""),
        ("a:1-2", "a:3-5 b:4-6", ""),
        ("a:1-5 b:4", "b:5-6", ""),
        ("a:1-2 b:1-3", "a:3-5 b:4-6", ""),
        ("b:1-3", "b:4-6", ""),
        ("b:1-5", "b:6", ""),
        ("c:1-2", "", ""),
        ("b:1-2", None, "b:3"),
        ("c:1", None, "c:2"),
    ],
)
def test_reader_gets_each_row_once_or_an_error(had: str, sent: str | None, rest: str) -> None:
    assert find_rest_of_copy(STATE, gtids(had)) == gtids(rest)
    if sent is not None:
        skipped = select_needless_gtids(STATE, gtids(had)).union(gtids(had))
        assert gtids("f:9 a:1-5 b:4-6").subtract(skipped) == gtids(sent)


def test_backup_of_the_copy_skips_originals_that_a_later_source_has_again() -> None:
    assert select_needless_gtids(Losses(gtids("b:1-3"), COPIES[:1]), gtids("b:1-4")) == gtids("a:1-5 b:1-3")


def test_further_relay_that_has_only_waived_the_copy_gets_the_originals() -> None:
    request = DumpRequest(kind="gtid", gtid_set=gtids("b:1-3"), replica_uuid=str(UUID(int=1, version=5)))
    assert not request.select_needless_gtids(STATE).overlaps(gtids("a:1-5"))
