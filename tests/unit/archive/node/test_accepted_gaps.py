"""An accepted gap costs its own set, and no replica crosses it: in log, archive and a restore.

Transactions that were given up are neither sent nor needed.
"""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import trio.testing

from kingbus.archive.files.verify import find_catalogue_faults, list_accepted_gaps
from kingbus.base.pb.command_pb2 import AcceptGap, Command, Purge, ReceiverSession, SourceChoice
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.ingest import BinlogStreamParser
from kingbus.recover.plan.roll_forward import plan_recovery
from kingbus.recover.search.limits import (
    SearchWarningCode,
    join_search_warnings,
    read_search_warning_codes,
    warnings_as_json,
)
from kingbus.recover.search.question import SearchRequest, build_uncovered_range_warnings
from kingbus.recover.search.stop_position import (
    RecoveryStopPointNotFoundError,
    find_end_at_time,
    find_recovery_stop_position,
)
from kingbus.recover.search.whole_log import open_log_with_archive
from kingbus.relay.log.check import verify_state_against_raft_log
from kingbus.relay.state.command import encode_command
from tests.support.archive.restore import Restored, planned
from tests.support.archive.stray_transactions import Dump, before_gap, dumps_of, file_with, with_stray
from tests.support.archived_node import ArchivedNode
from tests.support.changes import START
from tests.support.events import packets_of
from tests.support.mariadb_events import MariaDBFile
from tests.support.relay_logs import gtids
from tests.support.relay_node import RelayNode, Replica, by_gtid, by_position
from tests.support.replicas.mariadb_dumps import KNOWS_ALL, at, holding

GAP = "a:5-6"
AFTER = "e2-binlog.000003"


def accept(node: RelayNode, missing: GtidSet) -> None:
    node.command(Command(accept_gap=AcceptGap(gtids=missing.encode(), keeps_files=True)))


def go_on(node: RelayNode) -> RelayNode:
    accept(node, gtids(GAP))
    node.session(epoch=2)
    node.hold(file_with(3, "a:1-6", 7, 8), file_with(4, "a:1-8", 9), file_with(5, "a:1-9"), size=4)
    return node


def sent(replica: Replica) -> list[int]:
    events = [each for each in replica.stored if each[4] == EventType.GTID]
    return [int.from_bytes(each[36:44], "little") for each in events]


def is_stopped(replica: Replica, missing: object = gtids(GAP)) -> bool:
    refusal = replica.refusal
    return refusal is not None and refusal.code == 1236 and f"'{missing}'" in refusal.message


@pytest.fixture(params=["log", "restarted", "archived 1", "archived 2", "archived 4", "restored"])
async def dump(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Dump]:
    """Dumps of the same history, wherever its files are."""
    node = go_on(before_gap())
    archive = ArchivedNode(node)
    await archive.archive_all()
    if request.param == "restored":
        restored = Restored(tmp_path / "data", planned(archive.store), archive.store)
        assert restored.relay.state.purged == gtids(GAP)
        assert list(verify_state_against_raft_log(restored.database, restored.log))
        yield dumps_of(restored)
        restored.close()
    elif request.param.startswith("archived"):
        archive.purge(int(request.param[-1]))
        elsewhere = ArchivedNode(node, store=archive.store)  # it reads the entries back
        yield elsewhere.dump
        assert elsewhere.dumper.state.purged == gtids(GAP)
    else:
        if request.param == "restarted":
            node.restart()
        yield node.dump


async def test_dump_stops_at_an_accepted_gap_unless_the_replica_has_the_missing_gtids(dump: Dump) -> None:
    for request, before in (
        (by_gtid(), [1, 2, 3, 4]),
        (by_gtid("a:1-3:7-9"), [4]),
        (by_position("binlog.000002"), [3, 4]),
    ):
        replica = await dump(request)
        assert sent(replica) == before and is_stopped(replica)
        assert not any(AFTER in kind for kind in replica.kinds)
    end = file_with(2, "a:1-2", 3, 4).events[-1].end
    for request in (by_gtid("a:1-4"), by_position("binlog.000002", end), by_position("binlog.000003")):
        replica = await dump(request)
        assert not replica.raw and is_stopped(replica)
    assert AFTER in replica.refusal.message
    assert is_stopped(await dump(by_gtid("a:1-5")), gtids("a:6"))
    for request, rest in (
        (by_gtid("a:1,a:5-6"), [2, 3, 4, 7, 8, 9]),
        (by_gtid("a:1-6"), [7, 8, 9]),
        (by_position(AFTER), [7, 8, 9]),
    ):
        replica = await dump(request)
        assert replica.finished and sent(replica) == rest


