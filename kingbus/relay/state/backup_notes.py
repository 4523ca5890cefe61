"""Applies the Raft log command that adds a database backup to the cluster's list of backups, or removes a backup from
that list.
"""

from kingbus.base.pb.command_pb2 import BackupNote
from kingbus.mysql.binlog.gtid import MalformedGtidSetError
from kingbus.relay.state.backups import BACKUP_NAME_PATTERN, RegisteredBackup, describe_exceeded_backup_limit
from kingbus.relay.state.contents import RelayStateData


def apply_backup_registration(state: RelayStateData, note: BackupNote) -> str:
    """Add a database backup to the cluster's list of registered backups, or remove a backup from the list.

    Returns "" on success, and otherwise the reason why nothing was changed.
    """
    before = state.backups.get(note.name)
    changed = dict(state.backups)
    if note.forgotten:
        if before is None:
            return f"no backup named {note.name} is registered"
        del changed[note.name]
    else:
        try:
            changed[note.name] = RegisteredBackup.from_protobuf(note)
        except MalformedGtidSetError as error:
            return f"a malformed GTID set: {error}"
        if not BACKUP_NAME_PATTERN.fullmatch(note.name):
            return "an invalid name"
        if reason := describe_exceeded_backup_limit(state.backups, note):
            return reason
    if state.files:
        changed_note = BackupNote(name=note.name)
        before_note = before.to_protobuf(note.name) if before is not None else None
        state.list_changes.record_previous_value(state.index, changed_note, before_note)
    state.backups = changed
    return ""
