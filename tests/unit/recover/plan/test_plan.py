"""What a recovery has to apply, and backups and ends that do not fit."""

import pytest

from kingbus.base.pb.command_pb2 import Command, Purge, SourceConfig
from kingbus.mysql.binlog.gtid import GtidSet, MalformedGtidSetError, format_gtid_set
from kingbus.recover.plan.plan_start import gtids_before_position
from kingbus.recover.plan.roll_forward import BinlogRecoveryPlan, RecoveryPlanError, parse_single_gtid, plan_recovery
from kingbus.recover.search.stop_position import find_recovery_stop_position
from kingbus.relay.log.log_end import BinlogStopPosition
from tests.support.archived_node import ArchivedNode
from tests.support.relay_logs import UUID_A, BinlogFile, gtids
from tests.support.relay_node import RelayNode


def files_of(*counts: int) -> list[BinlogFile]:
    """Files with so many transactions each, numbered on from 1."""
    files, number = [], 1
    for at, count in enumerate(counts, start=1):
        previous = gtids(f"a:1-{number - 1}" if number > 1 else "")
        file = BinlogFile(f"binlog.{at:06}", UUID_A, previous)
        for _ in range(count):
            file.transaction(number)
            number += 1
        if at < len(counts):
            file.rotate(f"binlog.{at + 1:06}")
        files.append(file)
    return files


@pytest.fixture
def node() -> RelayNode:
    """Transactions 1 to 4, 5 to 8 and 9 to 12 in three files."""
    found = RelayNode()
    found.hold(*files_of(4, 4, 4), size=7)
    return found


async def planned(node: RelayNode, backup: str, after: str, without: str = "") -> BinlogRecoveryPlan:
    end = await find_recovery_stop_position(node.relay, after=gtids(after))
    return plan_recovery(node.relay.state, gtids(backup), end, left_out=gtids(without))


async def test_recovery_plan_counts_transactions_missing_from_the_backup(node: RelayNode) -> None:
    plan = await planned(node, "a:1-6", "a:10", "a:9")
    assert plan.end.executed == gtids("a:1-10")
    assert not plan.missing
    assert plan.transactions == 3  # 7, 8 and 10
    files = node.relay.state.files
    assert [part.file for part in plan.parts] == ["binlog.000002", "binlog.000003"]
    assert plan.parts[0].size == (files[1].end_position - 4) // 2
    assert plan.parts[1].until == plan.end.position
    assert not any(part.archived for part in plan.parts)


async def test_a_backup_with_an_empty_gtid_set_needs_every_transaction(node: RelayNode) -> None:
    plan = await planned(node, "", "a:12")
    assert plan.transactions == 12
    assert plan.estimated_bytes == sum(part.until - 4 for part in plan.parts)


async def test_recovery_plan_lists_purged_transactions_as_missing_unless_they_are_archived(node: RelayNode) -> None:
    archived = ArchivedNode(node)
    await archived.archive_all()
    node.command(Command(purge=Purge(first_index=node.relay.state.files[2].first_index)))
    node.log.first = node.relay.state.files[0].first_index
    plan = await planned(node, "a:1-6", "a:10")
    assert plan.missing == gtids("a:7-8")
    end = await find_recovery_stop_position(node.relay, after=gtids("a:10"))
    whole = plan_recovery(archived.dumper.state, gtids("a:1-6"), end)
    assert not whole.missing
    assert [part.archived for part in whole.parts] == [True, False]


@pytest.mark.parametrize(
    ("backup", "after", "without", "why"),
    [
        ("a:1-13", "a:10", "", r"never sent: aaaaaaaa-\S+:13"),
        ("a:1-4,b:1", "a:10", "", r"never sent: bbbbbbbb-\S+:1"),
        ("a:1-11", "a:10", "", r"taken after that end: it already contains \S+:11"),
        ("a:1-6", "a:10", "a:11", "11 cannot be left out: it is not before that end"),
        ("a:1-6", "a:10", "a:6", "6 cannot be left out: the backup contains it"),
    ],
)
async def test_a_plan_with_inconsistent_backup_end_or_skipped_gtids_is_refused(
    node: RelayNode, backup: str, after: str, without: str, why: str
) -> None:
    with pytest.raises(RecoveryPlanError, match=why):
        await planned(node, backup, after, without)


