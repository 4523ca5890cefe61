"""Relays that go on at a place: at a new server, or after a gap that no GTID set describes."""

from uuid import UUID

from kingbus.base.pb.command_pb2 import Command, ReceiverSession, SourceChoice, SourceConfig, SourceRange
from kingbus.relay.state.places import build_place
from tests.support.relay_logs import UUID_A, UUID_B, BinlogFile, Cutter, gtids, packets_of, session_command
from tests.support.relay_node import RelayNode


def record_place(node: RelayNode, server: str, name: str, *, is_gap: bool) -> int:
    """Begin the next epoch at the file `name`, and return that epoch."""
    state = node.relay.state
    place = build_place(state, server, [SourceRange(file_name=name, start=4)], is_gap=is_gap)
    number = 1 + (state.choice.number if state.choice else 0)
    node.command(Command(source_choice=SourceChoice(number=number, address="db:3306", server_uuid=server, place=place)))
    assert state.epoch == place.epoch
    return place.epoch


def file_of(number: int, *transactions: int, uuid: bytes = UUID_A) -> BinlogFile:
    file = BinlogFile(f"binlog.{number:06}", uuid, gtids(""))
    for each in transactions:
        file.transaction(each)
    return file


def go_on(node: RelayNode, file: BinlogFile, *, is_gap: bool, skipped: int = 0) -> None:
    """Pull `file` in a new epoch, without its first `skipped` transactions."""
    epoch = record_place(node, str(UUID(bytes=UUID_B)), file.name, is_gap=is_gap)
    session = session_command(epoch=epoch, uuid=UUID_B)
    session.receiver_session.source_address, session.receiver_session.mode = "db:3306", "position"
    node.command(session)
    node.cutter = Cutter(session=len(node.log.entries), epoch=epoch)
    node.batch(file, packets_of(file.events[:2]))
    if rest := file.events[2 + 4 * skipped :]:
        node.batch(file, packets_of(rest), gap_before=rest[0].start - file.events[1].end)


def pull_by_position(node: RelayNode, server: str, flavor: str = "mysql") -> None:
    """Begin a session in the present epoch, as a receiver in mode `position` does."""
    if node.relay.state.source_config is None:
        node.command(Command(source_config=SourceConfig(addresses=["db:3306"], user="repl", mode="position")))
    epoch = max(node.relay.state.epoch, 1)
    session = ReceiverSession(epoch=epoch, source_uuid=server, source_address="db:3306", flavor=flavor, mode="position")
    node.command(Command(receiver_session=session))
    assert node.relay.state.session == len(node.log.entries)
