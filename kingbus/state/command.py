"""Encodes and decodes the data of a Raft log entry: a protobuf command, followed by raw MySQL packets if the command
carries binlog events.

The layout is `length of the Command (u32, little-endian) | Command | raw MySQL packets`.

The packets stay outside protobuf so that protobuf never copies them: `decode_command` returns the packets as a view of
the entry. The empty entry that a new Raft leader appends is not a command, and callers must filter it out. This module
must not depend on Raft, storage, or what a command does.
"""

from collections.abc import Iterable
from typing import Final, TypeAlias

from google.protobuf.message import DecodeError, Message

from kingbus.errors import KingbusError
from kingbus.inputs.table_patterns import has_wildcards_or_exclusions
from kingbus.pb.command_pb2 import Command, EventBatch, JournalLine, ReceiverSession, SourceChoice, User
from kingbus.state.authentication import MIN_VERSION_FOR_AUTH_ANNOUNCEMENT

BytesLike: TypeAlias = bytes | bytearray | memoryview

COMMAND_FORMAT_VERSION_MAX: Final = 21
"""The highest format version of Raft log commands that this program can apply.

Version 2 added users that are valid on all listeners, accepted GTID gaps, replication by binlog position, MariaDB
sources, compressed connections and the source's server variables. Version 3 added named replication channels.
`version_needed` lists the additions of versions 4 to 21.
"""
MIN_VERSION_FOR_READER_STOPS: Final = 21
"""The lowest format version of Raft log commands that can stop readers at a transaction of a new source."""
MIN_VERSION_FOR_GAPS_IN_SHARED_DOMAINS: Final = 21
"""The lowest format version whose leaders resume at the right place after a gap for MariaDB's errant transactions."""
MIN_VERSION_FOR_ENCRYPTED_SESSIONS: Final = 21
"""The lowest format version of Raft log commands that can record that the relay has pulled over TLS."""
MIN_VERSION_FOR_ACCEPTED_CASCADES: Final = 21
"""The lowest format version of Raft log commands that can store a user's `--accept-cascades`."""
MIN_VERSION_FOR_HARMLESS_GTIDS: Final = 20
"""The lowest format version of Raft log commands that can record which transactions change no data."""
MIN_VERSION_FOR_REVIEWS: Final = 20
"""The lowest format version of Raft log commands that can record what a promotion has left undone."""
MIN_VERSION_FOR_COPIES: Final = 20
"""The lowest format version of Raft log commands that can record a left-out copy."""
MIN_VERSION_FOR_WAIVER_TIME: Final = 20
"""The lowest format version of Raft log commands that can record when transactions were waived."""
MIN_VERSION_FOR_UNCHECKED_SOURCE: Final = 20
"""The lowest format version of Raft log commands in which a failover can leave its checks to the receiver."""
MIN_VERSION_FOR_GUARD_FAILURES: Final = 20
"""The lowest format version of Raft log commands that can record what a guard has left undone."""
MIN_VERSION_FOR_AHEAD_READERS: Final = 20
"""The lowest format version of Raft log commands that can record a reader that was ahead of the relay."""
MIN_VERSION_FOR_AUTO_MODE: Final = 20
"""The version in which the receiver chooses the mode."""
MIN_VERSION_FOR_HOSTING: Final = 20
"""The version that keeps who runs a source."""
MIN_VERSION_FOR_CHANGE_TO_GTIDS: Final = 20
"""The lowest format version of Raft log commands in which a relay goes on by position until it can change to GTIDs."""
MIN_VERSION_FOR_FILE_NOTES: Final = 20
"""The lowest format version of Raft log commands that can record what the members' files last said."""
MIN_VERSION_FOR_LONG_PASSWORDS: Final = 19
"""The lowest format version whose nodes can encrypt a password of more than 4 KiB anew, as a leader must."""
_SHORT_CIPHERTEXT_BYTES_MAX: Final = 4096 + 16  # AES-GCM appends its tag.
MIN_VERSION_FOR_SOURCE_PLACE: Final = 19
"""The lowest format version of Raft log commands that can say where a relay without GTIDs goes on at a new server."""
MIN_VERSION_FOR_WAIVED_GTIDS: Final = 19
"""The lowest format version of Raft log commands that lets readers go on without a new source's own transactions."""
MIN_VERSION_FOR_LOGIN_TOKENS: Final = 19
"""The lowest format version of Raft log commands in which an account at the source logs in with tokens."""
MIN_VERSION_FOR_SITE_REVISION: Final = 18
"""The lowest format version of Raft log commands that can record the revision of the site's folder."""
MIN_VERSION_FOR_DEMOTION: Final = 18
"""The lowest format version that a node must support in order to apply the change of a voter into a learner."""
MIN_VERSION_FOR_FIRST_ADMIN: Final = 17
"""The lowest format version of Raft log commands that can create `auth.first-admin`."""
MIN_VERSION_FOR_RESTART_COUNTS: Final = 17
"""The lowest format version of Raft log commands that can count a server's unexamined restarts."""
MIN_VERSION_FOR_TABLE_WILDCARDS: Final = 16
"""The lowest format version of Raft log commands in which a user's table filter may exclude tables, or use wildcards
other than `DB.*`.
"""
MIN_VERSION_FOR_FAILOVER_PRIORITY: Final = 16
"""The lowest format version of Raft log commands that can store the addresses approved for automatic failover, the
priorities of failover candidates, and whether a source still waits to be made writable.
"""
MIN_VERSION_FOR_SUSPECT_SERVERS: Final = 16
"""The lowest format version of Raft log commands that can record why a database server's rows may differ from the
source's rows.
"""
MIN_VERSION_FOR_FILE_NAME_RANGES: Final = 16
"""The lowest format version of Raft log commands that lets nodes store past binlog file names as ranges, such as
binlog.000001 to binlog.000900, instead of name by name.
"""
MIN_VERSION_FOR_INSTANCE_LIST: Final = 15
"""The lowest format version of Raft log commands that can store the list of database servers with their roles, and
maintenance periods.
"""
MIN_VERSION_FOR_SEGMENT_COPY: Final = 15
"""The lowest format version that a node must support in order to read Raft log segment files copied from another node.
The number only signals this ability; no log command needs it.
"""
MIN_VERSION_FOR_SKIPPED_RANGES: Final = 14
"""The lowest format version of Raft log commands that can record that the source skipped a range of binlog positions,
even before the next event has arrived.
"""
MIN_VERSION_FOR_PROMOTIONS: Final = 13
"""The lowest format version of Raft log commands that can record the promotion of a replica to be the source, and
whether semi-sync protects the source's commits.
"""
MIN_VERSION_FOR_EMPTY_TRANSACTIONS: Final = 13
"""The lowest format version of Raft log commands with which a point-in-time recovery can replace unwanted transactions
with empty transactions.
"""
MIN_VERSION_FOR_PACKED_SEGMENTS: Final = 12
"""The lowest format version that a node must support in order to read compressed ("packed") Raft log segment files. The
number only signals this ability; no log command needs it.
"""
MIN_VERSION_FOR_CLUSTER_IDENTITY: Final = 11
"""The lowest format version of Raft log commands that can store the random number from which a new cluster derives its
MySQL server ids and UUIDs.
"""
MIN_VERSION_FOR_ADVERTISED_ADDRESS: Final = 7
"""The lowest format version of Raft log commands that can store the addresses at which replicas reach each kingbus
node.
"""
MIN_VERSION_FOR_GROUP_REPLICATION: Final = 10
"""The lowest format version of Raft log commands that can store from which member of a MySQL Group Replication group
the relay replicates.
"""
MIN_VERSION_FOR_EVENT_JOURNAL: Final = 9
"""The lowest format version of Raft log commands that can store lines of the cluster's journal, its history of notable
events.
"""
MIN_VERSION_FOR_PROBLEM_CODES: Final = 11
"""The lowest format version of Raft log commands in which a line of the cluster's event journal can carry a code that
identifies the kind of problem.
"""
MIN_VERSION_FOR_SOURCE_RECORD: Final = 11
"""The lowest format version of Raft log commands that can record which database server is the replication source."""
MIN_VERSION_FOR_FILES_BEFORE_GAP: Final = 11
"""The lowest format version of Raft log commands with which the relay keeps its older binlog files after an operator
has accepted that some transactions are missing.
"""
MIN_VERSION_FOR_OUT_OF_ORDER_GTIDS: Final = 11
"""The lowest format version of Raft log commands that supports a MariaDB replication domain whose GTID sequence numbers
sometimes go backwards.
"""
MIN_VERSION_FOR_TRIAL_RESTORE: Final = 11
"""The lowest format version of Raft log commands that can mark a cluster as having been restored from the binlog
archive only as a test.
"""
MIN_VERSION_FOR_USER_TABLE_FILTER: Final = 11
"""The lowest format version of Raft log commands that can limit a kingbus user to certain tables, and store the account
that the user has on the source server.
"""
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


