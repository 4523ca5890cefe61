"""The law of offsets, over random histories.

An offset that the relay or one of its sources has given out leads to exactly the transactions after it, or is refused.
An offset that a reader has built from the relay's stream keeps working as long as the relay has what follows. Only if
it may also be one of a source, the reader has to take another name for the file, which the error gives.
"""

import re
from dataclasses import replace

import trio
from hypothesis import given, settings
from hypothesis import strategies as st

from kingbus.mysql.binlog.events import HeartbeatEvent, RotateEvent
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.relay.replicas.dump.readers_log import ReadersLog
from kingbus.relay.replicas.dump.request import DumpRequest
from kingbus.relay.state.gaps import follows_accepted_gap
from tests.support.relay_logs import GTID, ROTATE, XID
from tests.support.relay_node import HEARTBEATS, Replica, by_position
from tests.support.replicas.histories import History, Offset, Server

histories = given(st.integers(0, 1 << 32), st.integers(1, 9))
many = settings(max_examples=60, derandomize=True, deadline=None)


def play(seed: int, steps: int) -> History:
    history = History(seed)
    for _ in history.play(steps):
        pass
    return history


def connector(history: History, name: str = "", position: int = 4, gtids: GtidSet | None = None) -> DumpRequest:
    """Build the request of a connector whose user sees rising names."""
    state = history.node.relay.state
    request = by_position(name, position, server_id=77, rising_names=lambda: state.monotonic_file_names)
    request = replace(request, look_at_source=history.look_at_source)
    return replace(request, is_connector=True, kind="position" if gtids is None else "gtid", gtid_set=gtids)


def dump(history: History, request: DumpRequest) -> Replica:
    return trio.run(history.node.dump, request)


def follow_way_on(history: History, request: DumpRequest) -> DumpRequest:
    """Return the request with the name that an error gives for an offset from the relay, or unchanged."""
    refusal = dump(history, request).refusal
    named = re.search(r"from the relay, use the name '(\S+)'", refusal.message) if refusal else None
    if named is None:
        return request
    is_shared = any(each.files[-1].name >= request.file_name for each in history.servers[1:])
    assert is_shared or history.steps[1] == "from now", (request, history.steps)
    return replace(request, file_name=named[1])


def serials(replica: Replica) -> list[int]:
    return [int.from_bytes(each[19:27], "little") for each in replica.stored if each[4] == XID]


def check(history: History, request: DumpRequest, before: frozenset[int]) -> Replica:
    """Assert that the reader gets what follows `before`: all of it, or a beginning and then an error."""
    replica = dump(history, request)
    got = [each for each in serials(replica) if each not in history.given_up]
    wanted = [each.serial for each in history.order if each.serial not in before]
    where = f"{request.file_name}:{request.position} {request.gtid_set} after {history.steps}"
    assert got == (wanted if replica.finished else wanted[: len(got)]), where
    assert not before & set(serials(replica)), where
    return replica


def has_all_after(history: History, ordinal: int) -> bool:
    """Return whether the relay has the file `ordinal`, and no gap follows it."""
    state = history.node.relay.state
    later = [file for file in state.files if file.ordinal > ordinal]
    return state.file(ordinal) is not None and not any(map(follows_accepted_gap, later))


def list_stream_offsets(replica: Replica, before: frozenset[int]) -> list[Offset]:
    """Return what a reader may store: its offset after each ROTATE, heartbeat and commit, and the GTIDs it has seen."""
    offsets, name, seen = [], "", GtidSet()
    for event in replica.events:
        if event[4] == GTID:
            number = int.from_bytes(event[36:44], "little")
            seen.add(event[20:36], "", number, number)
        elif event[4] == ROTATE:
            rotate = RotateEvent.decode(event, crc_bytes=4)
            name = rotate.file_name
            offsets.append(Offset(name, rotate.position, seen.copy(), before))
        elif event[4] in HEARTBEATS:
            offsets.append(Offset(name, HeartbeatEvent.decode(event, crc_bytes=4).position, seen.copy(), before))
        elif event[4] == XID:
            before |= {int.from_bytes(event[19:27], "little")}
            offsets.append(Offset(name, int.from_bytes(event[13:17], "little"), seen.copy(), before))
    return offsets


def follow(seed: int, steps: int) -> tuple[History, list[tuple[Offset, int]], list[Offset]]:
    """Play a history. Return each offset that the relay's status gave out, with its file, and those of the streams."""
    history, given_out, streamed = History(seed), [], []
    for _ in history.play(steps):
        state, request = history.node.relay.state, connector(history)
        name, position = ReadersLog(state, request.rising_names).end()
        before = frozenset(each.serial for each in history.order) | history.given_up
        if given_out:
            last = given_out[-1][0]
            streamed += list_stream_offsets(
                dump(history, follow_way_on(history, connector(history, last.name, last.position))), last.before
            )
        # By position, the relay's status shows no GTID set.
        shown = GtidSet() if history.by_position else state.executed.copy()
        given_out.append((Offset(name, position, shown, before), state.visible.file))
    return history, given_out, streamed


