"""Applies the Raft log commands that configure the cluster: node attributes, listening addresses, users, replication
channels, the cluster's key and the TLS certificate.

A function that can refuse a command returns the reason, or "" if it applied the command.
"""

import re
from typing import Final

from kingbus.base.pb.command_pb2 import (
    Channel,
    ClusterKey,
    DrawnIdentity,
    FileNote,
    MemberAttributes,
    PeerTls,
    ServerCertificate,
    ServerConfig,
    User,
    UserChanges,
)
from kingbus.base.pb.record_pb2 import RemovedChannels
from kingbus.relay.state.accounts import get_user_account_key
from kingbus.relay.state.changes import CommandResult
from kingbus.relay.state.contents import RelayStateData, copy_protobuf_message
from kingbus.relay.state.records import drop_removed_channels
from kingbus.relay.state.start_lists import ConfigListItem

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
