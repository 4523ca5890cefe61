"""Encodes and decodes the data of a Raft log entry: a protobuf command, followed by raw MySQL packets if the command
carries binlog events.

The layout is `length of the Command (u32, little-endian) | Command | raw MySQL packets`.

The packets stay outside protobuf so that protobuf never copies them: `decode_command` returns the packets as a view of
the entry. The empty entry that a new Raft leader appends is not a command, and callers must filter it out. This module
must not depend on Raft, storage, or what a command does.
"""

from typing import Final, TypeAlias

from google.protobuf.message import DecodeError, Message

from kingbus.base.errors import KingbusError
from kingbus.base.pb.command_pb2 import Command, EventBatch, User, UserChanges

BytesLike: TypeAlias = bytes | bytearray | memoryview

COMMAND_FORMAT_VERSION_MAX: Final = 21
"""The highest format version of Raft log commands that this program can apply.

`version_needed` tells which commands need it.
"""
COMMAND_FORMAT_VERSION_MIN: Final = 20
"""The lowest format version that this program writes, and that a member must support to run beside it. Stored commands
of earlier versions are still applied.
"""
MIN_VERSION_FOR_READER_STOPS: Final = 21
"""The lowest format version of Raft log commands that can stop readers at a transaction of a new source."""
MIN_VERSION_FOR_GAPS_IN_SHARED_DOMAINS: Final = 21
"""The lowest format version whose leaders resume at the right place after a gap for MariaDB's errant transactions."""
MIN_VERSION_FOR_ENCRYPTED_SESSIONS: Final = 21
"""The lowest format version of Raft log commands that can record that the relay has pulled over TLS."""
MIN_VERSION_FOR_ACCEPTED_CASCADES: Final = 21
"""The lowest format version of Raft log commands that can store a user's `--accept-cascades`."""
MIN_VERSION_FOR_KEY_SERIAL_PREFIX: Final = 21
"""The lowest format version of Raft log commands that can store the serial prefix of the cluster key's record."""
LENGTH_PREFIX_BYTES: Final = 4
# A Raft log command above this size must be corrupt. The largest real command describes 16 MiB of the smallest binlog
# events (about 30 bytes each), which takes a little over 2 MiB of packet offsets, and at most about 80 bytes for each
# GTID range.
COMMAND_BYTES_MAX: Final = 16 << 20


class MalformedCommandError(KingbusError):
    """Raised when a Raft log entry cannot be decoded as a command, which means that this node's log cannot
    be trusted.
    """

    hint = "Run `kingbus storage verify` on this member; replace it if records are damaged."


class UnknownCommandVersionError(KingbusError):
    """Raised when the Raft log contains a command that was written by a newer kingbus version, which this program
    cannot apply.
    """

    hint = "Upgrade this member to the version that the other members run."


def version_needed(command: Command) -> int:
    """Return the lowest format version that can store every field of this Raft log command.

    A newer format is used only where the content needs it, so that a cluster keeps working during a rolling upgrade. An
    older node would drop the fields that it does not know.
    """
    match command.WhichOneof("kind"):
        case "source_choice" if command.source_choice.reader_stops or command.source_choice.accepted_columns:
            return MIN_VERSION_FOR_READER_STOPS
        case "cluster_key" if command.cluster_key.serial_prefix:
            return MIN_VERSION_FOR_KEY_SERIAL_PREFIX
        case "receiver_session" if command.receiver_session.is_encrypted:
            return MIN_VERSION_FOR_ENCRYPTED_SESSIONS
        case "server_config" if any(each.accepts_cascades for each in command.server_config.users):
            return MIN_VERSION_FOR_ACCEPTED_CASCADES
        case "user_changes" if any(each.accepts_cascades for each in command.user_changes.users):
            return MIN_VERSION_FOR_ACCEPTED_CASCADES
    return COMMAND_FORMAT_VERSION_MIN


def min_format_version_for_message(part: Message) -> int:
    """Return the lowest command format version that can store this user record, or this payload of a Raft
    log command.
    """
    if isinstance(part, User):
        part = UserChanges(users=[part])
    [kind] = (each for each in Command.DESCRIPTOR.fields if each.message_type is part.DESCRIPTOR)
    command = Command()
    getattr(command, kind.name).CopyFrom(part)
    return version_needed(command)


