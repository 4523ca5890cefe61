"""Converts the relay's replicated state to and from the protobuf message in which it is saved to disk, and computes the
hash with which nodes compare their states.

The state is saved periodically, and also at the start of each binlog file. All nodes must build the same message from
the same state, and must be able to read the messages of earlier versions. This module must not depend on where the
messages are stored.
"""

from collections.abc import Iterable
from hashlib import sha256
from typing import Final

from kingbus.base.errors import KingbusError
from kingbus.base.pb.command_pb2 import (
    AuditLine,
    BackupNote,
    Channel,
    Command,
    JournalLine,
    ReceiverSession,
    UserChanges,
)
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.base.pb.record_pb2 import RelayState as StateRecord
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.relay.state.accounts import get_user_account_key
from kingbus.relay.state.backups import RegisteredBackup
from kingbus.relay.state.changes import VisibleEnd
from kingbus.relay.state.command import COMMAND_FORMAT_VERSION_MIN, version_needed
from kingbus.relay.state.contents import RelayStateData, copy_protobuf_message
from kingbus.relay.state.divergence import DivergedSources
from kingbus.relay.state.start_lists import ConfigUndoLog, strip_configuration_lists
from kingbus.relay.state.used_names import BinlogNameRange, UsedBinlogNames

STATE_FORMAT_VERSION_MAX: Final = 21
"""The highest format version of a saved relay state that this program can read. A state is saved with it only if
its content needs that, so that the last release can read the state whenever possible.
"""


class UnknownStateVersionError(KingbusError):
    """Raised when the replicated state on disk was saved by a newer kingbus version, in a format that this program
    cannot read.
    """

    hint = "Run the version that wrote it, or a later one."


def build_state_record(state: RelayStateData) -> StateRecord:
    """Convert the relay state to the protobuf message in which the state is saved. Closed binlog files are left out,
    because their metadata is stored in separate RocksDB rows.
    """
    record = _build_abridged_state_record(state)
    record.executed = state.executed.encode()
    record.purged = state.purged.encode()
    record.visible_index = state.visible.index
    record.visible_packets = state.visible.packets
    record.visible_position = state.visible.position
    record.first_file = state.first_file
    _add_file_names_to_record(record, state, before=state.names_used.count + 1)
    record.list_changes.extend(state.list_changes)
    if state.last_transaction is not None:
        record.last_transaction.CopyFrom(state.last_transaction)
    if state.mark is not None:
        record.mark.CopyFrom(state.mark)
    if state.files:
        record.file.CopyFrom(state.files[-1])
    return record


def _add_file_names_to_record(record: StateRecord, state: RelayStateData, *, before: int) -> None:
    """Add to a saved relay state the names of all binlog files before the file with the sequence number `before`.

    The names are stored as ranges if the relay has switched to ranges. That holds even for a state of an earlier Raft
    log index, because every node can read ranges by then.
    """
    runs = state.names_used.list_name_ranges_before(before)
    if state.packs_names:
        for run in runs:
            record.name_runs.add(first=run.first, length=run.length, epoch=run.epoch)
        return
    for run in runs:
        record.names_used.extend(run.names())
        record.name_epochs.extend([run.epoch] * run.length)


def _decode_used_binlog_names(record: StateRecord) -> UsedBinlogNames:
    if record.name_runs:
        runs = (BinlogNameRange(run.first, run.length, run.epoch) for run in record.name_runs)
        return UsedBinlogNames.from_name_ranges(runs)
    epochs = record.name_epochs or [0] * len(record.names_used)
    return UsedBinlogNames(zip(record.names_used, epochs, strict=True))


def _build_abridged_state_record(state: RelayStateData) -> StateRecord:
    """Convert the relay's replicated state to a protobuf message, leaving out the executed and purged GTID sets and the
    binlog files. This abridged form is small enough to be saved at the start of every binlog file.
    """
    return StateRecord(
        version=_min_format_version_for_state(state),
        channel=state.channel,
        index=state.index,
        session=state.session,
        next_sequence=state.next_sequence,
        epoch=state.epoch,
        source=_build_source_session_record(state),
        source_config=state.source_config,
        choice=state.choice,
        servers=[state.servers[key] for key in sorted(state.servers)],
        members=[state.members[key] for key in sorted(state.members)],
        users=[state.users[key] for key in sorted(state.users)],
        had_first_admin=state.had_first_admin,
        drawn_identity=state.drawn_identity,
        cluster_key=state.cluster_key,
        server_certificate=state.server_certificate,
        peer_tls=state.peer_tls,
        site_revision=state.site_revision,
        file_notes=[state.file_notes[subject] for subject in sorted(state.file_notes)],
        open_transaction=state.open_transaction,
        source_uuids=state.source_uuids,
        packs_names=state.packs_names,
        ends_in_event=state.ends_in_event,
        last_event_time=state.last_event_time,
        last_gtid=state.last_gtid_run,
        fallen=state.fallen,
        accepted_gap=state.accepted_gap.encode() if state.accepted_gap else b"",
        gap_keeps_files=state.gap_keeps_files,
        waived=state.waived_gtids.encode() if state.waived_gtids else b"",
        restored_given_up=state.restored_given_up.encode() if state.restored_given_up else b"",
        channels=[Channel(number=n, name=name) for name, n in state.channels.items()],
        removed_channels=state.removed_channels,
        backups=_encode_backup_records(state),
        join_tokens=[state.join_tokens[token] for token in sorted(state.join_tokens)],
    )


