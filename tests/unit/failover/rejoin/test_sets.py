"""Which transactions of a former source are its own."""

import pytest

from kingbus.failover.rejoin.sets import (
    SharedAndUnreplicatedGtids,
    format_gtid_binlog_state,
    has_no_writes_since_rewind,
    split_mariadb_unreplicated_gtids,
    split_mysql_unreplicated_gtids,
)
from kingbus.mysql.binlog.gtid import GtidSet

OLD = "aaaaaaaa-aaaa-aaaa-aaaa-aaaaaaaaaaaa"
NEW = "bbbbbbbb-bbbb-bbbb-bbbb-bbbbbbbbbbbb"
parse = GtidSet.parse


def test_mysql_gtids_missing_on_other_servers_are_errant_on_the_old_source() -> None:
    split = split_mysql_unreplicated_gtids(parse(f"{OLD}:1-9,{NEW}:1-2"), parse(f"{OLD}:1-4:6-7,{NEW}:1-50"))
    assert split == SharedAndUnreplicatedGtids(
        shared_gtids=parse(f"{OLD}:1-4:6-7,{NEW}:1-2"), unreplicated_gtids=parse(f"{OLD}:5:8-9")
    )


@pytest.mark.parametrize(
    ("state", "had", "purged", "kept", "own"),
    [
        pytest.param("0-1-97", "0-1-97,0-2-120", "", "0-1-97", [], id="after a switchover"),
        pytest.param("0-1-99", "0-1-97,0-2-120", "", "0-1-97", [98, 99], id="after a crash"),
        pytest.param(*("0-2-50,0-1-51", "0-1-40,0-2-50,0-3-60", "", "0-1-40,0-2-50", [51]), id="in its second turn"),
        pytest.param(*("0-1-45,0-2-50", "0-1-40,0-2-60", "0-2-55", "0-1-40,0-2-50", [45]), id="among applied ones"),
        pytest.param("0-1-45,0-2-50", "0-2-60", "0-2-9", "0-2-50", [45], id="its only one"),
        pytest.param("0-7-5,0-2-50", "0-2-60", "0-2-9", "0-7-5,0-2-50", [], id="before the logs"),
        pytest.param("0-1-9,4-1-2", "0-1-9", "", "0-1-9", [1, 2], id="in a domain of its own"),
    ],
)
def test_unreplicated_mariadb_sequence_numbers_are_errant_on_the_old_source(
    state: str, had: str, purged: str, kept: str, own: list[int]
) -> None:
    split = split_mariadb_unreplicated_gtids(parse(state), parse(had), purged=parse(purged), server_id=1)
    assert format_gtid_binlog_state(split.shared_gtids) == kept
    assert [n for _, _, first, last in split.unreplicated_gtids.runs() for n in range(first, last + 1)] == own


def test_write_to_the_old_source_during_its_rollback_is_detected() -> None:
    split = SharedAndUnreplicatedGtids(shared_gtids=parse(f"{OLD}:1-7"), unreplicated_gtids=parse(f"{OLD}:8"))
    verdicts = {"": True, f"{OLD}:1-8": True, f"{OLD}:1-9": False, f"{OLD}:1": False}
    for logged, verdict in verdicts.items():
        assert has_no_writes_since_rewind(split, parse(logged), is_mariadb=False) == verdict, logged

    split = split_mariadb_unreplicated_gtids(parse("0-1-8,1-2-3"), parse("0-1-7,1-2-3"), purged=parse(""), server_id=1)
    verdicts = {"": True, "0-1-8,1-2-3": True, "0-1-8": True, "0-1-9,1-2-3": False, "0-1-1": False}
    for logged, verdict in verdicts.items():
        assert has_no_writes_since_rewind(split, parse(logged), is_mariadb=True) == verdict, logged