async def test_accepting_a_gtid_gap_ends_binlog_dumps_that_are_already_running() -> None:
    """A server may have been given the set since it connected, so it is made to reconnect."""
    node, added = before_gap(), "b:1-500"
    async with (
        node.dumping(by_gtid(non_blocking=False)) as lacking,
        node.dumping(by_position(non_blocking=False)) as positioned,
        node.dumping(by_gtid(added, non_blocking=False)) as having,
        node.dumping(by_gtid(non_blocking=False, is_server=True, server_id=77)) as server,
    ):
        accept(node, gtids(added))
        node.session(epoch=2)
        node.hold(file_with(3, f"a:1-4,{added}", 5))
        await trio.testing.wait_all_tasks_blocked()
    assert sent(lacking) == sent(positioned) == sent(server) == [1, 2, 3, 4]
    assert is_stopped(lacking, gtids(added)) and is_stopped(positioned, gtids(added))
    assert server.refusal.code == 1105
    assert sent(having) == [1, 2, 3, 4, 5]
    assert is_stopped(await node.dump(by_gtid("a:1-3", is_server=True, server_id=77)), gtids(added))


def go_on_with(node: RelayNode, file: MariaDBFile) -> None:
    """A new epoch of a MariaDB log."""
    session = ReceiverSession(epoch=2, source_uuid="mariadb-server-2", flavor="mariadb")
    session.source_address = "b:3306"
    node.command(Command(receiver_session=session))
    stream = BinlogStreamParser(node.relay.state.get_replication_resume_position())
    for packet in packets_of(list(file.sent_from(4))):
        stream.receive(packet)
    for batch in stream.take(idle=True):
        node.commit(encode_command(Command(event_batch=batch.meta), batch.packets))


async def test_mariadb_dump_must_start_after_an_accepted_gap_to_get_later_events() -> None:
    node = holding(MariaDBFile().begin().insert(1).insert(2))
    missing = GtidSet.parse("0-1-3..4")
    accept(node, missing)
    go_on_with(node, MariaDBFile(name="mdb-bin.000003").begin(GtidSet.parse("0-1-4")).insert(5))
    for request, count, stops in (
        (at("0-1-1"), 1, True),
        (at("0-1-2"), 0, True),
        (at("0-1-3"), 0, True),
        (by_position(**KNOWS_ALL), 2, True),
        (at("0-1-4"), 1, False),
    ):
        replica = await node.dump(request)
        assert replica.kinds.count(str(int(EventType.GTID_MARIADB))) == count
        assert is_stopped(replica, missing) if stops else replica.finished


async def test_archive_stores_all_binlogs_and_records_the_accepted_gap(tmp_path: Path) -> None:
    """Also in pieces, while the gap is accepted and no file follows it yet."""
    node = before_gap()
    archive = ArchivedNode(node, open_every=0)
    await archive.archive_all()
    accept(node, gtids("a:5"))
    await archive.archiver.pieces.step()
    assert archive.archiver.latest_recoverable_point()[1] == gtids("a:1-4")
    go_on(node)
    await archive.archiver.pieces.step()
    read = ArchivedNode(node, store=archive.store)
    for _ in ("in pieces", "as a whole"):
        await read.archiver.reload_catalogue()
        assert not list(find_catalogue_faults(read.catalogue))
        assert list_accepted_gaps(read.catalogue.files()) == [(AFTER, str(gtids(GAP)))]
        await archive.archive_all()
    restored = Restored(tmp_path / "data", planned(archive.store, first=AFTER), archive.store)
    assert restored.relay.state.files[0].served_name == AFTER
    assert restored.relay.state.purged == gtids("a:1-6")
    restored.close()


