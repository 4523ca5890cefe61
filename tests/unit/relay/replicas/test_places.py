"""What readers by position get where a relay without GTIDs went on at a new server, or after a gap."""

import re
from dataclasses import replace
from typing import Any

import pytest
import trio.testing

from kingbus.base.pb.command_pb2 import AcceptGap, Command, Purge, SourceSkip
from kingbus.mysql.binlog.errors import exception_for_err_packet
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.ingest import BinlogStreamParser
from kingbus.relay.replicas.dump.shared_sender import CaughtUpReplicaSender
from kingbus.relay.replicas.proxy.source_access import find_file_that_source_lacks, has_verified_process
from kingbus.relay.replicas.server.served_properties import derive_server_uuid
from tests.support.relay_logs import UUID_B, BinlogFile, batch_command, gtids, packets_of
from tests.support.relay_node import RelayNode, Replica, by_position
from tests.support.replicas.places import file_of, go_on, pull_by_position, record_place


def old_server(*, rotates: bool = True) -> tuple[RelayNode, BinlogFile]:
    node, file = RelayNode(), file_of(2, 1, 2)
    if rotates:
        file.rotate("binlog.000003")
    node.hold(file)
    return node, file


def sent(replica: Replica) -> list[int]:
    return [int.from_bytes(each[36:44], "little") for each in replica.stored if each[4] == EventType.GTID]


def named_place(replica: Replica) -> tuple[str, int]:
    assert replica.refusal is not None and replica.refusal.code == 1236
    assert "accepted gap" in replica.refusal.message
    ((name, position),) = re.findall(r"(\S+), position (\d+)", replica.refusal.message)
    return name, int(position)


def names_of(node: RelayNode, *, rising: bool) -> dict[str, Any]:
    return {"rising_names": lambda: node.relay.state.monotonic_file_names} if rising else {}


def purge_all_but_newest(node: RelayNode) -> None:
    node.command(Command(purge=Purge(first_index=node.relay.state.files[-1].first_index)))
    assert len(node.relay.state.files) == 1


@pytest.mark.parametrize("rising", [False, True])
@pytest.mark.parametrize("number", [1, 2, 3, 7])
async def test_reader_before_a_gap_gets_all_and_then_a_place_that_works(number: int, rising: bool) -> None:
    node, old = old_server()
    go_on(node, file_of(number, 5, 6, 7), is_gap=True, skipped=1)
    names = names_of(node, rising=rising)
    place = f"binlog.10200000{number}" if rising else f"e2-binlog.00000{number}", 4

    replica = await node.dump(by_position(old.name, **names))

    assert (sent(replica), named_place(replica)) == ([1, 2], place)
    for start in (old.name, old.end), (old.name, old.end + 99), ("binlog.000003", 4), ("binlog.000007", 500):
        replica = await node.dump(by_position(*start, **names))
        assert (bytes(replica.raw), named_place(replica)) == (b"", place)
    replica = await node.dump(by_position(*place, **names))
    assert replica.finished and sent(replica) == [6, 7]


@pytest.mark.parametrize("rotates", [False, True])
@pytest.mark.parametrize("is_shared", [False, True])
async def test_waiting_reader_is_stopped_when_the_gap_is_accepted(rotates: bool, is_shared: bool) -> None:
    node, old = old_server(rotates=rotates)
    sender = CaughtUpReplicaSender(node.relay)
    request = by_position(old.name, non_blocking=False)
    async with trio.open_nursery() as nursery:
        await nursery.start(sender.run)
        async with node.dumping(request, sender=sender if is_shared else None) as replica:
            go_on(node, file_of(2, 5), is_gap=True)
            await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()

    assert (sent(replica), named_place(replica)) == ([1, 2], ("e2-binlog.000002", 4))


@pytest.mark.parametrize("rising", [False, True])
async def test_gap_is_still_named_when_the_files_before_it_are_purged(rising: bool) -> None:
    node, old = old_server()
    go_on(node, file_of(3, 5), is_gap=True)
    purge_all_but_newest(node)
    node.restart()

    for start in (old.name, 4), (old.name, old.end), ("binlog.000003", 4):
        replica = await node.dump(by_position(*start, **names_of(node, rising=rising)))
        assert named_place(replica) == ("binlog.102000003" if rising else "e2-binlog.000003", 4)