@many
@histories
def test_position_of_a_source_leads_to_what_follows_it_or_is_refused(seed: int, steps: int) -> None:
    history = play(seed, steps)
    state = history.node.relay.state
    for server in history.servers:
        for offset in server.offsets:
            if is_indistinguishable(history, server, offset):
                continue
            replica = check(history, connector(history, offset.name, offset.position), offset.before)
            if replica.refusal is None or server not in (history.servers[0], history.source):
                continue
            # The way on that the error names must work too.
            ways = re.findall(r"(new|former) source[^.]*, use the name '(\S+)'", replica.refusal.message)
            for whose, name in ways if len(history.servers) == 2 and state.epoch == 2 else ():
                if (whose == "new") == (server is history.source) and not is_skipped(history, name, offset):
                    check(history, connector(history, name, offset.position), offset.before)


def is_skipped(history: History, name: str, offset: Offset) -> bool:
    file = history.node.relay.state.find_file_by_name(name)
    return file is not None and any(offset.position <= gap.start for gap in file.gaps)


def is_indistinguishable(history: History, server: Server, offset: Offset) -> bool:
    """Return whether neither the relay nor its source can show that part of the file, as docs/limits.md says."""
    state = history.node.relay.state
    file = state.find_file_by_name(offset.name)
    if file is None or offset.is_in_head or server is history.source:
        return False
    own = [each for each in state.files if each.name == offset.name and history.sources[each.epoch] is server]
    own = [each for each in own if offset.position <= each.end_position]
    has_it = any(not any(gap.start < offset.position < gap.end for gap in each.gaps) for each in own)
    return history.sources[file.epoch] is not server and not has_it


@many
@histories
def test_gtid_set_of_a_source_leads_to_what_follows_it_or_is_refused(seed: int, steps: int) -> None:
    history = play(seed, steps + 3)
    for offset in (offset for server in history.servers for offset in server.offsets):
        for is_server in False, True:
            check(history, replace(connector(history, gtids=offset.gtids), is_server=is_server), offset.before)


@many
@histories
def test_offset_of_the_relays_status_works_as_long_as_the_relay_has_what_follows(seed: int, steps: int) -> None:
    history, given_out, _ = follow(seed, steps)
    for offset, ordinal in given_out:
        replica = check(
            history, follow_way_on(history, connector(history, offset.name, offset.position)), offset.before
        )
        assert replica.finished or not has_all_after(history, ordinal), (offset, history.steps)
        check(history, connector(history, offset.name, offset.position), offset.before)
        if offset.gtids and not history.by_position:
            replica = check(history, connector(history, gtids=offset.gtids), offset.before)
            assert replica.finished or not has_all_after(history, ordinal), (offset, history.steps)


@many
@histories
def test_offset_from_the_relays_stream_works_as_long_as_the_relay_has_what_follows(seed: int, steps: int) -> None:
    history, _, streamed = follow(seed, steps)
    state = history.node.relay.state
    for offset in streamed:
        replica = check(
            history, follow_way_on(history, connector(history, offset.name, offset.position)), offset.before
        )
        file = state.find_file_by_name(offset.name)
        assert replica.finished or file is None or not has_all_after(history, file.ordinal), offset


@many
@histories
def test_connector_that_notes_only_the_gtids_it_sees_restarts_after_a_change_of_mode(seed: int, steps: int) -> None:
    history, _, streamed = follow(seed, steps + 6)
    state = history.node.relay.state
    for offset in streamed if history.has_changed_mode else ():
        if not offset.gtids:
            continue
        request = connector(history, gtids=offset.gtids)
        replica = check(history, request, offset.before)
        file = state.find_file_by_name(offset.name)
        if file is not None and has_all_after(history, file.ordinal) and is_last_gtid_held(history, offset):
            assert replica.finished, (offset, history.steps)
            # Debezium first makes sure that it lacks nothing that is purged.
            purged = ReadersLog(state).purged_gtids_for_connector(offset.gtids)
            assert not purged.subtract(offset.gtids), (offset, history.steps)


@many
@histories
def test_set_of_a_snapshot_from_after_a_change_of_mode_is_served(seed: int, steps: int) -> None:
    history = play(seed, steps + 6)
    offset = history.source.offsets[-1]
    for is_server in (False, True) if history.has_changed_mode else ():
        request = replace(connector(history, gtids=offset.gtids), is_server=is_server)
        assert check(history, request, offset.before).finished, history.steps


def is_last_gtid_held(history: History, offset: Offset) -> bool:
    return bool(offset.gtids.subtract(history.node.relay.state.purged))


@many
@histories
def test_sources_status_has_every_gtid_that_a_connector_can_have_read(seed: int, steps: int) -> None:
    """Debezium does not start if its offset has a GTID that the status lacks."""
    history, given_out, _ = follow(seed, steps)
    shown = ReadersLog(history.node.relay.state).extend_source_gtids(history.source.executed)
    assert all(shown.contains(offset.gtids) for offset, _ in given_out), history.steps
