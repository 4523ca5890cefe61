"""Decides whether the cluster requires clients to log in. Each node publishes in the Raft log whether its own
configuration file requires a login.

A login is required as long as any node's configuration requires one. Removing a node never turns authentication off:
the removed node's setting stays in force until a remaining node that requires a login supersedes it.
"""

from collections.abc import Container, Mapping

from kingbus.base.pb.command_pb2 import Authentication, MemberAttributes


def derive_cluster_authentication(members: Mapping[int, MemberAttributes], present: Container[int]) -> Authentication:
    """Return whether clients must log in, and with which tokens, according to the settings that the cluster's nodes
    have published. A node whose configuration file has no `auth` section uses this result.

    `members` includes removed nodes; `present` holds the ids of the current nodes.
    """
    replaced = {each for member in members.values() for each in member.authentication.replaces}
    requiring = [each for each in _members_requiring_login(members) if each not in replaced]
    deciding = [each for each in requiring if each in present] or requiring
    return Authentication(
        required=bool(deciding), tokens=[token for each in deciding for token in members[each].authentication.tokens]
    )


def build_auth_announcement(
    member_id: int, configured: Authentication, members: Mapping[int, MemberAttributes], present: Container[int]
) -> Authentication | None:
    """Build the record with which this cluster member tells the other members whether its configuration requires
    clients to log in.

    Returns None if the member requires no login and has never announced a requirement.
    """
    replaces = set(members[member_id].authentication.replaces)
    if configured.required:
        replaces |= {each for each in _members_requiring_login(members) if each not in present} - {member_id}
    elif not members[member_id].HasField("authentication"):
        return None
    return Authentication(required=configured.required, tokens=configured.tokens, replaces=sorted(replaces))


def carry_over_login_requirement(announced: MemberAttributes, stored: MemberAttributes | None) -> None:
    """When a cluster member announces its attributes again, carry over the login requirement that the member announced
    earlier.

    A member that is far behind after a Raft snapshot may not know its own earlier announcement. A login requirement
    therefore ends only when the member explicitly withdraws the requirement.
    """
    if stored is None or not stored.HasField("authentication"):
        return
    own = announced.authentication
    if not announced.HasField("authentication"):
        own.CopyFrom(stored.authentication)
    own.replaces[:] = sorted({*own.replaces, *stored.authentication.replaces})


def _members_requiring_login(members: Mapping[int, MemberAttributes]) -> list[int]:
    return sorted(key for key, each in members.items() if each.authentication.required)
