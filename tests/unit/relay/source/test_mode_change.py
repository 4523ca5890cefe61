"""When a relay without GTIDs may change to them, and what it then counts as executed."""

from uuid import UUID

from kingbus.base.pb.command_pb2 import Command, ReceiverSession, SourceChoice, SourceConfig, SourceSettings
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.relay.source.modes import Mark, plan_change
from kingbus.relay.state.source_variables import gtids_by_position
from tests.support.relay_logs import Cutter, packets_of
from tests.support.relay_node import RelayNode
from tests.support.replicas.histories import Server, Transaction

SOURCE, OTHER = UUID(int=1), UUID(int=2)


def gtids(text: str) -> GtidSet:
    return GtidSet.parse(text.replace("s", str(SOURCE)).replace("o", str(OTHER)))


def session() -> Command:
    record = ReceiverSession(epoch=1, mode="position", source_uuid=str(SOURCE), source_address="db:1")
    return Command(receiver_session=record)


def relay_with(*received: tuple[UUID, int]) -> RelayNode:
    """Return a relay that awaits GTIDs, and has one file with these transactions."""
    node, server = RelayNode(), Server(SOURCE.bytes)
    config = SourceConfig(addresses=["db:1"], mode="position", awaits_gtids=True, started=True)
    node.command(Command(source_config=config))
    node.command(Command(source_choice=SourceChoice(number=1, address="db:1", server_uuid=str(SOURCE))))
    node.command(session())
    node.cutter = Cutter(session=node.relay.state.session, epoch=1)
    server.begin_file(1)
    for serial, (uuid, number) in enumerate(received):
        server.log(Transaction(serial, uuid.bytes, number))
    node.batch(server.files[0], packets_of(server.files[0].events))
    return node


def mark(at_relay: str, committed: str, begun: str = "") -> Mark:
    return Mark(at_relay=gtids(at_relay), committed=gtids(committed), begun=gtids(begun or committed))


def test_relay_changes_once_it_has_a_transaction_that_began_after_the_mark() -> None:
    state = relay_with((SOURCE, 4), (SOURCE, 5)).relay.state
    assert plan_change(state, mark("", "s:1-5"), is_at_end=False) is None
    assert plan_change(state, mark("", "s:1-4", begun="s:1-5"), is_at_end=False) is None
    change = plan_change(state, mark("", "s:1-4"), is_at_end=False)
    assert change is not None
    assert GtidSet.decode(change.passed) == gtids("s:1-3")


def test_relay_without_a_gtid_waits_at_the_end_of_the_sources_log() -> None:
    assert plan_change(relay_with().relay.state, mark("", "s:1-3"), is_at_end=True) is None


def test_relay_waits_while_the_source_would_use_its_gtids_again() -> None:
    state = relay_with((SOURCE, 1), (SOURCE, 2), (SOURCE, 3)).relay.state
    assert plan_change(state, mark("s:1-3", "s:1-2"), is_at_end=True) is None
    assert plan_change(state, mark("s:1-2", "s:1"), is_at_end=False) is not None


def test_change_waives_and_gives_up_gtids_and_allows_no_later_session_by_position() -> None:
    node = relay_with((OTHER, 1), (SOURCE, 4))
    state = node.relay.state
    change = plan_change(state, mark("o:1,s:4", "s:1-4"), is_at_end=True)
    command = Command(source_settings=SourceSettings(session=state.session, change_to_gtids=change))
    node.command(command)
    assert (state.executed, state.waived_gtids) == (gtids("o:1,s:1-4"), gtids("s:1-3"))
    assert state.accepted_lost_gtids == gtids("o:1,s:1-3")
    assert gtids_by_position(state.source) == gtids("s:4")
    assert (state.source_config.mode, state.source_config.awaits_gtids) == ("gtid", False)
    node.command(session())
    assert (state.session, state.source.mode) == (0, "gtid")
