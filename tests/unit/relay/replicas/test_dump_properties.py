"""Whatever happened to the log: a dump gives what is missing, once, in order, byte for byte."""

from dataclasses import replace

import pytest
import trio
import trio.testing
from hypothesis import given, settings
from hypothesis import strategies as st

from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.relay.log import served_rows
from kingbus.relay.log.log_end import BinlogStopPosition
from kingbus.relay.replicas.dump.request import DumpRequest
from tests.support.relay_feed import Feed, begun, history, perform, steps
from tests.support.relay_node import Replica
from tests.support.replicas.dumped_transactions import missing, some_of, transactions_in


def conversation(feed: Feed, known: GtidSet, end: BinlogStopPosition | None = None) -> list[str]:
    """What a source sends to a replica with that set, by MySQL's rules, event by event.

    With `end`, the source has nothing after it.
    """
    state, shown, said = feed.node.relay.state, feed.visible(), []
    starts = [
        at
        for at, row in enumerate(state.files)
        if known.contains(GtidSet.decode(state.previous_gtids(row))) and (end is None or row.ordinal <= end.ordinal)
    ]
    for (name, events), row in list(zip(shown, state.files, strict=True))[starts[-1] :]:
        last = row.end_position
        if end is not None and row.ordinal >= end.ordinal:
            if row.ordinal > end.ordinal:
                break
            last = end.position
        said.append(f"rotate* {name}:4")
        position, skipping, owed = 4, False, False
        for event in events:
            if event.start >= last:
                break
            owed |= event.start != position
            position = event.end
            if event.gtid is not None:
                skipping = known.contains_gtid(*event.gtid)
            if skipping and event.type != 4:
                owed = True
                continue
            if owed:
                said.append(f"beat1 {name}:{event.start}")
                owed = False
            said.append(str(event.type))
        if owed or last != position:
            said.append(f"beat1 {name}:{last}")
    return said


@given(actions=steps, data=st.data())
@settings(max_examples=100, deadline=None)
def test_gtid_dump_sends_exactly_the_transactions_the_replica_lacks(
    actions: list[tuple[str, object]], data: st.DataObject
) -> None:
    """For any log and any set; and of each file that it goes through, all that is not skipped."""
    feed = history(actions)
    known = some_of(feed, data)
    request = DumpRequest(kind="gtid", gtid_set=known, non_blocking=True, checksum="CRC32")

    replica = trio.run(feed.node.dump, request)

    assert replica.finished
    assert transactions_in(replica) == missing(feed, known)
    assert replica.kinds == conversation(feed, known)


@given(actions=steps, more=steps, data=st.data())
@settings(max_examples=100, deadline=None)
def test_dump_with_a_fixed_end_point_never_sends_later_transactions(
    actions: list[tuple[str, object]], more: list[tuple[str, object]], data: st.DataObject
) -> None:
    """Any transaction may be the last. What is added meanwhile is not seen, by whoever waits."""

    async def main() -> None:
        feed = history([*actions, ("commit", [1])])
        feed.send_all()
        count = data.draw(st.integers(1, len(feed.visible_transactions())))
        end = feed.end_after(count)
        known = some_of(feed, data).intersect(end.executed)
        expected = missing(feed, known, count), conversation(feed, known, end)
        waits = data.draw(st.booleans())
        request = DumpRequest(kind="gtid", gtid_set=known, non_blocking=not waits, checksum="CRC32", end=end)
        async with feed.node.dumping(request) as replica:
            for step in more:
                perform(feed, step)
            await trio.testing.wait_all_tasks_blocked()
            assert (transactions_in(replica), replica.kinds) == expected
            assert replica.finished != waits
        assert expected[1] == (await feed.node.dump(replace(request, non_blocking=True))).kinds

    trio.run(main)


@given(actions=steps, data=st.data())
@settings(max_examples=100, deadline=None)
def test_position_dump_sends_every_event_from_the_requested_position(
    actions: list[tuple[str, object]], data: st.DataObject
) -> None:
    """For any log and the place of any event in it, the end of each file included."""
    feed = history(actions)
    shown = feed.visible()
    at = data.draw(st.integers(0, len(shown) - 1))
    name, events = shown[at]
    row = feed.node.relay.state.files[at]
    positions = [event.start for event in events] + [row.end_position]
    position = data.draw(st.sampled_from(positions))
    # A source's own name for the file may mean another server's too.
    name = f"e{row.epoch}-{name}" if name == row.name else name
    request = DumpRequest(kind="position", file_name=name, position=position, non_blocking=True, checksum="CRC32")

    replica = trio.run(feed.node.dump, request)

    assert replica.finished, replica.refusal
    rest = [event for event in events if event.start >= position]
    rest += [event for _, following in shown[at + 1 :] for event in following]
    assert _without_renamed(replica.stored[position > 4 :]) == _without_renamed([event.data for event in rest])


@given(actions=steps, data=st.data())
@settings(max_examples=100, deadline=None)
def test_replicas_receive_only_whole_transactions_despite_crashes_and_failovers(
    actions: list[tuple[str, object]], data: st.DataObject
) -> None:
    """Replicas attached at any time; kills in mid-transaction, failovers; never a part of one."""

    async def main() -> None:
        feed = begun()
        attached: list[tuple[Replica, GtidSet]] = []
        async with trio.open_nursery() as nursery:
            for step in actions:
                if len(attached) < 3 and data.draw(st.integers(0, 5)) == 0:
                    known = some_of(feed, data)
                    request = DumpRequest(kind="gtid", gtid_set=known, checksum="CRC32")
                    replica = Replica(request)
                    nursery.start_soon(replica.attach, feed.node)
                    attached.append((replica, known))
                    await trio.testing.wait_all_tasks_blocked()
                perform(feed, step)
                if data.draw(st.booleans()):
                    await trio.testing.wait_all_tasks_blocked()
                    for replica, known in attached:
                        assert transactions_in(replica) == missing(feed, known)
            await trio.testing.wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()
        for replica, known in attached:
            assert replica.refusal is None
            replica.check()
            assert transactions_in(replica) == missing(feed, known)

    trio.run(main)


@given(actions=steps, data=st.data())
@settings(max_examples=100, deadline=None)
def test_node_serves_the_same_transactions_after_a_restart(
    actions: list[tuple[str, object]], data: st.DataObject
) -> None:
    """From checkpoint and log alone, at any moment, and it goes on from there."""
    feed = begun()
    for step in actions:
        perform(feed, step)
        if data.draw(st.integers(0, 3)) == 0:
            before = feed.node.relay.state
            feed.node.restart()
            assert feed.node.relay.state.digest() == before.digest()
            assert feed.node.relay.state.visible == before.visible
    request = DumpRequest(kind="gtid", gtid_set=GtidSet(), non_blocking=True, checksum="CRC32")

    replica = trio.run(feed.node.dump, request)

    assert transactions_in(replica) == missing(feed, GtidSet())


@pytest.mark.parametrize("recent", [1, 3])
def test_dump_output_is_the_same_whether_the_index_is_read_from_cache_or_database(
    recent: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Whether a row comes from memory or from the database makes no difference."""
    monkeypatch.setattr(served_rows, "RECENT_ROWS", recent)
    test_replicas_receive_only_whole_transactions_despite_crashes_and_failovers()
    test_gtid_dump_sends_exactly_the_transactions_the_replica_lacks()


def _without_renamed(events: list[bytes]) -> list[bytes]:
    """ROTATE events may carry another file name; what stays of them is compared."""
    return [event[:5] if event[4] == 4 else event for event in events]
