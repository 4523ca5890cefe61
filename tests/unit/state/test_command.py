"""Entry data: one command, and raw packets behind an event batch."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kingbus.pb.command_pb2 import (
    AcceptGap,
    Command,
    EventBatch,
    Purge,
    ReceiverSession,
    ServerConfig,
    SourceConfig,
    SourceSettings,
    UserChanges,
)
from kingbus.state.command import (
    COMMAND_FORMAT_VERSION_MAX,
    MIN_VERSION_FOR_TABLE_WILDCARDS,
    MIN_VERSION_FOR_USER_TABLE_FILTER,
    MalformedCommandError,
    UnknownCommandVersionError,
    decode_command,
    downgrade_session_to_version_1,
    encode_command,
    split_entry_data,
    version_needed,
)


@given(packets=st.binary(max_size=200), sequence=st.integers(0, 2**64 - 1))
def test_raft_command_and_its_packets_round_trip_through_encoding(packets: bytes, sequence: int) -> None:
    """Command and packets survive the round trip, and split finds the packets without parsing."""
    data = encode_command(Command(event_batch=EventBatch(sequence=sequence)), packets)

    command, raw = decode_command(data)
    body, offset = split_entry_data(data)

    assert (command.version, command.event_batch.sequence) == (1, sequence)
    assert bytes(raw) == packets == data[offset:]
    assert Command.FromString(bytes(body)) == command


def test_decoding_a_command_returns_its_packets_as_a_zero_copy_memoryview() -> None:
    """Encoding does not copy the packets back into the command."""
    data = bytearray(encode_command(Command(event_batch=EventBatch(sequence=1)), b"abc"))

    _, raw = decode_command(data)
    data[-1] = ord("z")

    assert bytes(raw) == b"abz"


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"\x01\x00\x00",
        b"\x05\x00\x00\x00abc",
        b"\xff\xff\xff\xffabc",
        b"\x03\x00\x00\x00\xff\xff\xff",
        b"\x00\x00\x00\x00",
        b"\x02\x00\x00\x00\x08\x01",
        encode_command(Command(purge=Purge(first_index=1))) + b"tail",
    ],
)
def test_malformed_commands_are_refused(data: bytes) -> None:
    """Short, oversized, unparsable and kindless data give one clear error."""
    with pytest.raises(MalformedCommandError):
        decode_command(data)


def test_decoding_a_newer_command_version_raises_an_error_naming_the_version() -> None:
    """A command of a later version is not passed over, even when its kind is unknown here."""
    body = Command(version=COMMAND_FORMAT_VERSION_MAX + 1).SerializeToString()

    with pytest.raises(UnknownCommandVersionError, match=f"version {COMMAND_FORMAT_VERSION_MAX + 1}"):
        decode_command(len(body).to_bytes(4, "little") + body)


@given(st.binary(max_size=64))
def test_decoding_random_bytes_raises_only_malformed_or_unknown_version_errors(data: bytes) -> None:
    """Whatever the bytes are, the answer is a command or one of the two errors."""
    try:
        command, _ = decode_command(data)
    except MalformedCommandError, UnknownCommandVersionError:
        return
    assert command.WhichOneof("kind") is not None


OLD = [
    Command(event_batch=EventBatch(sequence=1)),
    Command(purge=Purge(first_index=1)),
    Command(source_config=SourceConfig(addresses=["a:1"], mode="gtid", flavor="mysql")),
    Command(receiver_session=ReceiverSession(source_uuid="u", flavor="mysql")),
    Command(server_config=ServerConfig(member_id=1)),
]
NEW = [
    Command(user_changes=UserChanges(dropped=["u"])),
    Command(accept_gap=AcceptGap(gtids=b"")),
    Command(source_config=SourceConfig(mode="position")),
    Command(source_config=SourceConfig(flavor="mariadb")),
    Command(source_config=SourceConfig(compression="zstd")),
    Command(receiver_session=ReceiverSession(mode="position")),
    Command(receiver_session=ReceiverSession(flavor="mariadb")),
    Command(receiver_session=ReceiverSession(gtid_mode="ON")),
    Command(receiver_session=ReceiverSession(variables={"binlog_format": "ROW"})),
]


NEWEST = [
    Command(source_settings=SourceSettings(session=1)),
    Command(source_settings=SourceSettings(channel=1, session=1)),
    Command(source_config=SourceConfig(connect_timeout=90)),
]


@pytest.mark.parametrize(
    ("command", "version"),
    [(each, 1) for each in OLD] + [(each, 2) for each in NEW] + [(each, 4) for each in NEWEST],
    ids=str,
)
def test_encoded_raft_command_carries_the_minimum_version_needed_to_read_it(command: Command, version: int) -> None:
    """A member of the previous version reads everything that is not new, and refuses the rest."""
    fresh = Command.FromString(command.SerializeToString())
    assert decode_command(encode_command(fresh))[0].version == version
    assert (version > 1) == (version_needed(command) > 1)


def test_group_replication_role_in_the_source_config_requires_command_version_10() -> None:
    """As the leader they would ignore it."""
    assert version_needed(Command(source_config=SourceConfig(follow="primary"))) == 10


def test_receiver_session_uses_the_old_command_format_only_in_mysql_gtid_mode() -> None:
    """Settings that are only shown are left out. A session by position or of MariaDB cannot be reduced."""
    session = ReceiverSession(source_uuid="u", mode="gtid", gtid_mode="ON", variables={"a": "b"})
    downgrade_session_to_version_1(session)
    assert session == ReceiverSession(source_uuid="u")
    for other in (ReceiverSession(mode="position"), ReceiverSession(flavor="mariadb")):
        downgrade_session_to_version_1(other)
        assert version_needed(Command(receiver_session=other)) == 2


@pytest.mark.parametrize(("text", "is_new"), [("a.*", False), ("`!a`.`b*`", False), ("a.b*", True), ("!a.b", True)])
def test_table_filters_need_the_newer_command_version_only_for_wildcards_or_exclusions(text: str, is_new: bool) -> None:
    of_user, of_choice = Command(), Command()
    of_user.user_changes.users.add(name="cdc", tables=["x.y", text])
    of_choice.source_choice.filtered.add(server_uuid="a", tables=["x.y", text])
    for command in of_user, of_choice:
        assert version_needed(command) == (
            MIN_VERSION_FOR_TABLE_WILDCARDS if is_new else MIN_VERSION_FOR_USER_TABLE_FILTER
        )
