"""MariaDB logs whose numbers do not rise in a domain: a position is a place in the log's order."""

from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
import trio
from hypothesis import given, settings
from hypothesis import strategies as st

from kingbus.archive.node.keep_policy import RetentionLimits, select_files_to_delete
from kingbus.base.pb.command_pb2 import AcceptGap, Command, ReceiverSession, SourceChoice
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb import MariaDBGtid
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition, make_domain_server_key
from kingbus.mysql.servers.wire.commands import mariadb_start_gtid_position, to_gtid_resume_point
from kingbus.recover.plan.roll_forward import RecoveryPlanError, plan_recovery
from kingbus.recover.search.stop_position import RecoveryStopPointNotFoundError, find_recovery_stop_position
from kingbus.relay.log.gtid_position import find_gtid_position_before
from kingbus.relay.state.backups import RegisteredBackup
from tests.support.archive.restore import Restored, planned
from tests.support.archive.stray_transactions import dumps_of
from tests.support.archived_node import ArchivedNode
from tests.support.mariadb_events import MariaDBFile
from tests.support.relay_node import Replica
from tests.support.replicas.mariadb_dumps import at, holding

Gtid = tuple[int, int, int]
ROTATE = None


def files_of(*log: Gtid | None) -> list[MariaDBFile]:
    """Files with these transactions; the last entry of a domain in a GTID_LIST is its position."""
    files, state = [MariaDBFile().begin()], list[Gtid]()
    for gtid in log:
        if gtid is ROTATE:
            name = f"mdb-bin.{len(files) + 1:06}"
            files[-1].rotate(name)
            files.append(MariaDBFile(name).begin(sorted(state, key=lambda each: each[0])))
        else:
            files[-1].insert(gtid[2], domain=gtid[0], server=gtid[1])
            state = [*(each for each in state if each[:2] != gtid[:2]), gtid]
    return files


def position(log: list[Gtid]) -> MariadbGtidPosition:
    return MariadbGtidPosition({domain: (server, number) for domain, server, number in log})


def sent(replica: Replica) -> list[Gtid]:
    assert replica.refusal is None
    events = (each for each in replica.stored if each[4] == EventType.GTID_MARIADB)
    return [(each.domain, each.server, each.sequence) for each in map(MariaDBGtid.decode, events)]


@st.composite
def logs(draw: st.DrawFn) -> list[Gtid | None]:
    """Three servers write in two domains, and each counts for itself."""
    step = st.tuples(st.integers(0, 1), st.integers(1, 3), st.sampled_from([1, 1, 1, 4]))
    ends: dict[tuple[int, int], int] = {}
    log: list[Gtid | None] = []
    for domain, server, more in draw(st.lists(step, min_size=1, max_size=12)):
        ends[domain, server] = ends.get((domain, server), 0) + more
        log += [(domain, server, ends[domain, server]), *([ROTATE] if draw(st.integers(0, 3)) == 0 else [])]
    return log


@settings(max_examples=60, deadline=None)
@given(log=logs(), batch_bytes=st.sampled_from([300, 700, 1 << 20]), data=st.data())
def test_mariadb_gtid_positions_select_transactions_by_log_order(
    log: list[Gtid | None], batch_bytes: int, data: st.DataObject
) -> None:
    """Each domain from any place up to any other: in the log, after a restart, after a purge, from the archive, and in
    a log that is restored from it.
    """
    gtids, files = [each for each in log if each], files_of(*log)
    places = st.tuples(*[st.integers(0, len(gtids))] * 2)
    starts, stops = data.draw(places), data.draw(st.none() | places)
    purged = data.draw(st.integers(0, len(files) - 1))

    def between(begins: tuple[int, ...], ends: tuple[int, ...] | None) -> list[Gtid]:
        return [
            gtid
            for place, gtid in enumerate(gtids)
            if begins[gtid[0]] <= place and (ends is None or place < ends[gtid[0]])
        ]

    until = None if stops is None else position(between((0, 0), stops))
    request = at(str(position(between((0, 0), starts))), until=until, strict=True)
    wanted = between(starts, stops)

    async def main() -> None:
        node = holding(*files, batch_bytes=batch_bytes)
        digest = node.relay.state.digest()
        node.restart()
        state = node.relay.state
        assert (state.mariadb_position, state.digest()) == (position(gtids), digest)
        assert mariadb_start_gtid_position(to_gtid_resume_point(state.get_replication_resume_position())) == str(
            position(gtids)
        )
        assert sent(await node.dump(request)) == wanted
        count = 0
        for row, file in zip(state.files, files, strict=True):
            for event in (each for each in file.events if each.gtid):
                found = await find_gtid_position_before(node.relay, row, event.start)
                assert found == position(gtids[:count])
                count += 1
        if not purged:
            return
        archive = ArchivedNode(node)
        await archive.archive_all()
        archive.purge(purged)
        gone = sum(file.transactions for file in files[:purged])
        is_too_old = bool(set(between(starts, None)) & set(gtids[:gone]))
        assert ((await node.dump(request)).refusal is not None) == is_too_old
        assert sent(await archive.dump(request)) == wanted

    trio.run(main)


@settings(max_examples=60, deadline=None)
@given(log=logs(), data=st.data())
def test_dump_omits_discarded_mariadb_transactions_and_no_others(log: list[Gtid | None], data: st.DataObject) -> None:
    """From any place, also one that was given up itself."""
    gtids, stray = [each for each in log if each], GtidSet()
    given_up = data.draw(st.sets(st.sampled_from(gtids), min_size=1))
    for domain, server, number in given_up:
        stray.add(make_domain_server_key(domain, server), "", number, number)
    start = data.draw(st.integers(0, len(gtids)))

    async def main() -> None:
        node = holding(*files_of(*log))
        choice = SourceChoice(number=1, address="b:3306", given_up=stray.encode())
        node.command(Command(source_choice=choice))
        replica = await node.dump(at(str(position(gtids[:start]))))
        assert sent(replica) == [each for each in gtids[start:] if each not in given_up]

    trio.run(main)


