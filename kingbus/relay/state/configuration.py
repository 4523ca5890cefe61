"""Applies the Raft log commands that configure the cluster: node attributes, listening addresses, users, replication
channels, the cluster's key, the TLS certificate, the list of database backups, and the revision of the site's folder
that `kingbus setup apply` has last worked from.

A function that can refuse a command returns the reason, or "" if it applied the command.

The one-time tokens with which new nodes join the cluster are stored here too. The Raft log holds only a hash of each
token's secret. The leader checks a token's expiry against its own clock; this module uses times only to decide when to
forget a token. Tokens are kept in the state of the default replication channel.
"""

import re
from typing import TYPE_CHECKING, Final

from kingbus.base.pb.command_pb2 import (
    BackupNote,
    Channel,
    ClusterKey,
    DrawnIdentity,
    FileNote,
    JoinToken,
    MemberAttributes,
    PeerTls,
    ServerCertificate,
    ServerConfig,
    SiteRevision,
    User,
    UserChanges,
)
from kingbus.base.pb.record_pb2 import RemovedChannels
from kingbus.mysql.binlog.gtid import MalformedGtidSetError
from kingbus.relay.state.accounts import get_user_account_key
from kingbus.relay.state.backups import BACKUP_NAME_PATTERN, RegisteredBackup, describe_exceeded_backup_limit
from kingbus.relay.state.changes import CommandResult
from kingbus.relay.state.contents import RelayStateData, copy_protobuf_message
from kingbus.relay.state.records import drop_removed_channels
from kingbus.relay.state.start_lists import ConfigListItem

if TYPE_CHECKING:
    from kingbus.relay.state.contents import RelayStateData


REPLICATION_CHANNELS_MAX: Final = 32
"""The maximum number of named replication channels. Each channel costs a connection to its source, a saved state, and a
listening socket on every node.
"""
CHANNEL_NAME_PATTERN: Final = re.compile(r"[a-z0-9][a-z0-9_-]{0,31}")
CHANNEL_NAME_RULE_TEXT: Final = "1 to 32 of a to z, 0 to 9, - and _, beginning with a letter or digit"
"""The rule for a replication channel's name, as worded in error messages. The characters are limited so that a name
works in case-insensitive SQL and needs no escaping in a URL.
"""
REMOVED_CHANNEL_NAMES_MAX: Final = 100
"""The maximum number of names of removed replication channels that the cluster remembers. The list must stay short
because it is saved again with every binlog file.
"""

TOKENS_MAX: Final = 64
"""The maximum number of stored tokens for joining the cluster, which equals the maximum number of cluster nodes. The
list must stay short because it is written whenever the replicated state is saved.
"""
EXPIRED_TOKEN_KEEP_SECONDS: Final = 86400
"""How many seconds a token for joining the cluster is remembered after it expires, so that an error can say "already
used" or "expired" instead of "unknown".
"""


def apply_server_config(state: RelayStateData, server: ServerConfig) -> None:
    _record_value_in_undo_log(state, server, state.servers.get(server.member_id))
    state.servers[server.member_id] = copy_protobuf_message(server)


def apply_member_attributes(state: RelayStateData, member: MemberAttributes) -> None:
    _record_value_in_undo_log(state, member, state.members.get(member.member_id))
    state.members[member.member_id] = copy_protobuf_message(member)


def apply_user_changes(state: RelayStateData, changes: UserChanges) -> None:
    if changes.is_first_admin:
        if state.had_first_admin:
            return
        state.had_first_admin = True
    users = dict(state.users)
    for user in changes.users:
        if state.is_channel_removed(user.channel):
            _drop_user(
                state, users, get_user_account_key(user)
            )  # Drop a user whose replication channel has been removed.
            continue
        _record_value_in_undo_log(state, user, users.get(get_user_account_key(user)))
        users[get_user_account_key(user)] = copy_protobuf_message(user)
    for key in changes.dropped:
        _drop_user(state, users, key)
    state.users = users


def _drop_user(state: RelayStateData, users: dict[str, User], key: str) -> None:
    if key in users:
        _record_value_in_undo_log(state, users[key], users[key])
        del users[key]


def _record_value_in_undo_log(state: RelayStateData, changed: ConfigListItem, before: ConfigListItem | None) -> None:
    if state.files:
        state.list_changes.record_previous_value(state.index, changed, before)


def apply_channel_creation(state: RelayStateData, added: Channel) -> str:
    if added.name in state.channels:
        return f"channel {added.name} already exists"
    if added.number != state.highest_channel_number + 1 or len(state.channels) >= REPLICATION_CHANNELS_MAX:
        return (
            f"the new replication channel's number {added.number} is not the next free number, or "
            "there are too many channels"
        )
    if not CHANNEL_NAME_PATTERN.fullmatch(added.name):
        return "the new replication channel's name is invalid"
    removed = state.removed_channels
    if removed is not None:
        others = [name for name in removed.names if name != added.name]
        state.removed_channels = RemovedChannels(last_number=added.number, index=removed.index, names=others)
    state.channels = {**state.channels, added.name: added.number}
    return ""


