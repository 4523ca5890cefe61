"""Decides whether the cluster requires credentials, from what its members have announced.

The cluster requires credentials while any member's configuration does. Removing a member never
turns authentication off: its announcement stays in force until a remaining member that requires
credentials has replaced it.
"""

from collections.abc import Container, Mapping
from typing import Final

from kingbus.pb.command_pb2 import Authentication, MemberAttributes

MIN_VERSION_FOR_AUTH_ANNOUNCEMENT: Final = 11
"""The lowest format version of Raft log commands with which a node can tell the cluster that the
node's configuration requires clients to log in.
"""


def cluster_authentication(
    members: Mapping[int, MemberAttributes], present: Container[int]
) -> Authentication:
    """Return the cluster's authentication requirement, which applies to members without an `auth`
    section.

    `members` includes removed members; `present` holds the ids of the current members.
    """
    replaced = {each for member in members.values() for each in member.authentication.replaces}
    requiring = [each for each in _members_requiring_login(members) if each not in replaced]
    deciding = [each for each in requiring if each in present] or requiring
    return Authentication(
        required=bool(deciding),
        tokens=[token for each in deciding for token in members[each].authentication.tokens],
    )


def build_auth_announcement(
    member_id: int,
    configured: Authentication,
    members: Mapping[int, MemberAttributes],
    present: Container[int],
) -> Authentication | None:
    """Build the record with which this cluster member tells the other members whether its
    configuration requires clients to log in.

    Returns None if the member requires no login and has never announced a requirement.
    """
    replaces = set(members[member_id].authentication.replaces)
    if configured.required:
        replaces |= {each for each in _members_requiring_login(members) if each not in present} - {
            member_id
        }
    elif not members[member_id].HasField("authentication"):
        return None
    return Authentication(
        required=configured.required, tokens=configured.tokens, replaces=sorted(replaces)
    )


def merge_stored_authentication(
    announced: MemberAttributes, stored: MemberAttributes | None
) -> None:
    """When a cluster member announces its attributes again, carry over the login requirement that
    the member announced earlier.

    A member that is far behind after a Raft snapshot may not know its own earlier announcement. A
    login requirement therefore ends only when the member explicitly withdraws the requirement.
    """
    if stored is None or not stored.HasField("authentication"):
        return
    own = announced.authentication
    if not announced.HasField("authentication"):
        own.CopyFrom(stored.authentication)
    own.replaces[:] = sorted({*own.replaces, *stored.authentication.replaces})


def _members_requiring_login(members: Mapping[int, MemberAttributes]) -> list[int]:
    return sorted(key for key, each in members.items() if each.authentication.required)
