"""Single offsets at the edges of what the reader's log allows. `test_offset_law` has the rule."""

import re
from dataclasses import replace
from functools import partial

import pytest

from kingbus.mysql.binlog.event_starts import Finding, SourceSight
from kingbus.mysql.protocol.errors import MySQLError
from kingbus.mysql.protocol.programs import ClientProgram
from kingbus.relay.replicas.dump.file_heads import SKIP_SECONDS_MAX
from kingbus.relay.replicas.dump.head_start import AheadReplicaTracker
from kingbus.relay.replicas.dump.readers_log import ReadersLog
from kingbus.relay.replicas.dump.source_reports import SourceStateReport
from kingbus.relay.replicas.dump.start import DumpStartPosition, WaitForFirstFile
from kingbus.relay.sql.binlog_events import collect_event_rows, open_binlog_events
from tests.support.relay_logs import UUID_A, UUID_B, BinlogFile, binlog, gtids, packets_of
from tests.support.relay_node import RelayNode, by_position
from tests.support.replicas.places import file_of, go_on


@pytest.mark.parametrize(("age", "answer"), [(1, WaitForFirstFile), (SKIP_SECONDS_MAX + 1, DumpStartPosition)])
def test_offset_in_a_new_relays_head_waits_only_while_a_skip_can_come(age, answer):
    node, file = RelayNode(), binlog(1, range(1, 3))
    node.received_time, head = 5000, file.events[1].end
    node.session(start_set=gtids("a:1-2"))
    node.batch(file, packets_of(file.events[:2]))
    log = ReadersLog(node.relay.state)

    assert isinstance(log.locate(by_position(file.name, head), caught_up=True, now=5000 + age), answer)
    assert log.end(5000 + age) == ((f"e1-{file.name}", 4) if answer is WaitForFirstFile else (file.name, head))
    assert isinstance(
        log.locate(by_position(*log.end(5000 + age), server_id=7), caught_up=True, now=5000 + age), DumpStartPosition
    )


@pytest.mark.parametrize(
    ("created", "written", "expected"), [(1001, 1001, True), (990, 1001, False), (1001, 999, False)]
)
def test_transaction_in_a_file_begun_after_a_replica_came_is_not_its_own_however_soon(created, written, expected):
    node, file = RelayNode(), binlog(1, range(1, 3))
    file.created = created
    node.hold(file)
    state = node.relay.state
    tracker = AheadReplicaTracker(state, 0)
    tracker.arrived_at_source = 1000

    assert tracker.is_rewritten(gtids("a:2"), state.files[-1], written, state, follows_restart=False) == expected
    assert not tracker.is_rewritten(gtids("b:2"), state.files[-1], written, state, follows_restart=False)


@pytest.mark.parametrize("follows_restart", [False, True])
def test_rotation_in_the_second_in_which_a_replica_came_is_no_crash_but_a_restart_is(follows_restart):
    node, file = RelayNode(), binlog(1, range(1, 3))
    file.created = 1001
    node.hold(file)
    state = node.relay.state
    tracker = AheadReplicaTracker(state, 0)
    # The replica came at 1001.3, and the source's clock said 1001 half a second later.
    tracker.record_source_clock(SourceStateReport(clock=1001, requested_at=0.5))

    found = tracker.is_rewritten(gtids("a:2"), state.files[-1], 1001, state, follows_restart=follows_restart)
    assert found == follows_restart


async def test_listing_of_a_file_that_the_source_has_closed_ends_with_an_error_unless_its_limit_is_reached():
    node = RelayNode()
    node.hold(file_of(1, 1))
    open_events = partial(open_binlog_events, node.relay, "", 4, 0, is_closed_at_source=lambda _: True)

    assert len(await collect_event_rows(await open_events(3))) == 3
    with pytest.raises(MySQLError, match="has yet to receive its end"):
        await collect_event_rows(await open_events(None))


async def test_connector_gets_a_shared_names_first_event_before_the_error_and_mysqlbinlog_the_file():
    node, first = RelayNode(), file_of(1, 1)
    first.rotate("binlog.000002")
    node.hold(first, file_of(2, 2))
    go_on(node, file_of(2, 3), is_gap=False)
    request = by_position("binlog.000002", server_id=7, is_connector=True)

    refused = await node.dump(request)

    assert refused.kinds == ["rotate* binlog.000002:4", "15"] and "either server" in refused.refusal.message
    assert (await node.dump(replace(request, program=ClientProgram.MYSQLBINLOG))).finished