def min_format_version_for_journal(lines: Iterable[JournalLine]) -> int:
    """Return the lowest format version of Raft log commands that can store these lines of the cluster's
    event journal.
    """
    return MIN_VERSION_FOR_PROBLEM_CODES if any(each.code for each in lines) else MIN_VERSION_FOR_EVENT_JOURNAL


def version_needed(command: Command) -> int:
    """Return the lowest format version that can store every field of this Raft log command.

    Commands are written in the oldest possible format, so that a cluster keeps working during a rolling upgrade.
    """
    if command.event_batch.falls:
        return MIN_VERSION_FOR_OUT_OF_ORDER_GTIDS
    if command.event_batch.received_time or command.event_batch.caught_up_time:
        return 4
    needed = _min_version_for_command_type(command)
    return max(needed, 3) if get_command_channel(command) else needed


def _min_version_for_command_type(command: Command) -> int:
    match command.WhichOneof("kind"):
        case "source_choice":
            return min_version_for_source_choice(command.source_choice)
        case "source_skip":
            return MIN_VERSION_FOR_SKIPPED_RANGES
        case "pack_names":
            return MIN_VERSION_FOR_FILE_NAME_RANGES
        case "file_note":
            return MIN_VERSION_FOR_FILE_NOTES
        case "site_revision":
            return MIN_VERSION_FOR_SITE_REVISION
        case "drawn_identity":
            return MIN_VERSION_FOR_CLUSTER_IDENTITY
        case "journal":
            return min_format_version_for_journal(command.journal.lines)
        case "channel_removal":
            return 8
        case "join_token":
            return 6
        case "peer_tls":
            return 6
        case "cluster_key":
            key = command.cluster_key
            if key.serial_prefix:
                return 21
            if any(each.serial_prefix for each in key.revoked):
                return 11
            if key.revoked or key.issued:
                return 9
            is_rotated = key.former_id or key.generation or key.HasField("handed")
            return 6 if is_rotated or key.former_authorities else 1
        case "member_attributes":
            attributes = command.member_attributes
            if attributes.HasField("authentication"):
                return MIN_VERSION_FOR_AUTH_ANNOUNCEMENT
            if attributes.advertised:
                return MIN_VERSION_FOR_ADVERTISED_ADDRESS
            return 6 if attributes.peer_tls or attributes.key_ids else 1
        case "audit":
            return 6
        case "backup_note":
            return 5
        case "source_settings" if command.source_settings.HasField("change_to_gtids"):
            return MIN_VERSION_FOR_CHANGE_TO_GTIDS
        case "server_certificate" | "history_differs" | "source_settings":
            return 4
        case "server_config":
            # A listener's configuration can store its users in format version 1, unless a user has a feature of version
            # 5 or later, such as the stop position of a point-in-time recovery.
            needed = max(map(min_format_version_for_user, command.server_config.users), default=1)
            return needed if needed >= 5 else 1
        case "channel":
            return 3
        case "purge":
            return 3 if command.purge.description else 1
        case "user_changes" if command.user_changes.is_first_admin:
            return MIN_VERSION_FOR_FIRST_ADMIN
        case "user_changes":
            needed = max(map(min_format_version_for_user, command.user_changes.users), default=2)
            has_host = any("\0" in name for name in command.user_changes.dropped)
            return max(needed, 6) if has_host else needed
        case "accept_gap" if command.accept_gap.waives:
            return MIN_VERSION_FOR_WAIVED_GTIDS
        case "accept_gap":
            gap = command.accept_gap
            return (
                MIN_VERSION_FOR_SOURCE_RECORD
                if gap.abandoned
                else MIN_VERSION_FOR_FILES_BEFORE_GAP
                if gap.keeps_files
                else 2
            )
        case "source_config" if command.source_config.awaits_gtids:
            return MIN_VERSION_FOR_CHANGE_TO_GTIDS
        case "source_config" if command.source_config.mode == "auto":
            return MIN_VERSION_FOR_AUTO_MODE
        case "source_config" if command.source_config.hosting:
            return MIN_VERSION_FOR_HOSTING
        case "source_config":
            config = command.source_config
            if is_long_password(config.password.ciphertext):
                return MIN_VERSION_FOR_LONG_PASSWORDS
            if config.login or config.aws_region:
                return MIN_VERSION_FOR_LOGIN_TOKENS
            if config.trial:
                return MIN_VERSION_FOR_TRIAL_RESTORE
            if config.follow:
                return MIN_VERSION_FOR_GROUP_REPLICATION
            if config.connect_timeout:
                return 4
            is_plain = config.mode in {"", "gtid"} and config.flavor in {"", "mysql"}
            return 1 if is_plain and not config.compression else 2
        case "receiver_session" if command.receiver_session.is_encrypted:
            return MIN_VERSION_FOR_ENCRYPTED_SESSIONS
        case "receiver_session":
            session = command.receiver_session
            is_plain = not (session.mode or session.gtid_mode or session.variables)
            return 1 if is_plain and session.flavor in {"", "mysql"} else 2
    return 1