def _encode_backup_records(state: RelayStateData) -> list[BackupNote]:
    return [state.backups[name].to_protobuf(name) for name in sorted(state.backups)]


def _build_source_session_record(state: RelayStateData) -> ReceiverSession | None:
    """Return the record of the last connection to the source, in the form in which the record is saved.

    The saved form also carries the list of diverged sources, whose transactions conflict with those stored in the
    relay.
    """
    if state.source is None or not state.differing:
        return state.source
    stored = copy_protobuf_message(state.source)
    stored.differing.extend(state.differing.records())
    return stored


def _min_format_version_for_state(state: RelayStateData) -> int:
    """Return the lowest format version in which the relay state can be saved."""
    commands = [
        Command(receiver_session=state.source),
        Command(cluster_key=state.cluster_key),
        Command(source_choice=state.choice),
        Command(user_changes=UserChanges(users=state.users.values())),
    ]
    return max(map(version_needed, commands))


def add_audit_and_journal_lines(
    record: StateRecord, audit: Iterable[AuditLine], journal: Iterable[JournalLine]
) -> StateRecord:
    """Add the lines of the audit log and of the cluster's event journal to `record`, a replicated state that is about
    to be saved, and return the record.
    """
    record.audit.extend(audit)
    record.journal.extend(journal)
    return record


def snapshot_state_before_new_file(state: RelayStateData, index: int) -> tuple[int, StateRecord]:
    """Capture the relay state just before a new binlog file begins, and return the file's sequence number with that
    state.

    Once older files are purged, a new node starts from this state. The last transaction and any prepared partial purge
    are left out, because both are reset when the file begins.
    """
    assert state.open_transaction is None
    assert not state.ends_in_event
    record = _build_abridged_state_record(state)
    record.index = index
    record.first_file = state.names_used.count + 1
    strip_configuration_lists(record)
    state.list_changes.on_new_binlog_file()
    return record.first_file, record


def rebuild_state_at_oldest_file(state: RelayStateData, start: StateRecord) -> StateRecord:
    """Rebuild the complete relay state as it was just before the oldest stored binlog file began.

    `start` is the abridged state that was saved at that moment. The result has no earlier files, and all GTIDs executed
    until then count as purged.
    """
    first = state.files[0]
    assert start.first_file == first.ordinal, (start.first_file, first.ordinal)
    whole = copy_protobuf_message(start)
    if state.cluster_key is not None:
        # Put the cluster's current secret key into the rebuilt older state, because a new node that starts from this
        # state may never have had the key of that time.
        whole.cluster_key.CopyFrom(state.cluster_key)
    drop_removed_channels(whole, state)
    # If the beginning of the oldest binlog file was purged, the state that this purge saved is already complete.
    if not first.cut_position:
        state.list_changes.restore_configuration_lists(
            whole,
            users=state.users,
            servers=state.servers,
            members=state.members,
            backups={note.name: note for note in _encode_backup_records(state)},
        )
        whole.executed = whole.purged = first.previous_gtids
        _add_file_names_to_record(whole, state, before=first.ordinal)
    # An old release may have saved `start`, in a format that cannot express what was added here.
    whole.version = max(whole.version, COMMAND_FORMAT_VERSION_MIN)
    return whole


def drop_removed_channels(start: StateRecord, state: RelayStateData) -> None:
    """Remove from the earlier saved state `start` all replication channels that have since been removed. A node cannot
    rebuild such a channel, because the Raft log keeps only some of the channel's entries.
    """
    left = [each for each in start.channels if each.number in state.channels.values()]
    if len(left) == len(start.channels):
        return
    if not start.HasField("removed_channels"):
        start.removed_channels.last_number = len(start.channels)
    del start.channels[:]
    start.channels.extend(left)


