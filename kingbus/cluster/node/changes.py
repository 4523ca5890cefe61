"""Converts between the Raft library's configuration changes (`ConfChangeV2`) and kingbus's `MemberChange`. This module
does no I/O.

A Raft configuration change normally has one operation, and carries the member's name and URLs in its context field.
Replacing a voter takes two operations, an addition and a removal, and so uses joint consensus. A committed change that
is invalid for the current member list is treated as a no-op on every node.
"""

from collections.abc import Sequence

from google.protobuf.message import DecodeError

from kingbus.base.membership.cluster import ChangeKind, Cluster, MemberChange
from kingbus.base.membership.errors import MembershipError
from kingbus.base.membership.member import Member
from kingbus.base.pb import command_pb2
from kingbus.raft.errors import DecodeError as RaftDecodeError
from kingbus.raft.types import ConfChange, ConfChangeSingle, ConfChangeType, ConfChangeV2, Entry, decode_conf_change

NO_OP_CONF_CHANGE = ConfChangeV2(changes=(ConfChangeSingle(ConfChangeType.ADD_NODE, 0),))
"""A Raft configuration change that has no effect: it adds the nonexistent member id 0. An empty change cannot serve
this purpose, because in Raft it means "leave the joint configuration".
"""

_CONF_CHANGE_TYPES = {
    ChangeKind.PROMOTE: ConfChangeType.ADD_NODE,
    ChangeKind.DEMOTE: ConfChangeType.ADD_LEARNER_NODE,
    ChangeKind.REMOVE: ConfChangeType.REMOVE_NODE,
    ChangeKind.UPDATE: ConfChangeType.UPDATE_NODE,
}


def to_conf_change(change: MemberChange) -> ConfChangeV2:
    """Convert a membership change to a Raft configuration change."""
    member = change.member
    context = member.to_context().SerializeToString()
    if change.kind is ChangeKind.REPLACE:
        return ConfChangeV2(
            changes=(
                ConfChangeSingle(ConfChangeType.ADD_NODE, member.id),
                ConfChangeSingle(ConfChangeType.REMOVE_NODE, change.replaced),
            ),
            context=context,
        )
    if change.kind is ChangeKind.ADD:
        learner = member.learner
        kind = ConfChangeType.ADD_LEARNER_NODE if learner else ConfChangeType.ADD_NODE
    else:
        kind = _CONF_CHANGE_TYPES[change.kind]
    return ConfChangeV2(changes=(ConfChangeSingle(kind, member.id),), context=context)


def to_member_change(change: ConfChange | ConfChangeV2, cluster: Cluster) -> MemberChange | None:
    """Convert a Raft configuration change to a `MemberChange`. Return None for a no-op, and for the empty change that
    ends joint consensus.

    Raises MembershipError if the change is malformed.
    """
    operations = change.as_v2().changes
    if not operations or operations == NO_OP_CONF_CHANGE.changes:
        return None
    if len(operations) > 1:
        return _parse_member_replacement_change(operations, change.context)
    operation = operations[0]
    member = _parse_member_context(change.context, operation.node_id)
    match operation.type:
        case ConfChangeType.REMOVE_NODE:
            return MemberChange(kind=ChangeKind.REMOVE, member=member)
        case ConfChangeType.UPDATE_NODE:
            return MemberChange(kind=ChangeKind.UPDATE, member=member)
        case ConfChangeType.ADD_NODE if operation.node_id in cluster:
            return MemberChange(kind=ChangeKind.PROMOTE, member=member)
        case ConfChangeType.ADD_LEARNER_NODE if operation.node_id in cluster.voters and member.learner:
            return MemberChange(kind=ChangeKind.DEMOTE, member=member)
        case ConfChangeType.ADD_NODE | ConfChangeType.ADD_LEARNER_NODE:
            is_learner = operation.type is ConfChangeType.ADD_LEARNER_NODE
            if member.learner != is_learner:
                raise MembershipError(
                    f"the change of member {member.name} is inconsistent: its type and its member "
                    "description disagree on whether the member is a learner"
                )
            return MemberChange(kind=ChangeKind.ADD, member=member)


def _parse_member_replacement_change(operations: Sequence[ConfChangeSingle], context: bytes) -> MemberChange:
    kinds = [operation.type for operation in operations]
    if kinds != [ConfChangeType.ADD_NODE, ConfChangeType.REMOVE_NODE]:
        raise MembershipError(f"a change of {len(operations)} members at once is not supported")
    added, removed = operations
    member = _parse_member_context(context, added.node_id)
    if added.node_id == removed.node_id or member.learner:
        raise MembershipError(
            f"the replacement of a voter by {member.name} is inconsistent: the new member is a "
            "learner, or is the replaced member itself"
        )
    return MemberChange(kind=ChangeKind.REPLACE, member=member, replaced=removed.node_id)


def apply_conf_change_entry(
    entry: Entry, cluster: Cluster
) -> tuple[ConfChange | ConfChangeV2, Cluster, MembershipError | None]:
    """Apply a committed Raft configuration entry to the member list `cluster`. Return the change for the Raft
    algorithm, the new member list, and an error or None.

    An invalid change is turned into a no-op on every node, and the error says why. An entry at or before
    `cluster.index` leaves the member list unchanged, because the list already includes it.
    """
    try:
        change = decode_conf_change(entry)
    except RaftDecodeError as error:
        raise RaftDecodeError(
            f"the membership change in Raft log entry {entry.index} is not valid protobuf: {error}"
        ) from error
    if entry.index <= cluster.index:
        return change, cluster, None
    try:
        member_change = to_member_change(change, cluster)
        if member_change is not None:
            return change, cluster.apply(entry.index, member_change), None
        if change.as_v2().leaves_joint:
            # This empty configuration change ends Raft joint consensus. The leader appends it to complete the
            # replacement of a voter.
            if not cluster.is_joint:
                return NO_OP_CONF_CHANGE, cluster, None
            return change, cluster.left(entry.index), None
    except MembershipError as error:
        return NO_OP_CONF_CHANGE, cluster, error
    return change, cluster, None


def _parse_member_context(context: bytes, member_id: int) -> Member:
    if not context:
        return Member(id=member_id, name="", peer_urls=())
    described = command_pb2.MemberContext()
    try:
        described.ParseFromString(context)
    except DecodeError:
        raise MembershipError(
            f"the change of member {member_id:x} in the Raft log has an unreadable context (the member's description)"
        ) from None
    if described.member_id != member_id:
        raise MembershipError(f"a change of {member_id:x} describes {described.member_id:x}")
    return Member.from_context(described)
