"""What a source says of itself may change while it is pulled from; the relay state follows."""

from kingbus.base.pb.command_pb2 import Command, SourceSettings
from kingbus.relay.state.relay_state import RelayState
from tests.support.state.applied_commands import Applied


def told(session: int, **changed: object) -> Command:
    facts = {"variables": {"binlog_format": "MIXED"}, "gtid_mode": "ON_PERMISSIVE", **changed}
    return Command(source_settings=SourceSettings(session=session, **facts))


def test_source_variables_are_updated_without_ending_the_receiver_session() -> None:
    """On every node alike, and nothing else does; what was asked in an earlier one is old."""
    applied = Applied()
    applied.session()
    session, before = applied.state.session, applied.state.source
    assert before is not None and session
    assert applied.apply(told(session)).is_accepted
    source = applied.state.source
    assert source is not None and source is not before
    assert (dict(source.variables), source.gtid_mode) == ({"binlog_format": "MIXED"}, "ON_PERMISSIVE")
    assert source.source_uuid == before.source_uuid
    assert applied.state.session == session, "it goes on"
    again = RelayState.from_record(applied.state.to_record(), applied.file_rows.values())
    assert again.digest() == applied.state.digest()

    applied.session()
    for late in (told(session), told(applied.state.session, channel=3)):
        assert not applied.apply(late).is_accepted
    assert not Applied().apply(told(0)).is_accepted
