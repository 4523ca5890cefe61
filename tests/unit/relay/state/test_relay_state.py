"""The relay state: fences, visible end, files and their names, records."""

from collections.abc import Iterator
from itertools import pairwise

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from kingbus.base.pb.command_pb2 import (
    AcceptGap,
    AuditLine,
    AuditLines,
    Channel,
    ClusterKey,
    Command,
    LogEnd,
    MemberAttributes,
    PeerTls,
    Purge,
    ServerCertificate,
    ServerConfig,
    SourceConfig,
    SourceSkip,
    User,
    UserChanges,
)
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.base.pb.record_pb2 import RelayState as StateRecord
from kingbus.mysql.binlog.gtid import GtidSet, format_gtid
from kingbus.relay.state import batches, packed_sets
from kingbus.relay.state.batches import compress_closed_file_gtids
from kingbus.relay.state.changes import CommandResult
from kingbus.relay.state.command import COMMAND_FORMAT_VERSION_MAX
from kingbus.relay.state.records import STATE_FORMAT_VERSION_MAX, UnknownStateVersionError
from kingbus.relay.state.relay_state import RelayState
from tests.support.relay_logs import (
    UUID_A,
    UUID_B,
    BinlogFile,
    Cutter,
    Event,
    Packet,
    batch_command,
    gtids,
    numbered,
    packets_of,
    session_command,
)
from tests.support.state.applied_commands import Applied, file_a, gap, held_whole, opened


def test_executed_gtids_and_visible_position_advance_only_at_transaction_end() -> None:
    """An open transaction moves neither visible end nor executed set; its end moves both."""
    applied, file, packets, cutter = opened()

    applied.batch(cutter, file, packets[:6])  # transaction 1, and half of 2
    assert applied.state.executed == gtids("a:1")
    assert applied.state.visible.position == packets[3].event.end
    assert applied.state.last_complete_gtid.endswith(":1")
    assert applied.state.in_transaction

    applied.batch(cutter, file, packets[6:12])  # the rest of 2, and 3
    assert applied.state.executed == gtids("a:1-3")
    assert applied.state.visible.position == packets[11].event.end
    assert applied.state.last_complete_gtid.endswith(":3")
    assert not applied.state.in_transaction


def test_new_receiver_session_discards_the_unfinished_transaction() -> None:
    """The batch in which it began keeps its visible packets, and its later rows are deleted."""
    applied, file, packets, cutter = opened()
    applied.batch(cutter, file, packets[:5])
    begun = applied.state.index
    applied.batch(cutter, file, packets[5:6])

    changes = applied.apply(session_command())

    assert changes.truncated_batch_row is not None
    at, row = changes.truncated_batch_row
    assert at == begun
    assert (row.packets, row.end_position) == (4, packets[3].event.end)
    assert GtidSet.decode(row.gtids) == gtids("a:1")
    assert begun + 1 in changes.deleted_batch_indexes
    assert applied.visible(1) == file.bytes(end=packets[3].event.end)
    assert applied.state.executed == gtids("a:1")


def time_of(event: Event) -> int:
    return int.from_bytes(event.data[:4], "little")