def min_format_version_for_message(part: Message) -> int:
    """Return the lowest command format version that can store this user record, or this payload of a Raft
    log command.
    """
    if isinstance(part, User):
        return min_format_version_for_user(part)
    [kind] = (each for each in Command.DESCRIPTOR.fields if each.message_type is part.DESCRIPTOR)
    command = Command()
    getattr(command, kind.name).CopyFrom(part)
    return version_needed(command)


def min_version_for_source_choice(choice: SourceChoice) -> int:
    """Return the lowest format version of Raft log commands that can store all fields set in `choice`, the cluster's
    record of its replication source. An older node would drop the fields that it does not know.
    """
    if choice.reader_stops or choice.accepted_columns:
        return MIN_VERSION_FOR_READER_STOPS
    if choice.HasField("waiver_time"):
        return MIN_VERSION_FOR_WAIVER_TIME
    if choice.copies:
        return MIN_VERSION_FOR_COPIES
    if choice.HasField("review") or choice.promotion.commit_doubt or choice.promotion.unfinished.commit_doubt:
        return MIN_VERSION_FOR_REVIEWS
    if choice.is_unchecked:
        return MIN_VERSION_FOR_UNCHECKED_SOURCE
    if choice.harmless or any(each.harmless for each in choice.retired):
        return MIN_VERSION_FOR_HARMLESS_GTIDS
    if choice.failures or choice.hook_guards:
        return MIN_VERSION_FOR_GUARD_FAILURES
    if choice.ahead:
        return MIN_VERSION_FOR_AHEAD_READERS
    if choice.HasField("place"):
        return MIN_VERSION_FOR_SOURCE_PLACE
    if any(each.unexamined_count for each in choice.servers):
        return MIN_VERSION_FOR_RESTART_COUNTS
    if any(has_wildcards_or_exclusions(server.tables) for server in choice.filtered):
        return MIN_VERSION_FOR_TABLE_WILDCARDS
    if choice.servers:
        return MIN_VERSION_FOR_SUSPECT_SERVERS
    if choice.HasField("approved"):
        return MIN_VERSION_FOR_FAILOVER_PRIORITY
    if any(each.awaits_opening or each.HasField("priority") for each in choice.instances):
        return MIN_VERSION_FOR_FAILOVER_PRIORITY
    if choice.instances or choice.maintenance_until:
        return MIN_VERSION_FOR_INSTANCE_LIST
    has_promotion = choice.HasField("promotion") or choice.is_guarded
    is_new = has_promotion or choice.is_safe or choice.unsafe or choice.incident
    return MIN_VERSION_FOR_PROMOTIONS if is_new else MIN_VERSION_FOR_SOURCE_RECORD


