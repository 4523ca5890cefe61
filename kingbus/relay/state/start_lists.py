"""Reconstructs the cluster's users, listening addresses, nodes and backups as they were when a given binlog file began.

The replicated state is saved at the start of every binlog file, so that a new node can start from there. To save space,
these long and rarely changing lists are left out, and the old value is recorded at each change instead. Undoing the
changes on the current lists gives the earlier lists. Points in time are given as Raft log indexes.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import TypeAlias

from kingbus.base.pb.command_pb2 import BackupNote, MemberAttributes, ServerConfig, User
from kingbus.base.pb.record_pb2 import ListChange, RelayState
from kingbus.relay.state.accounts import get_user_account_key

_ConfigItemKey: TypeAlias = str | int | tuple[str, str]
ConfigListItem: TypeAlias = User | ServerConfig | MemberAttributes | BackupNote


def strip_configuration_lists(start: RelayState) -> None:
    """Remove the lists of users, listeners, members and backups from a relay state that is about to be saved.

    A state is saved for the start of every binlog file, so each must be small. The state's format version is
    copied to `whole_version`, which marks the state as stripped.
    """
    if not (start.users or start.servers or start.members or start.backups):
        return
    start.whole_version = start.version
    start.ClearField("users")
    start.ClearField("servers")
    start.ClearField("members")
    start.ClearField("backups")


class ConfigUndoLog:
    """An undo log for the cluster's users, listeners, members and backups. It keeps each item's previous value in Raft
    log order, so that the lists can be rebuilt as they were when a binlog file began.
    """

    def __init__(self, known: Iterable[ListChange] = ()) -> None:
        self._changes = list(known)
        self._noted: set[_ConfigItemKey] = set()

    def __iter__(self) -> Iterator[ListChange]:
        return iter(self._changes)

    def on_new_binlog_file(self) -> None:
        """Reset the tracking of configuration changes when a new binlog file begins. Only the first change of each
        user, listener, node or backup per binlog file needs its previous value saved.
        """
        self._noted.clear()

    def record_previous_value(self, index: int, changed: ConfigListItem, before: ConfigListItem | None) -> None:
        """Save the previous value of a changed user, listener, node or backup, so that the configuration at the start
        of the current binlog file can be rebuilt. Only an item's first change per binlog file is saved.

        `changed` identifies the item, and `before` is its old value, or None if the item is new. `index` is the Raft
        log index of the change.
        """
        key = _get_config_item_key(changed)
        if key in self._noted:
            return
        self._noted.add(key)
        change = ListChange(index=index, was_missing=before is None)
        match before or changed:
            case User() as user:
                change.user.CopyFrom(user)
            case ServerConfig() as server:
                change.server.CopyFrom(server)
            case MemberAttributes() as member:
                change.member.CopyFrom(member)
            case BackupNote() as backup:
                change.backup.CopyFrom(backup)
        self._changes.append(change)

    def drop_changes_before_index(self, index: int) -> None:
        """Drop the configuration changes made before Raft log entry `index`. The binlog files before that entry are
        purged, so the configuration of that time is never rebuilt again.
        """
        self._changes = [each for each in self._changes if each.index >= index]

    def restore_configuration_lists(
        self,
        start: RelayState,
        *,
        users: Mapping[str, User],
        servers: Mapping[int, ServerConfig],
        members: Mapping[int, MemberAttributes],
        backups: Mapping[str, BackupNote],
    ) -> None:
        """Fill in the users, listeners, nodes and backups in `start`, a state that was saved without these lists when a
        binlog file began. The lists are rebuilt from their current values by undoing all later changes.
        """
        if not start.whole_version:
            return
        users, servers, members = dict(users), dict(servers), dict(members)
        backups = dict(backups)
        for change in reversed(self._changes):
            if change.index <= start.index:
                break
            match change.WhichOneof("before"):
                case "user":
                    _undo_list_change(users, get_user_account_key(change.user), change.user, change)
                case "server":
                    _undo_list_change(servers, change.server.member_id, change.server, change)
                case "member":
                    _undo_list_change(members, change.member.member_id, change.member, change)
                case "backup":
                    _undo_list_change(backups, change.backup.name, change.backup, change)
        start.users.extend(users[key] for key in sorted(users))
        start.servers.extend(servers[member] for member in sorted(servers))
        start.members.extend(members[member] for member in sorted(members))
        start.backups.extend(backups[name] for name in sorted(backups))
        start.version = start.whole_version
        start.ClearField("whole_version")


def _undo_list_change[K, V](now: dict[K, V], key: K, before: V, change: ListChange) -> None:
    if change.was_missing:
        now.pop(key, None)
    else:
        now[key] = before


def _get_config_item_key(listed: ConfigListItem) -> _ConfigItemKey:
    match listed:
        case User():
            return get_user_account_key(listed)
        case ServerConfig():
            return listed.member_id
        case MemberAttributes():
            return -listed.member_id
        case BackupNote():
            return "backup", listed.name