async def test_a_backup_of_another_flavor_is_refused(node: RelayNode) -> None:
    end = await find_recovery_stop_position(node.relay, after=gtids("a:10"))
    with pytest.raises(RecoveryPlanError, match="is from MariaDB, but the log is from MySQL"):
        plan_recovery(node.relay.state, GtidSet.parse("0-1-5"), end)


async def test_recovery_plan_is_refused_for_a_source_relayed_by_position(node: RelayNode) -> None:
    node.command(Command(source_config=SourceConfig(mode="position")))
    with pytest.raises(RecoveryPlanError, match="needs GTIDs, but the relay pulls by binlog file"):
        await planned(node, "a:1-6", "a:10")


async def test_binlog_position_is_converted_to_the_gtid_set_executed_before_it(node: RelayNode) -> None:
    """For every position between two transactions, in every file."""
    number = 0
    for file in files_of(4, 4, 4):
        for event in file.events:
            had = gtids(f"a:1-{number}" if number else "")
            if event.gtid is not None or not event.in_transaction:
                assert await gtids_before_position(node.relay, file.name, event.start) == had, event.start
            number += event.ends
    assert await gtids_before_position(node.relay, "binlog.000003", file.end) == gtids("a:1-12")


async def test_a_backup_position_inside_a_transaction_is_refused(node: RelayNode) -> None:
    """As that of a replica, whose files may have the same names."""
    inside = 0
    for file in files_of(4, 4, 4):
        for event in file.events:
            if event.gtid is None and event.in_transaction:
                inside += 1
                with pytest.raises(RecoveryPlanError, match=r"in the middle of a transaction") as refused:
                    await gtids_before_position(node.relay, file.name, event.start)
                assert "name the backup's GTID set" in refused.value.hint
    assert inside


async def test_backup_position_outside_the_stored_binlogs_is_refused(node: RelayNode) -> None:
    with pytest.raises(RecoveryPlanError, match=r"position mysql-bin\.000009:4, which is neither in the log"):
        await gtids_before_position(node.relay, "mysql-bin.000009", 4)
    with pytest.raises(RecoveryPlanError, match="past the end of that file"):
        await gtids_before_position(node.relay, "binlog.000001", 1 << 30)


class MariaState:
    """A log of domain 0, in which server 1 was followed by server 2, and of domain 5."""

    files: tuple[()] = ()
    executed = GtidSet.parse("0-1-10,0-2-11..20,5-1-3")
    purged = GtidSet.parse("0-1-6")
    source = source_config = None

    def previous_gtids(self, _row: object) -> bytes:
        raise AssertionError("there is no file")


def maria(backup: str, end: str, without: str = "") -> BinlogRecoveryPlan:
    at = BinlogStopPosition(ordinal=1, file="binlog.000001", position=99, executed=GtidSet.parse(end))
    left_out = parse_single_gtid(without) if without else GtidSet()
    return plan_recovery(MariaState(), GtidSet.parse(backup), at, left_out=left_out)


def test_mariadb_backup_position_covers_all_earlier_transactions_of_its_domain() -> None:
    plan = maria("0-1-8", "0-1-10,0-2-11..15,5-1-2", "0-2-12")
    assert plan.transactions == 2 + 4 + 2
    assert format_gtid_set(plan.end.executed) == "0-2-15,5-1-2"
    assert not plan.missing
    assert str(maria("0-1-4", "0-1-10").missing) == "0-1-5..6"
    with pytest.raises(RecoveryPlanError, match=r"taken after that end: it already contains 0-2-15$"):
        maria("0-2-15", "0-1-10")
    with pytest.raises(RecoveryPlanError, match="never sent"):
        maria("0-3-18", "0-1-10,0-2-11..20")


def test_a_gtid_range_is_refused_where_a_single_transaction_is_expected() -> None:
    assert parse_single_gtid("0-1-5").count() == 1
    assert parse_single_gtid(f"{str(gtids('a:1'))[:36]}:5").count() == 1
    with pytest.raises(MalformedGtidSetError, match="is not the GTID of one transaction"):
        parse_single_gtid(str(gtids("a:1-5")))