@pytest.mark.parametrize("purged", [0, 3])
async def test_search_and_recovery_report_the_gtids_of_an_accepted_gap_as_missing(purged: int) -> None:
    node = go_on(before_gap())
    archive = ArchivedNode(node)
    await archive.archive_all()
    if purged:
        archive.purge(purged)

    async def missing(backup: str, until: float = 0, **end: object) -> GtidSet:
        log = await open_log_with_archive(node.relay, archive.archiver)
        stop = (await find_end_at_time(log, until)).end if until else await find_recovery_stop_position(log, **end)
        return plan_recovery(log.state, gtids(backup), stop).missing

    assert not await missing("a:1", after=gtids("a:4"))
    assert not await missing("a:1", until=START + 3.5)
    assert not await missing("a:1,a:5-6", after=gtids("a:9"))
    for end in ({"after": gtids("a:7")}, {"before": gtids("a:7")}, {"until": START + 5.5}):
        assert await missing("a:1", **end) == gtids(GAP)
    with pytest.raises(RecoveryStopPointNotFoundError, match="accepted gap"):
        await missing("a:1", after=gtids("a:5"))
    log = await open_log_with_archive(node.relay, archive.archiver)
    for given, is_told in (
        ({"table": "shop.orders"}, True),
        ({"gtid": str(gtids("a:4-9"))}, True),
        ({"gtid": str(gtids("a:1-4"))}, False),
        ({"from": "2024-01-01 00:00:00"}, False),
    ):
        limits = await build_uncovered_range_warnings(log, SearchRequest(given, limit=9))
        told = join_search_warnings(limits)
        assert told == limits[SearchWarningCode.GAP]
        assert read_search_warning_codes(warnings_as_json(limits)) == {SearchWarningCode.GAP} if is_told else not told
        assert told.startswith(f"{gtids(GAP)} is in an accepted gap") if is_told else not told


async def test_accepted_gap_stays_in_gtid_purged_when_older_binlogs_are_purged() -> None:
    node = before_gap()
    description = file_with(2, "a:1-2").events[0].data
    node.command(Command(purge=Purge(description=description, mark=True)))
    accept(node, gtids(GAP))
    node.command(Command(purge=Purge(description=description, first_index=1 << 30)))
    assert node.relay.state.purged == gtids("a:1-6")
    node.session(epoch=2)
    node.hold(file_with(3, "a:1-6", 7))
    assert (await node.dump(by_gtid("a:1-4"))).refusal.code == 1236
    assert sent(await node.dump(by_gtid("a:1-6"))) == [7]


@pytest.mark.parametrize("where", ["log", "archive", "nowhere"])
async def test_transactions_discarded_at_failover_are_not_sent_to_or_required_of_replicas(where: str) -> None:
    archive = ArchivedNode(with_stray())
    if where == "archive":
        await archive.archive_all()
    if where != "log":
        archive.purge(2)
    for had, rest in (("a:1-3", [11, 12]), ("a:1-4", [11, 12]), ("a:1-3,b:11", [12])):
        replica = await archive.dump(by_gtid(had))
        assert replica.finished and sent(replica) == rest
    assert archive.dumps_of_log == 3
    early = await archive.dump(by_gtid("a:1"))
    assert early.refusal.code == 1236 if where == "nowhere" else sent(early) == [2, 3, 11, 12]


@pytest.mark.parametrize("is_purged", [False, True])
async def test_mariadb_replicas_continue_with_or_without_a_discarded_transaction(is_purged: bool) -> None:
    """The second source has used the number of 0-1-3 for a transaction of its own."""
    node = holding(MariaDBFile().begin().insert(1).insert(2).insert(3))
    choice = SourceChoice(number=1, address="b:3306", server_uuid="mariadb-server-2")
    choice.given_up = GtidSet.parse("0-1-3..3").encode()
    node.command(Command(source_choice=choice))
    file = MariaDBFile(name="new.000001").begin(GtidSet.parse("0-1-2"))
    go_on_with(node, file.insert(3, server=2).insert(4, server=2))
    if is_purged:
        ArchivedNode(node).purge(1)
    for position, rest in (
        ("0-1-1", [] if is_purged else [(1, 2), (2, 3), (2, 4)]),
        ("0-1-2", [(2, 3), (2, 4)]),
        ("0-1-3", [(2, 3), (2, 4)]),
        ("0-2-3", [(2, 4)]),
    ):
        replica = await node.dump(at(position))
        events = [each for each in replica.stored if each[4] == EventType.GTID_MARIADB]
        assert [(each[5], each[19]) for each in events] == rest
        assert replica.finished == bool(rest)


async def test_transaction_discarded_at_failover_is_not_served_after_an_archive_restore(tmp_path: Path) -> None:
    archive = ArchivedNode(with_stray())
    await archive.archive_all()
    restored = Restored(tmp_path / "data", planned(archive.store), archive.store)
    assert sent(await dumps_of(restored)(by_gtid("a:1-2"))) == [3, 11]
    restored.close()


async def test_recovery_includes_discarded_transactions_only_when_targeting_the_old_source() -> None:
    node = with_stray()
    for last, rest in (("a:4", [3, 4]), ("b:11", [3, 11])):
        end = await find_recovery_stop_position(node.relay, after=gtids(last))
        assert sent(await node.dump(by_gtid("a:1-2", end=end))) == rest