async def test_each_of_two_gaps_names_its_own_place() -> None:
    node, _ = old_server()
    go_on(node, file_of(3, 5), is_gap=True)
    go_on(node, file_of(3, 8), is_gap=True)

    for name, place in ("binlog.000004", "e2-"), ("e2-binlog.000004", "e3-"), ("binlog.102000005", "e3-"):
        assert named_place(await node.dump(by_position(name, 500))) == (f"{place}binlog.000003", 4)
    for name in "e3-binlog.000004", "binlog.103000004":
        refusal = (await node.dump(by_position(name))).refusal
        assert refusal is not None and "gap" not in refusal.message


async def test_gap_stays_if_the_server_is_replaced_before_it_has_sent_a_file() -> None:
    node, old = old_server()
    record_place(node, "other", "binlog.000003", is_gap=True)
    go_on(node, file_of(3, 5), is_gap=False)

    assert named_place(await node.dump(by_position(old.name))) == ("e3-binlog.000003", 4)


async def test_gap_with_gtids_is_named_in_rising_names() -> None:
    node, old = old_server()
    node.command(Command(accept_gap=AcceptGap(gtids=gtids("a:3-4").encode(), keeps_files=True)))
    node.session(epoch=2)
    node.hold(file_of(4, 5))

    replica = await node.dump(by_position(old.name, **names_of(node, rising=True)))

    assert named_place(replica) == ("binlog.102000004", 4)


@pytest.mark.parametrize("rising", [False, True])
@pytest.mark.parametrize("is_purged", [False, True])
async def test_reader_at_a_file_that_was_only_announced_goes_on_at_the_new_server(
    is_purged: bool, rising: bool
) -> None:
    node, _ = old_server()
    go_on(node, file_of(3, 2, 3), is_gap=False, skipped=1)
    if is_purged:
        purge_all_but_newest(node)
    request = by_position("binlog.000003", **names_of(node, rising=rising))

    replica = await node.dump(request)

    assert replica.finished and sent(replica) == [3]
    assert replica.kinds[0] == f"rotate* {'binlog.102000003' if rising else 'e2-binlog.000003'}:4"
    for other in replace(request, position=157), replace(request, file_name="binlog.000004"):
        replica = await node.dump(other)
        assert replica.refusal is not None and not replica.raw


@pytest.mark.parametrize("rising", [False, True])
async def test_reader_at_the_next_file_is_refused_if_the_relay_lacks_the_end_of_the_one_before(rising: bool) -> None:
    """The reader has read that end at the old server, and the relay has got the same transactions from the new one."""
    node, _ = old_server(rotates=False)
    go_on(node, file_of(7, 2, 3), is_gap=False, skipped=1)

    replica = await node.dump(by_position("binlog.000003", **names_of(node, rising=rising)))

    assert sent(replica) == []
    assert replica.refusal is not None and "000007, position 4" in replica.refusal.message


async def test_reader_restarts_at_both_edges_of_a_skipped_range_but_not_inside() -> None:
    node, old = old_server()
    new = file_of(1, 1, 2, 3)
    go_on(node, new, is_gap=False, skipped=2)
    start, inside, end = (new.events[at].start for at in (2, 6, 10))

    assert sent(await node.dump(by_position(old.name))) == [1, 2, 3]
    for position in 4, start, end:
        assert sent(await node.dump(by_position("e2-binlog.000001", position))) == [3]
    refusal = (await node.dump(by_position("e2-binlog.000001", inside, **names_of(node, rising=True)))).refusal
    assert (
        refusal is not None
        and f"binlog.102000001, but this relay lacks the file from {start} to {end}" in refusal.message
    )


