"""Applies commands to a relay state."""

from collections.abc import Sequence

from kingbus.base.pb.command_pb2 import AcceptGap, Command, EventBatch
from kingbus.base.pb.record_pb2 import BatchRow, FileRow
from kingbus.relay.state.changes import CommandResult
from kingbus.relay.state.relay_state import RelayState
from tests.support.relay_logs import (
    UUID_A,
    BinlogFile,
    Cutter,
    Packet,
    batch_command,
    gtids,
    packets_of,
    session_command,
)


class Applied:
    """A relay state and the rows that its changes leave, as a database would hold them."""

    def __init__(self) -> None:
        self.state = RelayState()
        self.rows: dict[int, BatchRow] = {}
        self.file_rows: dict[int, FileRow] = {}
        self.entries: dict[int, tuple[EventBatch, bytes]] = {}

    def apply(self, command: Command, packets: bytes = b"") -> CommandResult:
        index = self.state.index + 1
        before = self.state.digest()
        changes = self.state.apply(index, command, packet_bytes=len(packets))
        if changes.truncated_batch_row is not None:
            at, row = changes.truncated_batch_row
            assert at in self.rows
            self.rows[at] = row
        for at in changes.deleted_batch_indexes:
            self.rows.pop(at, None)
        for file_row in changes.file_rows:
            self.file_rows[file_row.ordinal] = file_row
        if changes.batch_row is not None:
            self.rows[index] = changes.batch_row
            self.entries[index] = (EventBatch.FromString(command.event_batch.SerializeToString()), packets)
        if not changes.is_accepted:
            assert changes.reason
            assert changes.batch_row is None
            record = self.state.to_record()
            record.index = index - 1
            assert RelayState.from_record(record, self.file_rows.values()).digest() == before
        # A second time, and later still, it is nothing.
        digest = self.state.digest()
        assert not self.state.apply(index, command).is_accepted
        assert self.state.digest() == digest
        return changes

    def batch(self, cutter: Cutter, file: BinlogFile, packets: Sequence[Packet], **more: int) -> CommandResult:
        meta, raw = cutter.cut(file, packets, **more)
        return self.apply(batch_command(meta), raw)

    def session(self, **options: object) -> Cutter:
        changes = self.apply(session_command(**options))
        assert changes.is_accepted, changes.reason
        return Cutter(session=changes.index, epoch=self.state.epoch)

    def visible(self, ordinal: int) -> bytes:
        """What a reader sees of a file: whole events, in order, up to the visible end."""
        end = self.state.visible
        seen = bytearray()
        partial = bytearray()
        for index in sorted(self.rows):
            row = self.rows[index]
            if row.file != ordinal or index > end.index:
                continue
            meta, raw = self.entries[index]
            count = end.packets if index == end.index else row.packets
            offsets = [
                int.from_bytes(meta.packet_offsets[at : at + 4], "little")
                for at in range(0, len(meta.packet_offsets), 4)
            ]
            for offset in offsets[:count]:
                length = int.from_bytes(raw[offset : offset + 3], "little")
                partial += raw[offset + 4 : offset + 4 + length]
                if length < 0xFFFFFF:
                    seen += partial[1:]
                    partial.clear()
        assert not partial, "a visible event is whole"
        return bytes(seen)


def file_a(name: str = "binlog.000001", previous: str = "") -> BinlogFile:
    return BinlogFile(name, UUID_A, gtids(previous))


def opened(transactions: int = 3) -> tuple[Applied, BinlogFile, list[Packet], Cutter]:
    """A relay that holds a file's head: FORMAT_DESCRIPTION, PREVIOUS_GTIDS."""
    applied, file = Applied(), file_a()
    for number in range(1, transactions + 1):
        file.transaction(number)
    packets = packets_of(file.events)
    cutter = applied.session()
    assert applied.batch(cutter, file, packets[:2]).is_accepted
    return applied, file, packets[2:], cutter


def gap(text: str) -> Command:
    return Command(accept_gap=AcceptGap(gtids=gtids(text).encode()))


def held_whole() -> Applied:
    """Transactions 1-3 of a."""
    applied, file, packets, cutter = opened(3)
    assert applied.batch(cutter, file, packets).is_accepted
    return applied