def switch_after_early_statement() -> tuple[RelayNode, BinlogFile, BinlogFile]:
    """Return a relay and green's two files. The first begins with green's own transaction, and both repeat blue's."""
    node, first = RelayNode(), BinlogFile("green.000001", UUID_B, gtids(""))
    node.hold(binlog(1, range(1, 3)))
    first.transaction(1)
    first.transaction(1)
    first.rotate("green.000002")
    second = BinlogFile("green.000002", UUID_B, gtids("a:1,b:1"))
    second.transaction(2)
    second.transaction(2)
    node.session(epoch=2, uuid=UUID_B)
    for file, kept in (first, 6), (second, 2):
        rest = file.events[kept + 4 :]
        node.batch(file, packets_of(file.events[:kept]))
        node.batch(file, packets_of(rest), gap_before=rest[0].start - file.events[kept - 1].end)
    return node, first, second


@pytest.mark.parametrize("events_read", [0, 2, 6, 10, 11])
async def test_new_sources_offset_before_a_skipped_part_of_any_file_is_refused_with_both_ways_on(events_read):
    node, first, second = switch_after_early_statement()
    request = by_position(first.name, first.events[events_read - 1].end if events_read else 4, server_id=7)
    way_on = second.events[5].end

    refused = await node.dump(request)

    assert refused.refusal.message.endswith(f"go on at {second.name}, position {way_on}")
    assert (await node.dump(replace(request, file_name=second.name, position=way_on))).finished
    assert "use the name 'e2-green.000001'" in refused.refusal.message
    assert (await node.dump(replace(request, file_name="e2-green.000001"))).finished


async def test_former_sources_offsets_and_a_download_pass_a_new_sources_skipped_parts():
    node, first, _ = switch_after_early_statement()
    blue = node.relay.state.files[0]

    for offset in ("", 4), (blue.name, 4), (blue.name, blue.end_position):
        assert (await node.dump(by_position(*offset, server_id=7))).finished
    assert (await node.dump(by_position(first.name, server_id=7, program=ClientProgram.MYSQLBINLOG))).finished


async def test_start_of_a_first_file_that_the_relay_has_in_part_is_refused_unless_the_reader_names_no_file():
    node, file = RelayNode(), binlog(1, range(1, 4))
    node.session(start_set=gtids("a:1-2"))
    node.batch(file, packets_of(file.events[:2]))
    node.batch(file, packets_of(file.events[10:]), gap_before=file.events[10].start - file.events[1].end)

    refused = await node.dump(by_position(file.name, server_id=7))

    assert refused.refusal.message.endswith(f"go on at {file.name}, position {file.events[10].start}")
    for offset in ("", 4), (f"e1-{file.name}", 4), (file.name, file.events[10].start):
        assert (await node.dump(by_position(*offset, server_id=7))).stored[-1] == file.events[-1].data


@pytest.mark.parametrize("is_announced", [True, False])
async def test_start_of_a_file_that_the_former_source_announced_is_not_taken_for_the_new_sources(is_announced):
    node, blue = RelayNode(), BinlogFile("binlog.000003", UUID_A, gtids(""))
    blue.transaction(1)
    if is_announced:
        blue.rotate("binlog.000004")
    node.hold(blue)
    node.session(epoch=2, uuid=UUID_B)
    for number in 3, 4:
        green = BinlogFile(f"binlog.00000{number}", UUID_B, gtids("a:1" if number == 3 else "a:1,b:1"))
        green.transaction(number - 2)
        green.rotate(f"binlog.00000{number + 1}")
        node.hold(green)

    reader = await node.dump(by_position("binlog.000004", server_id=7))

    assert reader.finished != is_announced
    assert (await node.dump(by_position("binlog.000004", green.events[1].end, server_id=7))).finished
    if is_announced:
        assert re.findall(r"use the name '(\S+)'", reader.refusal.message) == ["e2-binlog.000004", "e2-binlog.000003"]


@pytest.mark.parametrize(
    ("number", "is_in_head", "finding", "code"),
    [
        (1, False, Finding.EVENT, 1236),
        (1, False, Finding.NO_EVENT, None),
        (1, False, Finding.NOT_SHOWN, None),
        (1, False, Finding.UNKNOWN, 1105),
        (1, True, Finding.NOT_SHOWN, 1236),
        (5, True, Finding.NOT_SHOWN, None),
        (5, True, Finding.EVENT, 1236),
    ],
)
async def test_source_decides_about_a_file_of_its_own_that_the_relay_lacks(number, is_in_head, finding, code):
    node, blue = RelayNode(), file_of(number, 1)
    node.hold(blue)
    node.session(epoch=2, uuid=UUID_B)
    node.hold(BinlogFile("binlog.000003", UUID_B, node.relay.state.executed.copy()))
    position = blue.events[1].end if is_in_head else blue.end

    async def look(*offset):
        assert offset == (2, blue.name, position)
        return SourceSight(finding)

    reader = await node.dump(by_position(blue.name, position, server_id=7, look_at_source=look))

    assert (reader.refusal and reader.refusal.code) == code
    assert (await node.dump(by_position(f"e1-{blue.name}", position, server_id=7))).finished