def test_index_row_of_a_large_batch_records_the_byte_range_for_sendfile(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only if the packets are numbered in order and all of them are to be sent."""
    monkeypatch.setattr(batches, "UNREAD_BYTES_MIN", 300)
    applied, file, packets, cutter = opened(6)
    packets = numbered(packets, 254)

    assert applied.batch(cutter, file, packets[:1]).batch_row == applied.rows[applied.state.index]
    assert not applied.rows[applied.state.index].HasField("first_sequence"), "small"
    applied.batch(cutter, file, [*packets[1:8], *numbered(packets[8:10], 7)])
    assert not applied.rows[applied.state.index].HasField("first_sequence"), "not in a row"
    applied.batch(cutter, file, packets[10:21])
    row = applied.rows[applied.state.index]
    assert row.bytes >= 300
    assert (row.first_sequence, row.last_time) == ((254 + 10) & 255, time_of(packets[20].event))
    assert (row.last_gtid.uuid, row.last_gtid.last, row.last_gtid.tag) == (UUID_A, 6, "")

    changes = applied.apply(session_command())

    assert changes.truncated_batch_row is not None
    _, row = changes.truncated_batch_row
    assert row.packets == 10
    assert not row.HasField("first_sequence")
    assert not row.HasField("last_gtid")
    assert not row.last_time


def test_index_row_is_deleted_if_its_batch_has_only_an_abandoned_transaction() -> None:
    """Nothing is truncated if no packet of the first batch was visible."""
    applied, file, packets, cutter = opened()
    applied.batch(cutter, file, packets[:2])
    begun = applied.state.index

    changes = applied.apply(session_command())

    assert changes.truncated_batch_row is None
    assert list(changes.deleted_batch_indexes) == [begun]


def test_interrupted_transaction_is_stored_once_when_a_new_session_resends_it() -> None:
    """After a fence the same transaction is pulled again and counted once."""
    applied, file, packets, cutter = opened()
    applied.batch(cutter, file, packets[:6])
    cutter = applied.session()

    assert applied.batch(cutter, file, packets[4:]).is_accepted
    assert applied.visible(1) == file.bytes()
    assert applied.state.executed == gtids("a:1-3")


def test_event_batch_with_stale_session_or_wrong_sequence_is_ignored() -> None:
    """Batches of an earlier session, repeated and skipped ones are ignored with a reason."""
    applied, file, packets, old = opened()
    stale, raw = old.cut(file, packets[:4])
    new = applied.session()

    assert "but the current connection is" in applied.apply(batch_command(stale), raw).reason

    meta, raw = new.cut(file, packets[:4])
    assert applied.apply(batch_command(meta), raw).is_accepted
    assert "sequence" in applied.apply(batch_command(meta), raw).reason

    new.sequence += 1
    assert "sequence" in applied.batch(new, file, packets[4:8]).reason


def test_receiver_session_ends_on_stop_or_source_change_but_not_password_change() -> None:
    """The session only continues if the password changed, or nothing did."""
    config = SourceConfig(started=True, addresses=["h:1"], user="u")
    applied = Applied()
    applied.apply(Command(source_config=config))
    session = applied.session().session

    config.password.ciphertext = b"x"
    applied.apply(Command(source_config=config))
    assert applied.state.session == session

    config.user = "v"
    applied.apply(Command(source_config=config))
    assert applied.state.session == 0

    applied.session()
    config.started = False
    applied.apply(Command(source_config=config))
    assert applied.state.session == 0


def test_stopping_the_source_discards_the_unfinished_transaction() -> None:
    """No later batch can end the transaction."""
    applied, file, packets, cutter = opened()
    applied.batch(cutter, file, packets[:6])

    applied.apply(Command(source_config=SourceConfig(started=False)))

    assert not applied.state.in_transaction
    assert applied.visible(1) == file.bytes(end=packets[3].event.end)


def test_receiver_session_for_an_earlier_source_epoch_is_refused() -> None:
    """A session with a lower epoch, or of another source in the same epoch, is refused."""
    applied, _, _, _ = opened()
    assert "epoch" in applied.apply(session_command(epoch=0)).reason
    assert "epoch" in applied.apply(session_command(epoch=1, uuid=UUID_B)).reason
    assert applied.apply(session_command(epoch=2, uuid=UUID_B)).is_accepted
    assert len(applied.state.source_uuids) == 2


def test_empty_relay_takes_gtid_executed_and_gtid_purged_from_the_start_gtid_set() -> None:
    """The start set counts until the first file is held, and no longer."""
    applied = Applied()
    applied.session(start_set=gtids("a:1-5"))
    cutter = applied.session(start_set=gtids("a:1-9"))
    assert applied.state.executed == applied.state.purged == gtids("a:1-9")

    file = file_a()
    applied.batch(cutter, file, packets_of(file.events))
    applied.session(start_set=gtids("b:1"))
    assert applied.state.executed == applied.state.purged == gtids("a:1-9")
    assert GtidSet.decode(applied.state.files[0].previous_gtids) == gtids("a:1-9")


def test_malformed_start_gtid_set_rejects_the_command_without_raising() -> None:
    """A command that does not fit never raises an exception."""
    command = session_command()
    command.receiver_session.start_set = b"\1"

    assert "GTID set" in Applied().apply(command).reason


def test_binlog_name_reused_after_a_source_change_gets_a_prefix() -> None:
    """Served names are unique among all files ever held, whatever the sources call them."""
    applied, file, _, _ = opened()
    for epoch in (2, 3):
        cutter = applied.session(epoch=epoch, uuid=UUID_B)
        other = BinlogFile(file.name, UUID_B, GtidSet())
        applied.batch(cutter, other, packets_of(other.events))
    evil = BinlogFile(f"e4-{file.name}", UUID_B, GtidSet())
    applied.batch(cutter, evil, packets_of(evil.events))
    cutter = applied.session(epoch=4)
    other = BinlogFile(file.name, UUID_A, GtidSet())
    applied.batch(cutter, other, packets_of(other.events))

    names = [row.served_name for row in applied.state.files]
    assert names == ["binlog.000001", "e2-binlog.000001", "e3-binlog.000001", "e4-binlog.000001", "e4-2-binlog.000001"]
    last = applied.state.files[-1]
    assert applied.state.get_next_served_file_name(last, "binlog.000002") == "binlog.000002"
    found = applied.state.find_file_by_name("e3-binlog.000001")
    assert found is not None and found.ordinal == 3


def test_next_binlog_name_in_a_rotate_event_does_not_change_after_a_failover() -> None:
    """A relay of this relay must always read the same bytes, or its positions would not fit."""
    applied = opened()[0]
    first = applied.state.files[0]
    assert applied.state.get_next_served_file_name(first, "binlog.000002") == "binlog.000002"
    for epoch, name in ((2, "binlog.000002"), (3, "binlog.000002")):
        cutter = applied.session(epoch=epoch, uuid=UUID_B)
        other = BinlogFile(name, UUID_B, GtidSet())
        applied.batch(cutter, other, packets_of(other.events))

    names = [row.served_name for row in applied.state.files]
    assert names == ["binlog.000001", "binlog.000002", "e3-binlog.000002"]
    assert applied.state.get_next_served_file_name(first, "binlog.000002") == "binlog.000002"
    second = applied.state.files[1]
    assert applied.state.get_next_served_file_name(second, "binlog.000001") == "e2-binlog.000001"


def test_skipped_binlog_range_stays_a_gap_if_the_next_transaction_is_aborted() -> None:
    """The source skips it for good, so the visible end moves to the end of the gap."""
    applied, file, packets, cutter = opened()
    skipped_to = packets[4].event.start
    applied.batch(cutter, file, packets[4:6], gap_before=skipped_to - packets[0].event.start)
    assert applied.state.visible.position == skipped_to

    cutter = applied.session()
    assert applied.batch(cutter, file, packets[4:]).is_accepted
    gap = applied.state.files[0].gaps[0]
    assert (gap.start, gap.end) == (packets[0].event.start, skipped_to)
    assert len(applied.state.files[0].gaps) == 1


def test_skip_command_advances_the_binlog_position_only_from_the_current_end() -> None:
    applied, file, packets, cutter = opened()
    state, start, end = applied.state, packets[0].event.start, packets[4].event.start

    def skip(**other: object) -> bool:
        fields = {
            "session": state.session,
            "sequence": state.next_sequence,
            "epoch": state.epoch,
            "file_name": file.name,
            "start_position": start,
            "end_position": end,
        }
        return applied.apply(Command(source_skip=SourceSkip(**fields | other))).is_accepted

    for name in ("channel", "session", "sequence", "epoch", "start_position", "end_position"):
        assert not skip(**{name: 9})
    assert not skip(file_name="other.000001")
    applied.batch(cutter, file, packets[:2])
    assert not skip(), "a transaction is open"

    applied.session()
    assert skip() and not skip()
    assert (state.visible.position, state.next_sequence) == (end, 1)
    assert applied.batch(applied.session(), file, packets[4:]).is_accepted
    assert [(gap.start, gap.end) for gap in state.files[0].gaps] == [(start, end)]


def test_binlog_is_marked_closed_when_the_next_binlog_begins() -> None:
    """The closed row has the visible end, the next file everything that was executed before. The open file has no row:
    it is in the checkpoints.
    """
    applied, file, packets, cutter = opened()
    applied.batch(cutter, file, packets)
    second = file_a("binlog.000002", "a:1-3")

    changes = applied.batch(cutter, second, packets_of(second.events))

    (closed,) = changes.file_rows
    begun = applied.state.files[-1]
    assert changes.should_save_state_soon
    assert (closed.closed, closed.end_position, closed.last_index) == (True, file.end, changes.index - 1)
    assert not begun.closed
    assert GtidSet.decode(begun.previous_gtids) == gtids("a:1-3")
    before = applied.state.find_start_file_for_gtids
    assert [before(gtids(s)).ordinal for s in ("", "a:1-2", "a:1-3", "a:1-3,b:1")] == [1, 1, 2, 2]


def test_binlog_metadata_records_the_receive_times_of_its_first_and_last_batch() -> None:
    """A file has the times of its first and last batch."""
    applied, file, packets, cutter = opened(3)
    row = applied.state.files[-1]
    assert (row.first_received, row.last_received) == (0, 0)
    size = len(packets) // 3
    for at, time in enumerate((500, 600, 550)):
        meta, raw = cutter.cut(file, packets[at * size : (at + 1) * size])
        meta.received_time = time
        command = batch_command(meta)
        assert applied.apply(command, raw).is_accepted
    assert (row.first_received, row.last_received) == (500, 550)


def test_a_purge_removes_whole_files_and_never_the_open_file() -> None:
    """`purged` becomes what was executed before the first remaining file."""
    applied, file, packets, cutter = opened()
    applied.batch(cutter, file, packets)
    second = file_a("binlog.000002", "a:1-3")
    changes = applied.batch(cutter, second, packets_of(second.events))

    middle = applied.apply(Command(purge=Purge(first_index=changes.index - 1)))
    assert not middle.is_accepted
    done = applied.apply(Command(purge=Purge(first_index=changes.index + 100)))

    assert (done.deleted_file_ordinals, done.deleted_batch_indexes) == ([1], range(2, changes.index))
    assert list(applied.rows) == [changes.index]
    assert applied.state.purged == gtids("a:1-3")
    assert [row.ordinal for row in applied.state.files] == [2]
    assert applied.state.file(1) is None
    assert applied.state.file(2) is applied.state.files[0]


def history() -> tuple[Applied, list[tuple[int, Command, int]], dict[int, StateRecord]]:
    """Sessions, epochs with the same file names, configuration, and a file that ends in a transaction."""
    applied = Applied()
    commands: list[tuple[int, Command, int]] = []
    starts: dict[int, StateRecord] = {}
    take = applied.apply

    def apply(command: Command, packets: bytes = b"") -> CommandResult:
        changes = take(command, packets)
        commands.append((changes.index, command, len(packets)))
        if changes.start is not None:
            ordinal, start = changes.start
            starts[ordinal] = start
        return changes

    applied.apply = apply  # type: ignore[method-assign]
    number = 0
    for epoch, uuid in ((1, UUID_A), (1, UUID_A), (2, UUID_B), (4, UUID_A)):
        for part in range(3):
            apply(Command(source_config=SourceConfig(started=True, user=f"u{epoch}{part}")))
            cutter = applied.session(epoch=epoch, uuid=uuid)
            name = f"binlog.{len(starts) + 1 if epoch == 1 else part + 1:06d}"
            file = BinlogFile(name, uuid, applied.state.executed.copy())
            for _ in range(2):
                number += 1
                file.transaction(number)
            packets = packets_of(file.events)
            if part:
                # Left in the middle of a transaction, which the next session abandons.
                packets = packets[:-2]
                number -= 1
            for at in range(0, len(packets), 3):
                assert applied.batch(cutter, file, packets[at : at + 3]).is_accepted
            assert applied.state.in_transaction == bool(part)
            apply(Command(server_config=ServerConfig(member_id=part, address=f"h:{number}")))
            apply(Command(user_changes=UserChanges(users=[User(name=f"u{number}")])))
            apply(Command(audit=AuditLines(lines=[AuditLine(time=number, who="ana")])))
    return applied, commands, starts


@pytest.fixture(params=[False, True], ids=["", "packed"])
def packing(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Whether sets are packed whatever their size."""
    if request.param:
        monkeypatch.setattr(packed_sets, "PACKED_FROM_BYTES", 0)


@pytest.mark.usefixtures("packing")
@pytest.mark.parametrize("first", range(1, 13))
def test_replaying_the_raft_log_from_the_start_of_any_binlog_gives_the_same_state(first: int) -> None:
    """Applying the log from the start of any file gives the same state, once older files are purged."""
    applied, commands, starts = history()
    assert sorted(starts) == list(range(1, 13))
    state = applied.state
    begins_at = state.file(first).first_index
    if first > 1:
        assert applied.apply(Command(purge=Purge(first_index=begins_at))).is_accepted
        assert state.files[0].ordinal == first
    whole = state.rebuild_state_at_oldest_file(starts[first])

    late = RelayState.from_record(whole)
    assert (late.index, late.files) == (begins_at - 1, [])
    assert late.executed == late.purged == state.purged
    for index, command, packets in commands:
        late.apply(index, command, packet_bytes=packets)

    assert late.digest() == state.digest()
    assert late.files == state.files
    assert late.to_record() == state.to_record()
    # Both refuse and name alike what comes then.
    cutter = applied.session(epoch=4)
    late.apply(applied.state.index, session_command(epoch=4))
    for name in ("binlog.000001", "binlog.000009"):
        file = file_a(name)
        meta, raw = cutter.cut(file, packets_of(file.events))
        meta.sequence = applied.state.next_sequence
        mine = applied.apply(batch_command(meta), raw)
        theirs = late.apply(mine.index, batch_command(meta), packet_bytes=len(raw))
        assert (mine.is_accepted, mine.reason) == (theirs.is_accepted, theirs.reason)
        assert mine.is_accepted == (name == "binlog.000009")
    assert late.digest() == state.digest()


@pytest.mark.parametrize("first", range(1, 13))
def test_compressed_and_plain_gtid_sets_give_the_same_relay_state(first: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Rows, hash, the start of a dump, a restart, a purge and a cut give the same results."""
    bare = history()[0]
    monkeypatch.setattr(packed_sets, "PACKED_FROM_BYTES", 0)
    applied = history()[0]
    begins_at = applied.state.file(first).first_index
    for purge in (Purge(first_index=begins_at), Purge(description=b"described", first_index=applied.state.index + 9)):
        state, restarted = (
            applied.state,
            RelayState.from_record(applied.state.to_record(), applied.file_rows.values()),
        )
        compress_closed_file_gtids(state)
        for each in (state, restarted):
            assert each.digest() == bare.state.digest()
            assert [each.get_file_row_with_gtid_sets(row) for row in each.files] == bare.state.files
            for row, as_was in zip(each.files, bare.state.files, strict=True):
                assert each.previous_gtids(row) == as_was.previous_gtids
                assert not row.previous_gtids or row in (each.files[0], each.files[-1])
                had = GtidSet.decode(as_was.previous_gtids)
                assert each.find_start_file_for_gtids(had).ordinal == bare.state.find_start_file_for_gtids(had).ordinal
        mine, theirs = (each.apply(Command(purge=purge)) for each in (applied, bare))
        assert (mine.is_accepted, mine.file_rows) == (theirs.is_accepted, theirs.file_rows)
        for ordinal in mine.deleted_file_ordinals:
            del applied.file_rows[ordinal]
    assert applied.state.purged == bare.state.purged
    assert applied.state.digest() == bare.state.digest()


def test_binlog_metadata_read_before_a_purge_still_returns_its_previous_gtids(monkeypatch: pytest.MonkeyPatch) -> None:
    """The row may have been taken a while ago, and its file may be the first one by now."""
    monkeypatch.setattr(packed_sets, "PACKED_FROM_BYTES", 0)
    applied, _, _ = history()
    state, row = applied.state, applied.state.file(5)
    assert row is not None and not row.previous_gtids
    before = state.previous_gtids(row)
    assert applied.apply(Command(purge=Purge(first_index=row.first_index))).is_accepted
    assert state.previous_gtids(row) == before == state.get_file_row_with_gtid_sets(row).previous_gtids


def test_large_gtid_sets_of_closed_files_use_little_memory() -> None:
    """A relay may hold hundreds of files, each with two sets of very many intervals."""
    had = GtidSet()
    for number in range(1, 40_000, 2):
        had.add(UUID_B, "", number, number)
    applied = Applied()
    applied.apply(session_command(start_set=had))
    cutter = Cutter(session=1, epoch=1)
    for number in range(1, 7):
        file = BinlogFile(f"binlog.{number:06}", UUID_A, applied.state.executed.copy())
        file.transaction(number)
        assert applied.batch(cutter, file, packets_of(file.events)).is_accepted
    compress_closed_file_gtids(applied.state)
    between = applied.state.files[1:-1]
    assert max(row.ByteSize() for row in between) < 1000
    for row in between:
        stored = applied.file_rows[row.ordinal]
        assert stored.ByteSize() > 2 * 16 * 20_000
        assert applied.state.get_file_row_with_gtid_sets(row) == stored
        packed = applied.state.packed_sets._sets[row.ordinal]
        assert packed[1] is None, "the same bytes are kept once"
        assert len(packed[0]) * 4 < len(stored.previous_gtids)


def test_state_saved_at_a_binlogs_start_omits_gtid_sets_and_file_name_lists() -> None:
    """It is stored for every file, so it contains neither sets nor lists that grow with the log."""
    _, _, starts = history()
    for ordinal, start in starts.items():
        assert start.first_file == ordinal
        assert not (start.executed or start.purged or start.names_used or start.name_epochs)
        assert not (start.HasField("file") or start.HasField("open_transaction"))
        assert len(start.SerializeToString()) < 500


def test_binlog_name_cannot_be_reused_within_an_epoch_even_after_a_purge() -> None:
    """The answer must not depend on which files a node still holds."""
    applied, file, packets, cutter = opened()
    applied.batch(cutter, file, packets)
    second = file_a("binlog.000002", "a:1-3")
    changes = applied.batch(cutter, second, packets_of(second.events))
    applied.apply(Command(purge=Purge(first_index=changes.index)))
    again = applied.batch(cutter, file_a(), packets_of(file_a().events))
    assert (again.is_accepted, "was held already" in again.reason) == (False, True)

    cutter = applied.session(epoch=2, uuid=UUID_B)
    assert applied.batch(cutter, file_a(), packets_of(file_a().events)).is_accepted
    assert applied.state.files[-1].served_name == "e2-binlog.000001"
    again = applied.batch(cutter, file_a(), packets_of(file_a().events))
    assert "was held already" in again.reason


def behind_a_gap() -> tuple[Applied, BinlogFile]:
    """Transactions 1-3 of a, a gap of b:1-4, and then the first file of b."""
    applied = held_whole()
    assert applied.apply(gap("b:1-4")).is_accepted
    cutter = applied.session(epoch=2, uuid=UUID_B)
    file = BinlogFile("binlog.000001", UUID_B, gtids("a:1-3,b:1-4"))
    file.transaction(5)
    changes = applied.batch(cutter, file, packets_of(file.events))
    assert changes.is_accepted, changes.reason
    return applied, file


def test_an_accepted_gap_ends_the_session_and_counts_as_executed() -> None:
    """The running stream does not know of the gap. What is held is served until the next file begins."""
    applied = held_whole()
    changes = applied.apply(gap("b:1-4,a:1-3"))
    state = applied.state
    assert changes.is_accepted and changes.checkpoint
    assert state.session == 0
    assert state.executed == gtids("a:1-3,b:1-4") and not state.purged
    assert state.accepted_gap == gtids("b:1-4")
    assert len(state.files) == 1


def test_waived_transactions_count_as_executed_and_leave_no_gap() -> None:
    """A transaction that the relay stores cannot be waived."""
    applied = held_whole()
    command = gap("b:1-4,a:1-3")
    command.accept_gap.waives = True
    assert applied.apply(command).is_accepted and not applied.apply(command).is_accepted
    state = applied.state
    assert state.executed == gtids("a:1-3,b:1-4") and not state.accepted_gap
    assert state.waived_gtids == state.accepted_lost_gtids == state.purged == gtids("b:1-4")
    again = RelayState.from_record(state.to_record(), applied.file_rows.values())
    assert again.waived_gtids == state.waived_gtids and again.digest() == state.digest()


def test_first_binlog_after_an_accepted_gap_purges_all_earlier_binlogs() -> None:
    """Everything before it counts as purged, including the gap, and the rows are deleted."""
    applied, file = behind_a_gap()
    state = applied.state
    assert [row.served_name for row in state.files] == ["e2-binlog.000001"]
    assert state.executed == gtids("a:1-3,b:1-5")
    assert state.purged == gtids("a:1-3,b:1-4")
    assert not state.accepted_gap
    assert sorted(applied.rows) == [state.index]
    assert applied.visible(2) == file.bytes()
    again = RelayState.from_record(state.to_record(), applied.file_rows.values())
    assert again.digest() == state.digest()


def test_accepted_gap_survives_a_restart_before_the_next_binlog_arrives() -> None:
    """The gap is in the record, so a node that starts from it drops the same files."""
    applied = held_whole()
    applied.apply(gap("b:1-4"))
    again = RelayState.from_record(applied.state.to_record(), applied.file_rows.values())
    assert again.accepted_gap == gtids("b:1-4")
    assert again.digest() == applied.state.digest()


def test_old_binlog_cannot_be_continued_after_a_gtid_gap_is_accepted() -> None:
    """A session that was planned before the gap was known is ignored: its stream would cross the gap."""
    applied = held_whole()
    applied.apply(gap("b:1-4"))
    assert "gap" in applied.apply(session_command()).reason
    assert applied.state.session == 0
    applied.session(epoch=2)
    assert not applied.apply(session_command(epoch=2)).is_accepted
    applied.session(epoch=3)
    assert applied.state.accepted_gap == gtids("b:1-4"), "until a file begins"


def test_accepting_a_gap_is_ignored_for_stored_or_malformed_gtids_or_an_empty_relay() -> None:
    """Transactions that are held, any gap in an empty relay, and a malformed set."""
    applied = held_whole()
    assert "missing" in applied.apply(gap("a:2")).reason
    broken = Command(accept_gap=AcceptGap(gtids=b"x"))
    assert not applied.apply(broken).is_accepted
    assert "without binlog files" in Applied().apply(gap("a:2")).reason


def test_cluster_key_cannot_be_overwritten_by_a_second_set_key_command() -> None:
    """What was sealed with it must stay readable. The same key again is no error."""
    applied = Applied()

    assert applied.apply(Command(cluster_key=ClusterKey(key_id="one"))).is_accepted
    assert applied.apply(Command(cluster_key=ClusterKey(key_id="one"))).is_accepted
    assert not applied.apply(Command(cluster_key=ClusterKey(key_id="two"))).is_accepted
    assert applied.state.cluster_key == ClusterKey(key_id="one")


def test_first_of_two_concurrently_generated_server_certificates_is_kept() -> None:
    """If two members each make one, the first in the log counts on every node, and is stored."""
    applied = Applied()

    for number, accepted in ((2, False), (1, True), (1, False), (2, True)):
        made = ServerCertificate(number=number, certificate=str(applied.state.index))
        assert applied.apply(Command(server_certificate=made)).is_accepted == accepted
    record = applied.state.to_record()
    again = RelayState.from_record(record)
    assert again.server_certificate == applied.state.server_certificate
    assert again.digest() == applied.state.digest()


def test_user_changes_command_adds_and_drops_several_users() -> None:
    """One command changes several users. The others stay, and the stored state has all of them."""
    applied = Applied()
    seen = applied.state.users
    for users, dropped in (("ab", ""), ("b", "a"), ("c", "x")):
        made = [User(name=name, rights=[*users]) for name in users]
        applied.apply(Command(user_changes=UserChanges(users=made, dropped=[*dropped])))
        assert applied.state.users is not seen, "a change is noticed by that"
        seen = applied.state.users

    assert seen == {"b": User(name="b", rights=["b"]), "c": User(name="c", rights=["c"])}
    again = RelayState.from_record(applied.state.to_record())
    assert again.users == seen
    assert again.digest() == applied.state.digest()


def test_latest_listener_config_and_attributes_are_kept_per_member() -> None:
    """Listener and attributes are kept by member."""
    applied = Applied()
    for started in (True, False):
        applied.apply(Command(server_config=ServerConfig(member_id=2**63, started=started)))
    applied.apply(Command(member_attributes=MemberAttributes(member_id=7, version="1")))

    assert applied.state.servers == {2**63: ServerConfig(member_id=2**63, started=False)}
    assert applied.state.members == {7: MemberAttributes(member_id=7, version="1")}


def test_state_record_with_a_newer_format_version_raises_unknown_state_version_error() -> None:
    """The error says which version this program knows."""
    with pytest.raises(UnknownStateVersionError, match=f"knows version {STATE_FORMAT_VERSION_MAX}"):
        RelayState.from_record(StateRecord(version=STATE_FORMAT_VERSION_MAX + 1))


def test_state_format_version_is_never_lower_than_the_command_format_version() -> None:
    """A record takes its version from what commands put into it."""
    assert STATE_FORMAT_VERSION_MAX >= COMMAND_FORMAT_VERSION_MAX


@pytest.mark.parametrize(
    ("command", "version"),
    [
        (Command(source_config=SourceConfig(user="u", mode="position")), 20),
        (Command(user_changes=UserChanges(users=[User(name="u", end=LogEnd(file=1))])), 20),
        (Command(channel=Channel(number=1, name="one")), 20),
        (Command(member_attributes=MemberAttributes(member_id=1, command_version=6)), 20),
        (Command(peer_tls=PeerTls(required=True)), 20),
        (Command(user_changes=UserChanges(users=[User(name="u", accepts_cascades=True)])), 21),
    ],
    ids=["a source", "a recovery", "channels", "an old member", "certificates of members", "cascades"],
)
def test_state_record_carries_the_minimum_format_version_needed_to_read_it(command: Command, version: int) -> None:
    """A program of the previous version reads a state without anything new, and refuses others."""
    applied = Applied()
    applied.apply(command)
    record = applied.state.to_record()
    assert record.version == version
    assert RelayState.from_record(record).to_record() == record


def test_resuming_by_position_rereads_the_last_stored_transaction_to_verify_it() -> None:
    """The dump begins with the last stored transaction, which is read again and compared."""
    applied, file, packets, cutter = opened()
    applied.batch(cutter, file, packets[:6])
    session = applied.session().session

    point = applied.state.get_replication_resume_position()

    assert (point.by_position, point.session, point.epoch) == (True, session, 1)
    assert (point.file_name, point.position) == (file.name, packets[3].event.end)
    assert point.dump_position == packets[0].event.start
    assert point.executed == gtids("a:1")
    assert point.file_created == file.created
    assert point.creation_time_by_stored_file == {file.name: file.created}
    point.executed.add(UUID_B, "", 1, 1)
    assert applied.state.executed == gtids("a:1"), "the stream owns a copy"


def test_empty_relay_or_changed_source_resumes_by_gtid() -> None:
    """There is no file of this epoch in which to continue."""
    applied, file, packets, cutter = opened()
    assert applied.state.get_replication_resume_position().dump_position == file.events[1].end
    applied.batch(cutter, file, packets)
    applied.session(epoch=2, uuid=UUID_B)

    point = applied.state.get_replication_resume_position()

    assert (point.by_position, point.file_name, point.creation_time_by_stored_file) == (False, "", {})
    assert point.last_transaction is None
    assert point.executed == gtids("a:1-3")


def test_binlog_that_overlaps_already_stored_transactions_is_resumed_by_gtid() -> None:
    """By position the source would send transactions that it skips when asked by GTID."""
    applied, file, packets, cutter = opened()
    applied.batch(cutter, file, packets)
    cutter = applied.session(epoch=2, uuid=UUID_B)
    other = BinlogFile("b.000001", UUID_B, gtids("a:1-2"))
    applied.batch(cutter, other, packets_of(other.events))
    assert not applied.state.get_replication_resume_position().by_position

    third = BinlogFile("b.000002", UUID_B, gtids("a:1-3"))
    applied.batch(cutter, third, packets_of(third.events))
    assert applied.state.get_replication_resume_position().by_position


def u32s(*numbers: int) -> bytes:
    return b"".join(number.to_bytes(4, "little") for number in numbers)


@pytest.mark.parametrize(
    "change",
    [
        {"packet_offsets": b""},
        {"packet_offsets": b"abc"},
        {"packet_offsets": u32s(0, 50, 40, 60)},
        {"packet_offsets": u32s(9, 50, 60, 70)},
        {"packet_offsets": u32s(0, 50, 60, 2**31)},
        {"packet_offsets": u32s(0, 2**32 - 2, 5, 60)},
        {"transaction_packets": u32s(4)},
        {"transaction_packets": b"abc"},
        {"transaction_packets": b""},
        {"transaction_packets": u32s(0, 0)},
        {"visible_packets": 5},
        {"visible_packets": 3},
        {"visible_packets": 0},
        {"visible_position": 5},
        {"visible_transactions": 0},
        {"visible_transactions": 2},
        {"start_position": 3},
        {"end_position": 1 << 60},
        {"gap_before": 7},
        {"begins_in_transaction": True},
        {"begins_in_event": True},
        {"ends_in_transaction": True},
        {"ends_in_event": True},
        {"closes_transaction": True},
        {"file_name": "binlog.000009"},
        {"epoch": 2},
        {"channel": 1},
    ],
    ids=str,
)
def test_event_batch_with_invalid_metadata_is_rejected_without_changing_state(change: dict[str, object]) -> None:
    """Any fault in a batch gives a reason and no exception, and changes nothing."""
    applied, file, packets, cutter = opened()
    meta, raw = cutter.cut(file, packets[:4])
    for key, value in change.items():
        setattr(meta, key, value)

    changes = applied.apply(batch_command(meta), raw)

    assert not changes.is_accepted, meta


@pytest.mark.parametrize(
    ("uuid", "first", "last"),
    [(UUID_A[:5], 1, 1), (UUID_A, 0, 0), (UUID_A, 2, 1), (UUID_A, 1, 9), (UUID_A, 2**63, 2**63)],
)
def test_batch_with_an_invalid_gtid_uuid_or_number_is_ignored(uuid: bytes, first: int, last: int) -> None:
    """Uuids must have 16 bytes, and numbers must be between 1 and the server's limit."""
    applied, file, packets, cutter = opened()
    meta, raw = cutter.cut(file, packets[:4])
    meta.gtid_runs[0].uuid, meta.gtid_runs[0].first, meta.gtid_runs[0].last = uuid, first, last

    assert not applied.apply(batch_command(meta), raw).is_accepted


@pytest.mark.parametrize("tag", ["\ufffd", "Upper", "9", "a" * 33, "a b"])
def test_batch_with_an_invalid_gtid_tag_is_ignored(tag: str) -> None:
    """A GTID set with such a tag could not be written and read again."""
    applied, file, packets, cutter = opened()
    meta, raw = cutter.cut(file, packets[:4])
    meta.gtid_runs[0].tag = tag

    assert not applied.apply(batch_command(meta), raw).is_accepted


def test_a_transaction_is_stored_only_once() -> None:
    """A batch with a transaction that is already held is refused, wherever it is in the batch."""
    for numbers in ((1,), (1, 1), (2, 1)):
        applied, file, packets, cutter = opened(1)
        if len(numbers) == 1:
            applied.batch(cutter, file, packets)
        again = file_a()
        again.events = file.events[:] if len(numbers) == 1 else file.events[:2]
        for number in numbers:
            again.transaction(number)
        start = len(file.events) if len(numbers) == 1 else 2
        if numbers == (2, 1):
            applied.state.executed.add(UUID_A, "", 1, 1)

        changes = applied.batch(cutter, again, packets_of(again.events[start:]))

        assert not changes.is_accepted


@given(st.lists(st.tuples(st.sampled_from("ab"), st.integers(1, 6)), min_size=1, max_size=6))
def test_event_batch_with_a_duplicate_gtid_is_rejected(numbers: list[tuple[str, int]]) -> None:
    """The order of sources and numbers does not matter, but no transaction may occur twice."""
    applied, file, _, cutter = opened(0)
    before = len(file.events)
    for name, number in numbers:
        file.uuid = UUID_A if name == "a" else UUID_B
        file.transaction(number)

    changes = applied.batch(cutter, file, packets_of(file.events[before:]))

    assert changes.is_accepted == (len(set(numbers)) == len(numbers)), changes.reason
    if changes.is_accepted:
        together = ",".join(f"{name}:{number}" for name, number in numbers)
        assert applied.state.executed == gtids(together)


def test_batch_starting_a_duplicate_or_malformed_binlog_file_is_ignored() -> None:
    """A file that was held, has no name or another epoch, or begins at another position."""
    applied, file, _, cutter = opened()
    meta, raw = cutter.cut(file, packets_of(file.events[:2]))
    assert "held already" in applied.apply(batch_command(meta), raw).reason
    for name in ("", "a\0b", "x" * 513):
        meta.file_name = name
        assert "name" in applied.apply(batch_command(meta), raw).reason
    meta.file_name = "binlog.000002"
    for epoch in (0, 2):
        meta.epoch = epoch
        assert "epoch" in applied.apply(batch_command(meta), raw).reason
    meta.epoch = 1
    meta.start_position += 4
    assert "must begin at" in applied.apply(batch_command(meta), raw).reason


def test_a_file_cannot_begin_inside_a_transaction() -> None:
    """No source does this."""
    applied, file, packets, cutter = opened()
    applied.batch(cutter, file, packets[:2])
    second = file_a("binlog.000002")
    cutter.in_transaction = False

    assert "open" in applied.batch(cutter, second, packets_of(second.events)).reason


def test_event_split_across_batches_becomes_visible_only_when_complete() -> None:
    """A transaction with an event of more than 16 MiB, in batches of one packet."""
    applied, file, _, cutter = opened(0)
    file.transaction(1, sizes=[20 << 20])
    packets = packets_of(file.events[2:])
    assert len(packets) == 5

    for packet in packets:
        assert applied.state.visible.position == file.events[1].end
        assert applied.batch(cutter, file, [packet]).is_accepted
        record = applied.state.to_record()
        applied.state = RelayState.from_record(record, applied.file_rows.values())

    assert applied.visible(1) == file.bytes()


def test_new_receiver_session_discards_a_partially_received_event() -> None:
    """The rest of the old session's event is not waited for."""
    applied, file, _, cutter = opened(0)
    file.transaction(1, sizes=[20 << 20])
    packets = packets_of(file.events[2:])
    applied.batch(cutter, file, packets[:3])

    cutter = applied.session()

    assert applied.batch(cutter, file, packets).is_accepted


def test_adjacent_skipped_binlog_ranges_merge_into_one_gap() -> None:
    """This includes two gaps with an abandoned transaction between them."""
    applied, file, packets, cutter = opened()
    applied.batch(cutter, file, packets[4:6], gap_before=packets[4].event.start - file.events[2].start)
    cutter = applied.session()
    hole = packets[8].event.start - packets[4].event.start
    assert applied.batch(cutter, file, packets[8:], gap_before=hole).is_accepted

    (gap,) = applied.state.files[0].gaps
    assert (gap.start, gap.end) == (file.events[2].start, packets[8].event.start)


def test_binlog_metadata_tracks_event_times_and_the_last_transaction() -> None:
    """The first time stays. The last transaction is always one of the open file."""
    applied, file, packets, cutter = opened()
    applied.batch(cutter, file, packets)
    row = applied.state.files[0]
    assert row.first_time == int.from_bytes(file.events[0].data[:4], "little")
    assert row.last_time == applied.state.last_event_time == file.time
    assert applied.state.last_transaction is not None
    assert applied.state.last_transaction.end_position == file.end

    second = file_a("binlog.000002", "a:1-3")
    applied.batch(cutter, second, packets_of(second.events))
    assert applied.state.last_transaction is None


def test_raft_command_without_a_type_is_ignored() -> None:
    """A command without a kind is ignored, and its index counts as applied."""
    applied = Applied()
    assert not applied.apply(Command(version=1)).is_accepted
    applied.state.skip_log_entry(7)
    assert applied.state.index == 7


class Histories(RuleBasedStateMachine):
    """Sources, sessions, kills in mid-transaction, repeated and stale batches, restarts.

    The model is what the sources hold: a relay shows whole transactions of it, each once.
    """

    def __init__(self) -> None:
        super().__init__()
        self.applied = Applied()
        self.epoch = 0
        self.numbers = {UUID_A: 0, UUID_B: 0}
        self.uuid = UUID_B
        self.history: list[Event] = []
        self.files: dict[tuple[int, str], BinlogFile] = {}
        self.source: list[BinlogFile] = []
        self.cutter: Cutter | None = None
        self.queue: list[tuple[BinlogFile, Packet, int]] = []
        self.sent: list[tuple[Command, bytes]] = []
        self.failover(copied=0)

    def remember(self, file: BinlogFile) -> None:
        self.source.append(file)
        self.files[self.epoch, file.name] = file

    @rule(copied=st.integers(0, 3))
    def failover(self, copied: int) -> None:
        """Switch to another source that has what the relay has, partly in its first file."""
        self.epoch += 1
        self.uuid = UUID_A if self.uuid == UUID_B else UUID_B
        state = self.applied.state
        self.numbers = {UUID_A: 0, UUID_B: 0}
        for uuid, _, _, last in state.executed.runs():
            self.numbers[uuid] = last
        self.source = []
        previous = state.executed.copy()
        shown = [event for event in self.history if event.gtid and state.executed.contains_gtid(*event.gtid)]
        again = shown[len(shown) - copied :] if copied else []
        taken = GtidSet()
        for event in again:
            assert event.gtid is not None
            taken.add(*event.gtid[:2], event.gtid[2], event.gtid[2])
        file = BinlogFile("binlog.000001", self.uuid, previous.subtract(taken))
        for event in again:
            assert event.gtid is not None
            file.uuid = event.gtid[0]
            file.transaction(event.gtid[2])
        file.uuid = self.uuid
        self.remember(file)
        self.cutter = None

    @rule(sizes=st.lists(st.integers(0, 30), max_size=4), count=st.integers(1, 3))
    def commit(self, sizes: list[int], count: int) -> None:
        for _ in range(count):
            self.numbers[self.uuid] += 1
            file = self.source[-1]
            file.transaction(self.numbers[self.uuid], sizes)
            self.history.append(file.events[-3 - len(sizes)])
        self.refill()

    @rule(rotate=st.booleans())
    def next_file(self, rotate: bool) -> None:
        name = f"binlog.{len(self.source) + 1:06}"
        if rotate:
            self.source[-1].rotate(name)
        else:
            self.source[-1].stop()
        previous = self.source[-1].previous.copy()
        for event in self.source[-1].events:
            if event.gtid:
                previous.add(*event.gtid[:2], event.gtid[2], event.gtid[2])
        self.remember(BinlogFile(name, self.uuid, previous))
        self.refill()

    @rule()
    def new_session(self) -> None:
        """The receiver dies at any point, and another one begins."""
        self.cutter = self.applied.session(epoch=self.epoch, uuid=self.uuid)
        self.position: tuple[str, int] = ("", 0)
        state = self.applied.state
        if state.files and state.files[-1].epoch == self.epoch:
            self.position = (state.visible.file_name, state.visible.position)
        self.skip = state.executed.copy()
        self.queue = []
        self.refill()

    def refill(self) -> None:
        """What the source would send from the receiver's position. It skips known transactions."""
        if self.cutter is None:
            return
        name, position = self.position
        if self.queue:
            name, position = self.queue[-1][0].name, self.queue[-1][1].event.end
        self.skipping, gap = False, 0
        for file in self.source:
            if file.name < name:
                continue
            gap = 0
            self.skipping = False
            for event in file.events:
                if file.name == name and event.start < position:
                    continue
                if event.gtid is not None:
                    self.skipping = self.skip.contains_gtid(*event.gtid)
                if self.skipping and event.in_transaction:
                    gap += len(event.data)
                    continue
                for packet in packets_of([event]):
                    self.queue.append((file, packet, gap))
                    gap = 0
        # A gap at the end is known once something follows; nothing is queued for it yet.

    @precondition(lambda self: self.cutter is not None and self.queue)
    @rule(count=st.integers(1, 12))
    def send(self, count: int) -> None:
        assert self.cutter is not None
        file, _, gap = self.queue[0]
        chunk = [self.queue[0][1]]
        for other, packet, hole in self.queue[1:count]:
            if other is not file or hole:
                break
            chunk.append(packet)
        del self.queue[: len(chunk)]
        self.position = (file.name, chunk[-1].event.end)
        meta, raw = self.cutter.cut(file, chunk, gap_before=gap)
        changes = self.applied.apply(batch_command(meta), raw)
        self.sent.append((batch_command(meta), raw))
        assert changes.is_accepted, changes.reason

    @precondition(lambda self: self.sent)
    @rule(data=st.data())
    def repeat(self, data: st.DataObject) -> None:
        command, raw = data.draw(st.sampled_from(self.sent))
        assert not self.applied.apply(command, raw).is_accepted

    @rule()
    def stop(self) -> None:
        self.applied.apply(Command(source_config=SourceConfig(started=False)))
        self.cutter = None

    @rule()
    def restart(self) -> None:
        """A node that is restored from its record has the same state as before."""
        state = self.applied.state
        record = StateRecord.FromString(state.to_record().SerializeToString())
        self.applied.state = RelayState.from_record(record, self.applied.file_rows.values())
        assert self.applied.state.digest() == state.digest()
        assert self.applied.state.visible == state.visible

    @invariant()
    def readers_see_the_source(self) -> None:
        state = self.applied.state
        shown = GtidSet()
        last = None
        for row in state.files:
            file = self.files[row.epoch, row.name]
            held = [
                event
                for event in file.events
                if event.end <= row.end_position and not any(gap.start <= event.start < gap.end for gap in row.gaps)
            ]
            assert self.applied.visible(row.ordinal) == b"".join(event.data for event in held)
            assert not held or not held[-1].in_transaction or held[-1].ends
            for event in held:
                if event.gtid:
                    last = event.gtid
                    assert not shown.contains_gtid(*event.gtid)
                    shown.add(event.gtid[0], event.gtid[1], event.gtid[2], event.gtid[2])
        assert shown == state.executed
        if last is not None:
            assert state.last_complete_gtid == format_gtid(*last)
        names = [row.served_name for row in state.files]
        assert len(set(names)) == len(names)


TestHistories = Histories.TestCase
TestHistories.settings = settings(max_examples=120, stateful_step_count=40, deadline=None)


def test_state_rebuilt_at_a_binlogs_start_has_the_users_that_existed_then() -> None:
    """However often users changed since, and also after a restart and a purge."""

    def user(name: str, right: str) -> User:
        return User(name=name, rights=[right])

    applied = Applied()
    state = applied.state
    cutter = applied.session()
    users = {f"u{number}": "a" for number in range(50)}
    change = UserChanges(users=[user(*each) for each in users.items()])
    assert applied.apply(Command(user_changes=change)).is_accepted
    known, starts = {}, {}
    for part in range(1, 6):
        known[part] = dict(users)
        file = BinlogFile(f"binlog.{part:06d}", UUID_A, state.executed.copy())
        file.transaction(part)
        changes = applied.batch(cutter, file, packets_of(file.events))
        assert changes.start is not None
        starts[part] = changes.start[1]
        assert not starts[part].users
        for right in "bc":  # the second change of one between two files counts as well
            users |= {f"u{part}": right, f"new{part}": right}
            change = UserChanges(users=[user(f"u{part}", right), user(f"new{part}", right)])
            assert applied.apply(Command(user_changes=change)).is_accepted
        users.pop(f"u{part + 20}")
        applied.apply(Command(user_changes=UserChanges(dropped=[f"u{part + 20}", "nobody"])))

    state = RelayState.from_record(state.to_record(), applied.file_rows.values())
    for first in range(1, 6):
        purge = Command(purge=Purge(first_index=state.file(first).first_index))
        assert state.apply(state.index + 1, purge).is_accepted == (first > 1)
        starts[first].version, starts[first].whole_version = 4, 2  # As an old release has saved it.
        whole = state.rebuild_state_at_oldest_file(starts[first])
        assert whole.version == 20
        assert {each.name: each.rights[0] for each in whole.users} == known[first]
        assert not whole.whole_version


def test_creating_2000_users_does_not_write_a_checkpoint_for_each_user() -> None:
    """With few users there is one for each change. With 2000 users, they are not written 2000 times."""
    state, written = RelayState(), 0
    for number in range(1, 2001):
        change = UserChanges(users=[User(name=f"u{number}")])
        changes = state.apply(number, Command(user_changes=change))
        assert changes.checkpoint or number > 100
        written += len(state.users) if changes.checkpoint else 0
    assert 0 < written < 2000 * 300


def test_binlog_lookup_by_name_does_not_scan_the_file_list() -> None:
    """A replica that reads 10,000 files asks for the next file's name at the end of each."""
    applied = history()[0]
    state = applied.state

    class Unread(list[FileRow]):
        def __iter__(self) -> Iterator[FileRow]:
            raise AssertionError("all files were looked at")

        __reversed__ = __iter__

    rows, state.files = list(state.files), Unread(state.files)
    for row in rows:
        assert state.find_file_by_name(row.served_name) is row
    for row, following in pairwise(rows):
        if row.epoch == following.epoch:
            assert state.get_next_served_file_name(row, following.name) == following.served_name
    assert state.get_next_served_file_name(rows[-1], "binlog.000009") == "binlog.000009"
    assert state.find_file_by_name("binlog.000009") is None


def test_state_digest_leaves_out_the_undo_log_of_the_configuration() -> None:
    """Healthy members may have different entries in it."""
    applied = held_whole()
    applied.apply(Command(user_changes=UserChanges(users=[User(name="u")])))
    hashed = applied.state.digest()
    assert list(applied.state.list_changes)
    applied.state.list_changes.drop_changes_before_index(applied.state.index + 1)
    assert applied.state.digest() == hashed


def test_state_digest_covers_the_closed_files() -> None:
    applied = history()[0]
    state = applied.state
    by_file = state.digest()
    stored = [FileRow.FromString(row.SerializeToString()) for row in applied.file_rows.values()]
    assert RelayState.from_record(state.to_record(), stored).digest() == by_file
    stored[3].last_time += 1
    assert RelayState.from_record(state.to_record(), stored).digest() != by_file


@pytest.mark.parametrize("first", [1, 2, 3])
def test_accepted_gaps_are_identical_on_a_node_restored_from_a_snapshot(first: int) -> None:
    """Three files with a gap after each; the snapshot is the start of any of them."""
    applied, starts, commands = Applied(), {}, []

    def apply(command: Command, packets: bytes = b"") -> None:
        changes = applied.apply(command, packets)
        assert changes.is_accepted, changes.reason
        commands.append((changes.index, command, len(packets)))
        starts.update([changes.start] if changes.start else [])

    for epoch in (1, 2, 3):
        apply(session_command(epoch=epoch))
        file = file_a(f"binlog.00000{epoch}", str(applied.state.executed))
        file.transaction(2 * epoch - 1)
        meta, raw = Cutter(session=applied.state.session, epoch=epoch).cut(file, packets_of(file.events))
        apply(batch_command(meta), raw)
        missing = gtids(f"a:{2 * epoch}").encode()
        apply(Command(accept_gap=AcceptGap(gtids=missing, keeps_files=True)))
    state = applied.state
    if first > 1:
        apply(Command(purge=Purge(first_index=state.file(first).first_index)))
    assert state.purged == gtids({1: "a:2:4:6", 2: "a:1-2:4:6", 3: "a:1-4:6"}[first])
    late = RelayState.from_record(state.rebuild_state_at_oldest_file(starts[first]))
    for index, command, size in commands:
        late.apply(index, command, packet_bytes=size)
    assert late.digest() == state.digest() and late.files == state.files


@pytest.mark.parametrize("keeps", [(True, False), (False, True)])
def test_old_binlogs_are_purged_if_any_of_two_accepted_gaps_requires_it(keeps: tuple[bool, ...]) -> None:
    """It is for a source with another history, whose guard must hold."""
    applied = held_whole()
    for number, each in enumerate(keeps, 4):
        told = AcceptGap(gtids=gtids(f"a:{number}").encode(), keeps_files=each)
        assert applied.apply(Command(accept_gap=told)).is_accepted
    file = file_a("binlog.000002", "a:1-5")
    assert applied.batch(applied.session(epoch=2), file, packets_of(file.events)).is_accepted
    assert len(applied.state.files) == 1 and applied.state.purged == gtids("a:1-5")