async def pull(relay: RelayNode, upstream: RelayNode, *, first: str = "") -> Replica:
    """Run one session of a relay without GTIDs at `upstream`."""
    pull_by_position(relay, derive_server_uuid(1))
    point = relay.relay.state.get_replication_resume_position()
    start = point.file_name or first, point.dump_position or 4
    replica = await upstream.dump(by_position(*start, replica_uuid=derive_server_uuid(2)))
    stream = BinlogStreamParser(point)
    stream.receive(bytes(replica.raw))
    for batch in stream.take(idle=True):
        relay.command(batch_command(batch.meta), batch.packets)
    assert not stream.take(idle=True)
    if stream.trailing_skipped_range is not None:
        relay.command(Command(source_skip=stream.build_skipped_range_entry()))
    return replica


async def test_relay_of_a_relay_crosses_skipped_ranges_wherever_it_reconnects() -> None:
    (upstream, old), relay, new = old_server(), RelayNode(), file_of(1, 1, 3, 2, 4, uuid=UUID_B)
    await pull(relay, upstream)
    go_on(upstream, new, is_gap=False, skipped=4)
    await pull(relay, upstream)
    for first in 6, 14:
        assert upstream.cutter is not None
        cutter, end = upstream.cutter, upstream.relay.state.visible.position
        skip = SourceSkip(session=cutter.session, sequence=cutter.sequence, epoch=2, file_name=new.name)
        skip.start_position, skip.end_position = end, new.events[first].start
        upstream.command(Command(source_skip=skip))
        cutter.sequence += 1
        await pull(relay, upstream)
        await pull(relay, upstream)
        upstream.batch(new, packets_of(new.events[first : first + 4]))
        await pull(relay, upstream)

    assert sent(await relay.dump(by_position(old.name))) == [1, 2, 3, 4]
    assert sent(await relay.dump(by_position("binlog.000003"))) == [3, 4]


async def test_relay_of_a_relay_resumes_after_a_rotate_that_was_rewritten() -> None:
    (upstream, _), relay, empty = old_server(), RelayNode(), file_of(1)
    empty.rotate("binlog.000002")
    go_on(upstream, empty, is_gap=False)
    await pull(relay, upstream)
    upstream.hold(file_of(2, 3))

    assert (await pull(relay, upstream)).finished

    assert sent(await relay.dump(by_position())) == [1, 2, 3]


async def test_relay_of_a_relay_stops_at_the_gap_and_passes_it_on() -> None:
    (upstream, old), relay = old_server(), RelayNode()
    go_on(upstream, file_of(3, 5, 6), is_gap=True, skipped=1)

    refusal, name = (await pull(relay, upstream)).refusal, "e2-binlog.000003"
    assert refusal is not None
    assert f"accept-gap {name}:4" in exception_for_err_packet(refusal.code, refusal.sqlstate, refusal.message).explain()
    record_place(relay, derive_server_uuid(1), name, is_gap=True)
    await pull(relay, upstream, first=name)

    replica = await relay.dump(by_position(old.name))
    assert (sent(replica), named_place(replica)) == ([1, 2], ("e2-e2-binlog.000003", 4))
    assert sent(await relay.dump(by_position(*named_place(replica)))) == [6]


def test_server_process_counts_as_verified_once_the_relay_has_pulled_from_it() -> None:
    node, old = old_server(rotates=False)
    state = node.relay.state
    assert has_verified_process(state, old.created, now=9000)
    assert not has_verified_process(state, 2000, now=9000)
    node.received_time = 2010
    old.transaction(3)
    node.batch(old, packets_of(old.events[-4:]))
    assert has_verified_process(state, 2000, now=9000)
    record_place(node, "other", old.name, is_gap=True)
    assert not has_verified_process(state, old.created, now=9000)


@pytest.mark.parametrize(
    ("sizes", "lacked"),
    [
        ({"b.000002": 900, "b.000003": 500}, ""),
        ({"b.000002": 897, "b.000003": 700, "b.000004": 157}, ""),
        ({"b.000002": 0, "b.000009": 157}, ""),
        ({"other.000001": 157}, ""),
        ({"b.000002": 856, "b.000003": 5000}, "b.000002"),
        ({"b.000003": 157}, "b.000003"),
        ({"b.000001": 5000}, "b.000003"),
    ],
)
def test_source_with_less_than_the_relay_is_recognized_by_its_file_sizes(sizes: dict[str, int], lacked: str) -> None:
    assert find_file_that_source_lacks([("b.000002", 900), ("b.000003", 500)], sizes) == lacked