def load_state_from_record(state: RelayStateData, record: StateRecord, files: Iterable[FileRow]) -> None:
    """Load the saved protobuf message `record`, and the stored metadata of the binlog files, into the empty relay state
    `state`. Raises UnknownStateVersionError if a newer kingbus version saved the record.
    """
    if not 1 <= record.version <= STATE_FORMAT_VERSION_MAX:
        raise UnknownStateVersionError(
            f"the stored relay state is of version {record.version}; "
            f"this program knows version {STATE_FORMAT_VERSION_MAX}"
        )
    state.index = record.index
    state.executed = GtidSet.decode(record.executed)
    state.fallen = record.fallen
    state.purged = GtidSet.decode(record.purged)
    state.session = record.session
    state.next_sequence = record.next_sequence
    state.epoch = record.epoch
    state.source = copy_protobuf_message(record.source) if record.HasField("source") else None
    if record.HasField("source_config"):
        state.source_config = copy_protobuf_message(record.source_config)
    state.choice = copy_protobuf_message(record.choice) if record.HasField("choice") else None
    state.servers = {server.member_id: copy_protobuf_message(server) for server in record.servers}
    state.members = {member.member_id: copy_protobuf_message(member) for member in record.members}
    state.users = {get_user_account_key(user): copy_protobuf_message(user) for user in record.users}
    state.had_first_admin = record.had_first_admin
    state.drawn_identity = record.drawn_identity
    state.cluster_key = copy_protobuf_message(record.cluster_key) if record.HasField("cluster_key") else None
    if record.HasField("server_certificate"):
        state.server_certificate = copy_protobuf_message(record.server_certificate)
    state.peer_tls = copy_protobuf_message(record.peer_tls) if record.HasField("peer_tls") else None
    state.site_revision = copy_protobuf_message(record.site_revision) if record.HasField("site_revision") else None
    state.file_notes = {note.subject: copy_protobuf_message(note) for note in record.file_notes}
    state.channels = {each.name: each.number for each in record.channels}
    if record.HasField("removed_channels"):
        state.removed_channels = copy_protobuf_message(record.removed_channels)
    state.audit = tuple(map(copy_protobuf_message, record.audit))
    state.journal = tuple(map(copy_protobuf_message, record.journal))
    state.backups = {note.name: RegisteredBackup.from_protobuf(note) for note in record.backups}
    state.join_tokens = {token.id: copy_protobuf_message(token) for token in record.join_tokens}
    state.source_uuids = list(record.source_uuids)
    state.last_event_time = record.last_event_time
    if record.accepted_gap:
        state.accepted_gap = GtidSet.decode(record.accepted_gap)
    state.gap_keeps_files = record.gap_keeps_files
    if record.waived:
        state.waived_gtids = GtidSet.decode(record.waived)
    if record.restored_given_up:
        state.restored_given_up = GtidSet.decode(record.restored_given_up)
    if state.source is not None:
        state.differing = DivergedSources(state.source.differing)
        state.source.ClearField("differing")
    state.list_changes = ConfigUndoLog(record.list_changes)
    state.ends_in_event = record.ends_in_event
    state.first_file = record.first_file
    state.names_used = _decode_used_binlog_names(record)
    state.packs_names = record.packs_names
    state.last_gtid_run = copy_protobuf_message(record.last_gtid) if record.HasField("last_gtid") else None
    if record.HasField("last_transaction"):
        state.last_transaction = copy_protobuf_message(record.last_transaction)
    if record.HasField("mark"):
        state.mark = copy_protobuf_message(record.mark)
    if record.HasField("open_transaction"):
        state.open_transaction = copy_protobuf_message(record.open_transaction)
    if record.HasField("file"):
        _restore_binlog_file_rows(state, record, files)
    state.check()


def _restore_binlog_file_rows(state: RelayStateData, record: StateRecord, files: Iterable[FileRow]) -> None:
    last = record.file.ordinal
    kept = [copy_protobuf_message(row) for row in files if record.first_file <= row.ordinal < last]
    kept.sort(key=lambda row: row.ordinal)
    state.files = [
        *kept[:1],
        *map(state.packed_sets.compress_row_gtid_sets, kept[1:]),
        copy_protobuf_message(record.file),
    ]
    assert [row.ordinal for row in state.files] == list(range(record.first_file, last + 1)), (
        "the file index has a row for every file of the relay state"
    )
    state.ordinals = {row.served_name: row.ordinal for row in state.files}
    state.visible = VisibleEnd(
        index=record.visible_index,
        packets=record.visible_packets,
        file=last,
        file_name=record.file.name,
        served_name=record.file.served_name,
        position=record.visible_position,
    )


def hash_relay_state(state: RelayStateData) -> str:
    """Return a SHA-256 hash of the relay's replicated state. Nodes that have applied the Raft log up to the same index
    must get the same hash.
    """
    record = build_state_record(state)
    # Exclude the undo log of configuration changes (`list_changes`) from the state's hash, because healthy nodes may
    # have different entries in that log.
    record.ClearField("list_changes")
    # A mark keeps the format version of the release that has applied it, so that differs between healthy nodes too.
    if record.HasField("mark"):
        record.mark.ClearField("version")
    whole = sha256(record.SerializeToString(deterministic=True))
    for row in state.files[:-1]:
        whole.update(state.packed_sets.get_file_row_hash(row))
    return whole.hexdigest()