def apply_channel_removal(state: RelayStateData, changes: CommandResult, gone: Channel) -> str:
    """Remove a replication channel and the users that are bound to the channel. Returns "" on success, and otherwise
    the reason why nothing was changed.

    A node that joined later may never have known the channel, but must reach the same state. So nothing here depends on
    whether this node knows the channel.
    """
    last = state.highest_channel_number
    if not 0 < gone.number <= last:
        return f"no replication channel has ever had the number {gone.number}"
    before = state.removed_channels
    names = [name for name in (before.names if before is not None else ()) if name != gone.name]
    state.removed_channels = RemovedChannels(
        last_number=last, index=state.index, names=[*names, gone.name][-REMOVED_CHANNEL_NAMES_MAX:]
    )
    state.channels = {name: number for name, number in state.channels.items() if number != gone.number}
    if state.mark is not None:
        # `state.mark` is a copy of the relay state, saved for a later partial purge of the current binlog file. Remove
        # the replication channel from that copy too, because a node that joins meanwhile gets a snapshot without the
        # channel, and all nodes must have the same state.
        state.mark = copy_protobuf_message(state.mark)
        drop_removed_channels(state.mark, state)
    users = dict(state.users)
    for key in [key for key, user in users.items() if user.channel == gone.number]:
        _drop_user(state, users, key)
    state.users = users
    changes.removed_channel = copy_protobuf_message(gone)
    return ""


def apply_cluster_identity(state: RelayStateData, drawn: DrawnIdentity) -> str:
    if state.has_final_server_ids:
        return "the cluster's server ids and UUIDs are already fixed"
    state.drawn_identity = drawn.number
    return ""


def apply_cluster_key(state: RelayStateData, key: ClusterKey) -> str:
    stored = state.cluster_key
    if stored is not None and stored.key_id != key.key_id:
        # Accept a new cluster key only after the previous key rotation has finished, because a node that is down still
        # has only the former key.
        is_next = key.former_id == stored.key_id and not stored.former_id
        if not is_next:
            return "the cluster already has a different cluster key, which this key cannot replace now"
    state.cluster_key = copy_protobuf_message(key)
    return ""


def apply_file_note(state: RelayStateData, note: FileNote) -> None:
    notes = {subject: each for subject, each in state.file_notes.items() if subject != note.subject}
    if note.HasField("content"):
        notes[note.subject] = copy_protobuf_message(note)
    state.file_notes = notes


def apply_peer_tls(state: RelayStateData, peer_tls: PeerTls) -> None:
    state.peer_tls = copy_protobuf_message(peer_tls)


def apply_server_certificate(state: RelayStateData, made: ServerCertificate) -> str:
    stored = state.server_certificate
    if made.number != (1 if stored is None else stored.number + 1):
        return f"the new server certificate's number {made.number} does not follow the stored certificate's number"
    state.server_certificate = copy_protobuf_message(made)
    return ""


def may_record_site_revision(state: RelayStateData, wanted: SiteRevision) -> bool:
    """Return whether `wanted` repeats the recorded revision, follows it, or is the first."""
    return state.site_revision is None or state.site_revision.revision in {0, wanted.based_on, wanted.revision}


def apply_site_revision(state: RelayStateData, wanted: SiteRevision) -> str:
    """Record a revision. Return "", or the reason why nothing was changed."""
    if not may_record_site_revision(state, wanted):
        return f"the site's revision {wanted.revision} does not follow the recorded one"
    state.site_revision = SiteRevision(revision=wanted.revision, is_applied=wanted.is_applied)
    return ""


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
    before_note = before.to_protobuf(note.name) if before is not None else None
    _record_value_in_undo_log(state, BackupNote(name=note.name), before_note)
    state.backups = changed
    return ""


def apply_join_token(state: RelayStateData, token: JoinToken) -> str:
    """Store a token that lets a new node join the cluster, or record that such a token was used or revoked. Returns ""
    on success, and otherwise the reason why nothing was changed.
    """
    others = dict(state.join_tokens)
    before = others.pop(token.id, None)
    if before is None and (token.revoked or token.used_by):
        return f"no join token {token.id}"
    if token.revoked:
        state.join_tokens = others
        return ""
    if before is not None and before.used_by:
        is_same = (before.used_by, before.peer_url) == (token.used_by, token.peer_url)
        return "" if is_same else f"join token {token.id} was used by {before.used_by}"
    if reason := describe_exceeded_token_limit(state, token):
        return reason
    remembered = [each for each in others.values() if each.expires + EXPIRED_TOKEN_KEEP_SECONDS > token.created]
    remembered.sort(key=lambda each: (not _is_used_or_expired(each, token.created), each.expires, each.id))
    copy = copy_protobuf_message(token)
    state.join_tokens = {each.id: each for each in (*remembered[1 - TOKENS_MAX :], copy)}
    return ""


def describe_exceeded_token_limit(state: RelayStateData, token: JoinToken) -> str:
    """Return an error message if the cluster already has the maximum number of unused tokens for joining, so that
    `token` cannot be added. Otherwise return "".
    """
    others = [each for each in state.join_tokens.values() if each.id != token.id]
    if sum(not _is_used_or_expired(each, token.created) for each in others) >= TOKENS_MAX:
        return f"the cluster already has the maximum of {TOKENS_MAX} unused join tokens"
    return ""


def _is_used_or_expired(token: JoinToken, now: int) -> bool:
    return bool(token.used_by) or token.expires <= now