def is_long_password(ciphertext: bytes) -> bool:
    """Tell whether an encrypted password needs `MIN_VERSION_FOR_LONG_PASSWORDS`."""
    return len(ciphertext) > _SHORT_CIPHERTEXT_BYTES_MAX


def min_format_version_for_user(user: User) -> int:
    """Return the lowest format version of Raft log commands that can store all settings of this user account.

    A node of an older version would ignore the account's restrictions, and so grant too many rights.
    """
    if user.accepts_cascades:
        return MIN_VERSION_FOR_ACCEPTED_CASCADES
    if user.is_of_files:
        return MIN_VERSION_FOR_FILE_NOTES
    if is_long_password(user.queries.password.ciphertext):
        return MIN_VERSION_FOR_LONG_PASSWORDS
    if user.queries.login:
        return MIN_VERSION_FOR_LOGIN_TOKENS
    if has_wildcards_or_exclusions(user.tables):
        return MIN_VERSION_FOR_TABLE_WILDCARDS
    if user.empties:
        return MIN_VERSION_FOR_EMPTY_TRANSACTIONS
    if user.tables or user.HasField("queries"):
        return MIN_VERSION_FOR_USER_TABLE_FILTER
    if user.host or user.HasField("require") or user.HasField("retained"):
        return 6
    if user.HasField("end") or user.expires or user.left_out:
        return 5
    return 3 if user.channel else 2


def downgrade_session_to_version_1(session: ReceiverSession) -> None:
    """Clear the newer fields of `session`, the Raft log record of one connection to the source, so that nodes which
    know only format version 1 can apply the record.
    """
    session.ClearField("variables")
    session.ClearField("gtid_mode")
    if session.mode == "gtid":
        session.ClearField("mode")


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
    match command.WhichOneof("kind"):
        case "event_batch":
            return command.event_batch.channel
        case "receiver_session":
            return command.receiver_session.channel
        case "source_config":
            return command.source_config.channel
        case "server_config":
            return command.server_config.channel
        case "purge":
            return command.purge.channel
        case "accept_gap":
            return command.accept_gap.channel
        case "history_differs":
            return command.history_differs.channel
        case "source_settings":
            return command.source_settings.channel
        case "source_choice":
            return command.source_choice.channel
        case "source_skip":
            return command.source_skip.channel
        case "pack_names":
            return command.pack_names.channel
        case _:
            return 0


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
