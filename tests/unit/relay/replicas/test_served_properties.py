"""What a node says of itself to replicas, from the applied state."""

import pytest

from kingbus.base.inputs.addresses import Address
from kingbus.base.pb.command_pb2 import Command, Purge, ReceiverSession, ServerConfig, SourceConfig
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.relay.log.log_end import BinlogStopPosition
from kingbus.relay.replicas.server.served_properties import ClientVisibleProperties
from kingbus.relay.sql.binlog_events import collect_event_rows
from kingbus.relay.state.command import encode_command
from tests.support.relay_logs import binlog, gtids
from tests.support.relay_node import RelayNode
from tests.support.replicas.places import file_of, go_on, pull_by_position
from tests.support.replicas.served_properties import MemoryAdministration


def properties_of(node: RelayNode) -> ClientVisibleProperties:
    return ClientVisibleProperties(
        cluster_id=1234,
        relay=node.relay,
        listening=lambda: None,
        hostname="relay-1",
        administration=MemoryAdministration(),
        until_purge=lambda _index: 0,
    )


@pytest.mark.parametrize(
    ("mode", "said", "answered"),
    [
        ("gtid", "ON", "ON"),
        ("", "", "ON"),
        ("position", "OFF", "OFF"),
        ("position", "", "OFF"),
        ("position", "OFF_PERMISSIVE", "OFF_PERMISSIVE"),
        ("position", "ON_PERMISSIVE", "ON_PERMISSIVE"),
        ("position", "ON", "ON_PERMISSIVE"),
    ],
)
async def test_gtid_mode_reported_to_replicas_follows_the_relays_source_mode(
    mode: str, said: str, answered: str
) -> None:
    """A replica compares it with its own, and ON promises dumps by set, which a relay that goes by positions does not
    give.
    """
    node = RelayNode()
    properties = properties_of(node)
    assert properties.gtid_mode == "ON"
    config = SourceConfig(addresses=["h:1"], mode=mode, started=True)
    node.commit(encode_command(Command(source_config=config)))
    assert properties.gtid_mode == ("OFF" if mode == "position" else "ON")
    told = await properties.receiver()
    assert told is not None
    assert told.auto_position == (mode != "position")
    begun = ReceiverSession(epoch=1, source_uuid="u", mode=mode, gtid_mode=said)
    node.commit(encode_command(Command(receiver_session=begun)))
    assert properties.gtid_mode == answered


def test_the_address_reported_to_the_source_prefers_this_nodes_listener() -> None:
    """And of another's where this one has none."""
    node = RelayNode()
    config = ServerConfig(member_id=3, started=True, address="10.0.0.3:3307")
    node.commit(encode_command(Command(server_config=config)))
    properties = properties_of(node)
    assert properties.reported("10.0.0.9:3306") == ("10.0.0.3", 3307)
    properties._listening = lambda: Address(host="0.0.0.0", port=3390)
    assert properties.reported("10.0.0.9:3306") == ("relay-1", 3390)


async def test_gtid_mode_is_inferred_from_the_newest_binlog_before_the_source_is_queried() -> None:
    """GTIDs are switched on online, and a replica that restarts at once is not refused."""
    node = RelayNode()
    properties = properties_of(node)
    begun = ReceiverSession(epoch=1, source_uuid="u", mode="position", gtid_mode="OFF_PERMISSIVE")
    node.commit(encode_command(Command(receiver_session=begun)))
    state = node.relay.state
    state.executed = GtidSet.parse("50b5308f-e4f4-11f1-a9f2-02fc00000001:1-5")
    row = FileRow(previous_gtids=state.executed.encode())
    state.files = [row]
    assert properties.gtid_mode == "OFF_PERMISSIVE", "those before the file say nothing"
    row.previous_gtids = GtidSet().encode()
    assert properties.gtid_mode == "ON_PERMISSIVE"


async def test_recovery_user_sees_binlogs_and_gtids_only_up_to_the_recovery_target() -> None:
    """Files, sets and events, by every way to ask; the rest is as the server is now."""
    node = RelayNode()
    first, second, third = (binlog(n, range(3 * n - 2, 3 * n + 1)) for n in (1, 2, 3))
    for file, following in ((first, second), (second, third)):
        file.rotate(following.name)
    node.hold(first, second, third, size=7)
    at = second.events[5].end  # the fourth transaction
    end = BinlogStopPosition(ordinal=2, file=second.name, position=at, executed=gtids("a:1-4"))
    live = properties_of(node)
    properties = live.as_of_recovery_end(end)
    assert properties.gtid_executed() == str(gtids("a:1-4"))
    assert properties.gtid_purged() == ""
    assert properties.visible_position() == (second.name, at)
    assert properties.binlog_files() == [(first.name, first.end), (second.name, at)]
    assert (properties.server_uuid, properties.version) == (live.server_uuid, live.version)
    assert await properties.receiver() is None
    events = await collect_event_rows(await properties.binlog_events(second.name, 4, 0, 100))
    assert events is not None
    assert events[-1].end_position == at
    assert await properties.binlog_events(third.name, 4, 0, 100) is None
    assert await properties.binlog_gtid_pos(second.name, at + 1) is None

    node.command(Command(purge=Purge(first_index=node.relay.state.files[2].first_index)))
    assert properties.binlog_files() == []
    assert properties.gtid_purged() == properties.gtid_executed()


@pytest.mark.parametrize("rising", [False, True])
async def test_listings_agree_with_dumps_after_a_change_of_source_without_gtids(rising: bool) -> None:
    node, new = RelayNode(), file_of(1, 1, 2)
    node.hold(file_of(1, 1))
    new.rotate("binlog.000002")
    go_on(node, new, is_gap=False, skipped=1)
    properties = properties_of(node).with_renumbered_file_names() if rising else properties_of(node)
    name, following = (f"binlog.10200000{n}" if rising else f"e2-binlog.00000{n}" for n in (1, 2))

    assert properties.binlog_files()[-1] == properties.visible_position() == (name, new.end)
    for edge in new.events[2].start, new.events[6].start:
        events = await collect_event_rows(await properties.binlog_events(name, edge, 0, 100))
        assert [(each.file, each.position) for each in events] == [(name, each.start) for each in new.events[6:]]
        assert events[-1].info == f"{following};pos=4"


def test_every_open_session_sees_rising_names_from_the_first_place_on() -> None:
    node = RelayNode()
    node.hold(file_of(1, 1))
    node.session(epoch=2)
    node.hold(file_of(1, 2))
    pull_by_position(node, node.relay.state.source.source_uuid)
    properties = properties_of(node).with_names_rising_after_place()
    assert [name for name, _ in properties.binlog_files()] == ["binlog.000001", "e2-binlog.000001"]

    go_on(node, file_of(1, 3), is_gap=False)

    assert properties.binlog_files()[-1][0] == "binlog.103000001"


def test_relay_reports_the_same_address_to_client_tools_and_to_the_source() -> None:
    """Otherwise they would draw two servers."""
    properties = properties_of(RelayNode())
    properties._listening = lambda: Address(host="0.0.0.0", port=3390)
    assert properties.reached_at == properties.reported("10.0.0.9:3306") == ("relay-1", 3390)
    properties._advertised = lambda: Address(host="outside", port=13390)
    assert properties.reached_at == properties.reported("10.0.0.9:3306") == ("outside", 13390)