def encode_command(command: Command, packets: BytesLike = b"") -> bytes:
    """Encode a protobuf command and any MySQL packets that belong to the command as the data of a Raft log entry.

    If `command.version` is unset, it is set to the lowest format version that can store the command.
    """
    assert command.WhichOneof("kind") is not None, "the command has no kind"
    if not command.version:
        command.version = version_needed(command)
    assert version_needed(command) <= command.version <= COMMAND_FORMAT_VERSION_MAX
    body = command.SerializeToString(deterministic=True)
    assert len(body) <= COMMAND_BYTES_MAX
    return b"".join((len(body).to_bytes(LENGTH_PREFIX_BYTES, "little"), body, packets))


def get_command_channel(command: Command) -> int:
    """Return the number of the replication channel to which a Raft log command applies. Returns 0 for the default
    channel and for cluster-wide commands.
    """
    kind = command.WhichOneof("kind")
    return getattr(getattr(command, kind), "channel", 0) if kind else 0


def split_entry_data(data: BytesLike) -> tuple[memoryview, int]:
    """Return the encoded protobuf command in a Raft log entry's data, and the offset of the MySQL packets that follow
    the command.

    Nothing is parsed or copied. Raises MalformedCommandError if the data is shorter than its length prefix says.
    """
    view = memoryview(data)
    if len(view) < LENGTH_PREFIX_BYTES:
        raise MalformedCommandError(f"a Raft log entry of {len(view)} bytes is too short to contain a command")
    length = int.from_bytes(view[:LENGTH_PREFIX_BYTES], "little")
    end = LENGTH_PREFIX_BYTES + length
    if length > COMMAND_BYTES_MAX or end > len(view):
        raise MalformedCommandError(
            f"a Raft log entry of {len(view)} bytes cannot contain the command of {length} bytes "
            "that its length prefix announces"
        )
    return view[LENGTH_PREFIX_BYTES:end], end


def head_bytes(data: bytes) -> int:
    """Return the offset at which the MySQL packets begin in a Raft log entry's data, without validating the data.

    When a log segment file is packed, this offset is used to store the packets apart from the protobuf metadata before
    them.
    """
    return LENGTH_PREFIX_BYTES + int.from_bytes(data[:LENGTH_PREFIX_BYTES], "little")


def try_decode_event_batch(data: BytesLike) -> tuple[EventBatch, memoryview] | None:
    """Decode a Raft log entry into the metadata of a batch of binlog events and the batch's MySQL packets. This is the
    fast path for small entries.

    Returns None if the entry has no packets or is invalid; the caller then falls back to `decode_command`. A command of
    another kind yields empty metadata, which the caller's later checks reject.
    """
    view = memoryview(data)
    end = LENGTH_PREFIX_BYTES + int.from_bytes(view[:LENGTH_PREFIX_BYTES], "little")
    if end >= view.nbytes or end > COMMAND_BYTES_MAX:
        return None
    try:
        command = Command.FromString(bytes(view[LENGTH_PREFIX_BYTES:end]))
    except DecodeError:
        return None
    return (command.event_batch, view[end:]) if 0 < command.version <= COMMAND_FORMAT_VERSION_MAX else None


def decode_command(data: BytesLike) -> tuple[Command, memoryview]:
    """Decode the data of a Raft log entry into its protobuf command and a view of the MySQL packets that follow the
    command.

    Raises MalformedCommandError if the data is not a command, and UnknownCommandVersionError if a newer kingbus version
    wrote the command, which must not be skipped.
    """
    body, packets_offset = split_entry_data(data)
    command = Command()
    try:
        command.ParseFromString(bytes(body))
    except DecodeError as error:
        raise MalformedCommandError("the command in a Raft log entry is not valid protobuf") from error
    if command.version > COMMAND_FORMAT_VERSION_MAX:
        raise UnknownCommandVersionError(
            f"the log holds a command of version {command.version}; "
            f"this program knows version {COMMAND_FORMAT_VERSION_MAX}"
        )
    if command.version == 0 or command.WhichOneof("kind") is None:
        raise MalformedCommandError("the command in a Raft log entry has no kind or no version")
    packets = memoryview(data)[packets_offset:]
    if len(packets) and command.WhichOneof("kind") != "event_batch":
        raise MalformedCommandError(
            f"a Raft log entry has {len(packets)} bytes of MySQL packets after a "
            f"{command.WhichOneof('kind')} command, which carries none"
        )
    return command, packets