@pytest.mark.parametrize(("after", "is_served"), [([], True), ([(0, 2, 11)], False)])
async def test_mariadb_dump_can_skip_purged_gtids_only_if_they_were_discarded_at_failover(
    after: list[Gtid], *, is_served: bool
) -> None:
    node = holding(*files_of((0, 1, 10), (0, 1, 11), *after, ROTATE, (0, 2, 12), ROTATE))
    choice = SourceChoice(number=1, address="b:3306", given_up=GtidSet.parse("0-1-11..11").encode())
    node.command(Command(source_choice=choice))
    ArchivedNode(node).purge(1)
    for start in ("0-1-10", "0-1-11"):
        assert ((await node.dump(at(start))).refusal is None) is is_served


TWO_MASTERS = [(0, 1, 1), (0, 2, 2), (0, 2, 3), (0, 1, 2), ROTATE, (0, 1, 3), (0, 1, 4), ROTATE]


async def test_log_restored_from_the_archive_preserves_the_initial_mariadb_gtid_order() -> None:
    archive = ArchivedNode(holding(*files_of(*TWO_MASTERS)))
    await archive.archive_all()
    with TemporaryDirectory() as directory:
        plan = planned(archive.store, first="mdb-bin.000002")
        restored = Restored(Path(directory) / "data", plan, archive.store)
        dump = dumps_of(restored)
        assert sent(await dump(at("0-1-2"))) == [(0, 1, 3), (0, 1, 4)]
        assert (await dump(at("0-2-3"))).refusal is not None
        restored.close()


async def test_archive_keeps_binlogs_needed_by_a_backup_with_out_of_order_gtids() -> None:
    archive = ArchivedNode(holding(*files_of(*TWO_MASTERS, (0, 1, 5), ROTATE)))
    await archive.archive_all()
    for backup, free in (("0-2-3", 0), ("0-1-3", 1), ("0-1-4", 2)):
        backups = [RegisteredBackup(GtidSet.parse(backup), 0)]
        found = select_files_to_delete(
            archive.catalogue.files(), RetentionLimits(size=0), first_held=9, backups=backups, now=0
        )
        assert len(found) == free, backup


@pytest.mark.parametrize("batch_bytes", [300, 1 << 20])
async def test_mariadb_recovery_cannot_end_at_an_out_of_order_gtid(batch_bytes: int) -> None:
    """MASTER_GTID_WAIT compares numbers. A backup from after the end is not taken for older."""
    log = holding(*files_of(*TWO_MASTERS), batch_bytes=batch_bytes).relay
    for gtid in ("0-1-2", "0-1-3"):
        with pytest.raises(RecoveryStopPointNotFoundError, match=f"up to 0-.-3 before {gtid}"):
            await find_recovery_stop_position(log, after=GtidSet.parse(gtid))
    assert await find_recovery_stop_position(log, after=GtidSet.parse("0-1-4"))
    end = await find_recovery_stop_position(log, before=GtidSet.parse("0-1-2"))
    with pytest.raises(RecoveryPlanError, match="after that end"):
        plan_recovery(log.state, GtidSet.parse("0-1-2"), end)


async def test_gtids_discarded_at_failover_are_omitted_from_the_position_sent_to_the_source() -> None:
    """A replica that has it goes on with the next source's transaction of the same number."""
    node = holding(*files_of((0, 1, 10), (0, 1, 11)))
    stray = GtidSet.parse("0-1-11..11")
    choice = SourceChoice(number=1, address="b:3306", reason="failover", given_up=stray.encode())
    node.command(Command(source_choice=choice))
    assert (
        mariadb_start_gtid_position(to_gtid_resume_point(node.relay.state.get_replication_resume_position()))
        == "0-1-10"
    )
    node = holding(*files_of((0, 1, 10), (0, 1, 11), (0, 2, 11)))
    node.command(Command(source_choice=choice))
    assert (
        mariadb_start_gtid_position(to_gtid_resume_point(node.relay.state.get_replication_resume_position()))
        == "0-2-11"
    )
    assert sent(await node.dump(at("0-1-11"))) == [(0, 2, 11)]


async def test_accepted_gap_may_end_at_an_out_of_order_mariadb_sequence_number() -> None:
    node = holding(*files_of((0, 1, 1), (0, 2, 9)))
    node.command(Command(accept_gap=AcceptGap(gtids=GtidSet.parse("0-1-4").encode(), keeps_files=True)))
    node.command(Command(receiver_session=ReceiverSession(epoch=2, flavor="mariadb")))
    assert mariadb_start_gtid_position(node.relay.state.get_replication_resume_position()) == "0-1-4"


async def test_mariadb_gtid_position_from_before_the_relay_start_is_refused() -> None:
    """The relay began at 0-1-8, which came after 0-2-10; that server writes again later."""
    file = MariaDBFile().begin([(0, 2, 10), (0, 1, 8)]).insert(9).insert(11, server=2)
    node = holding(file, start="0-1-8")
    assert sent(await node.dump(at("0-1-8"))) == [(0, 1, 9), (0, 2, 11)]
    refusal = (await node.dump(at("0-2-10"))).refusal
    assert refusal is not None and "too old" in refusal.message
