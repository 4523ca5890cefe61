"""Entry data: one command, and raw packets behind an event batch."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kingbus.base.pb.command_pb2 import (
    ClusterKey,
    Command,
    EventBatch,
    Purge,
    ReaderStop,
    ReceiverSession,
    ServerConfig,
    SourceChoice,
    SourceConfig,
    User,
    UserChanges,
)
from kingbus.relay.state.command import (
    COMMAND_FORMAT_VERSION_MAX,
    COMMAND_FORMAT_VERSION_MIN,
    MalformedCommandError,
    UnknownCommandVersionError,
    decode_command,
    encode_command,
    min_format_version_for_message,
    split_entry_data,
)


@given(packets=st.binary(max_size=200), sequence=st.integers(0, 2**64 - 1))
def test_raft_command_and_its_packets_round_trip_through_encoding(packets: bytes, sequence: int) -> None:
    """Command and packets survive the round trip, and split finds the packets without parsing."""
    data = encode_command(Command(event_batch=EventBatch(sequence=sequence)), packets)

    command, raw = decode_command(data)
    body, offset = split_entry_data(data)

    assert (command.version, command.event_batch.sequence) == (COMMAND_FORMAT_VERSION_MIN, sequence)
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
    Command(user_changes=UserChanges(users=[User(name="u", tables=["a.b*"])])),
]
NEW = [
    Command(user_changes=UserChanges(users=[User(name="u"), User(name="v", accepts_cascades=True)])),
    Command(server_config=ServerConfig(users=[User(accepts_cascades=True)])),
    Command(receiver_session=ReceiverSession(channel=1, is_encrypted=True)),
    Command(cluster_key=ClusterKey(serial_prefix=1)),
    Command(source_choice=SourceChoice(reader_stops=[ReaderStop()])),
]


@pytest.mark.parametrize(
    ("command", "version"),
    [(each, 20) for each in OLD] + [(each, 21) for each in NEW],
    ids=str,
)
def test_encoded_raft_command_carries_the_minimum_version_needed_to_read_it(command: Command, version: int) -> None:
    """A member of the previous version reads everything that is not new, and refuses the rest."""
    fresh = Command.FromString(command.SerializeToString())
    assert decode_command(encode_command(fresh))[0].version == version


def test_a_forwarded_message_needs_the_version_of_its_command() -> None:
    parts = User(name="u"), User(accepts_cascades=True), ClusterKey(), ClusterKey(serial_prefix=1)
    assert [min_format_version_for_message(each) for each in parts] == [20, 21, 20, 21]


@pytest.mark.parametrize("version", range(1, COMMAND_FORMAT_VERSION_MAX + 1))
def test_stored_commands_of_every_version_are_decoded(version: int) -> None:
    command = Command(version=version, purge=Purge(first_index=1))
    body = command.SerializeToString()
    assert decode_command(len(body).to_bytes(4, "little") + body)[0] == command
