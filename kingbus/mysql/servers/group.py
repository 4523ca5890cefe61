"""Supports source servers that are members of a MySQL Group Replication group. This module does no I/O.

Every member has all transactions, so if one member fails, the relay continues from another. The member list is read
from the current source and stored in the Raft log, so that a later relay leader knows it too.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from kingbus.base.inputs.addresses import Address
from kingbus.base.pb.command_pb2 import ReceiverSession, SourceConfig

GROUP_MEMBERS_VARIABLE_NAME: Final = "replication_group"
GROUP_DISCOVERY_ADDRESS_KEY: Final = "replication_group_found_by"
"""The key, among the source's stored variables, for the source address that was configured when the relay discovered
the Group Replication group. It is kept because the group may list that server under another address.
"""
WRITES_OUTSIDE_GROUP_REASON: Final = "it takes writes outside of its replication group"
GROUP_ROLE_PRIMARY: Final = "primary"
GROUP_ROLE_SECONDARY: Final = "secondary"
_MEMBER_LIST_CHARACTERS_MAX: Final = 1000

_ACTIVE_MEMBER_STATES: Final = frozenset({"ONLINE", "RECOVERING"})
_FAILED_MEMBER_STATES: Final = frozenset({"ERROR", "UNREACHABLE"})


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicationGroup:
    """The members, roles and health of a MySQL Group Replication group, as reported by one member."""

    members: tuple[str, ...]
    """The addresses of the Group Replication members that are ONLINE or RECOVERING."""
    problem: str = ""
    """Why the queried server no longer receives its replication group's transactions, such as a lost majority, or "" if
    the server is a working member.
    """
    is_stopped_and_read_only: bool = False
    """Whether Group Replication is not running on the server and the server is read-only. Such a server is waiting to
    rejoin its group, or is no longer usable as a source.
    """
    is_writable_outside_group: bool = False
    """Whether Group Replication is configured but not running on a writable member. The other members never get its
    writes.
    """
    role: str = ""
    """The queried member's role, primary or secondary, or "" while no primary is known."""
    primary_addresses: tuple[str, ...] = ()
    secondary_addresses: tuple[str, ...] = ()
    """The addresses of the group's secondaries. Like `primary_addresses`, this lists only members that are ONLINE."""


def parse_replication_group(
    rows: Iterable[tuple[str, str, int, str]],
    server_uuid: str,
    *,
    read_only: bool,
    name: str,
    primaries: Collection[str] = (),
) -> ReplicationGroup:
    """Build a `ReplicationGroup` from the id, host, port and state of each member. Without a group it has no members.

    `primaries` holds member ids in lower case, and `name` is the group name configured on the server. Group Replication
    makes a member read-only when it stops, but not a member that starts without it
    (`group_replication_start_on_boot=OFF`).

    An expelled member shows itself as ERROR, and a member that has lost the majority shows the others as UNREACHABLE.
    Both still answer, and would look like an idle source.
    """
    found = [row for row in rows if row[3] != "OFFLINE"]
    if not found:
        return ReplicationGroup(
            members=(), is_stopped_and_read_only=read_only, is_writable_outside_group=bool(name) and not read_only
        )
    problem = ""
    own = [state for uuid, _, _, state in found if uuid.lower() == server_uuid.lower()]
    up = [row for row in found if row[3] in _ACTIVE_MEMBER_STATES]
    if own and own[0] in _FAILED_MEMBER_STATES:
        problem = f"it is {own[0]} in its replication group, and receives nothing more"
    elif 2 * len(up) <= len(found):
        problem = "it has lost the majority of its replication group, and receives nothing more"
    members = [str(Address(host=host, port=port)) for _, host, port, _ in up if host and port]
    if not primaries:
        return ReplicationGroup(members=tuple(members), problem=problem)
    online = {
        str(Address(host=host, port=port)): uuid.lower() in primaries
        for uuid, host, port, state in up
        if host and port and state == "ONLINE"
    }
    return ReplicationGroup(
        members=tuple(members),
        problem=problem,
        role=GROUP_ROLE_PRIMARY if server_uuid.lower() in primaries else GROUP_ROLE_SECONDARY,
        primary_addresses=tuple(each for each, is_primary in online.items() if is_primary),
        secondary_addresses=tuple(each for each, is_primary in online.items() if not is_primary),
    )


def explain_need_to_switch_member(
    group: ReplicationGroup | None, members: Sequence[str], *, is_present: bool = True
) -> str:
    """Return why the relay should stop replicating from this Group Replication member and switch to another of
    `members`, or "" if there is no reason.

    `is_present` means that this member is the relay's current source, and is therefore counted in `members`.
    """
    if group is None:
        return ""
    # Count the group's members other than the current source. If there are none, the relay stays with this server even
    # if it has left Group Replication.
    others = len(members) - is_present
    if others > 0:
        if group.is_writable_outside_group:
            return WRITES_OUTSIDE_GROUP_REASON
        if group.is_stopped_and_read_only:
            return "it has left its replication group and no longer receives the group's transactions"
    return group.problem


def add_group_members_to_variables(
    variables: Mapping[str, str], group: ReplicationGroup | None, known: Mapping[str, str], *, found_by: str
) -> dict[str, str]:
    """Return a copy of the source's server `variables` with the Group Replication member list added, for storing in the
    Raft log.

    `known` is the member list stored earlier, which is kept if the server has stopped Group Replication or does not
    show its group. `found_by` is the first configured source address, which is recorded when a group is first
    discovered.
    """
    if group is None or group.is_stopped_and_read_only:
        kept = {GROUP_MEMBERS_VARIABLE_NAME, GROUP_DISCOVERY_ADDRESS_KEY} & set(known)
        return {**variables, **{name: known[name] for name in kept}}
    if not group.members:
        return dict(variables)
    text = ""
    for member in sorted(group.members):
        if len(text) + len(member) < _MEMBER_LIST_CHARACTERS_MAX:
            text += f",{member}" if text else member
    return {
        **variables,
        GROUP_MEMBERS_VARIABLE_NAME: text,
        GROUP_DISCOVERY_ADDRESS_KEY: known.get(GROUP_DISCOVERY_ADDRESS_KEY) or found_by,
    }


def list_stored_group_members(config: SourceConfig, source: ReceiverSession | None) -> list[str]:
    """Return the known members of the configured source's replication group."""
    known = get_stored_group_variables(config, source)
    return known[GROUP_MEMBERS_VARIABLE_NAME].split(",") if known else []


def get_stored_group_variables(config: SourceConfig, source: ReceiverSession | None) -> Mapping[str, str]:
    """Return the stored member list of the source's Group Replication group, and the address through which the group
    was discovered.

    Return an empty mapping if nothing is stored, or if the first configured source address is now a server outside that
    group, such as a replica that has replaced the group.
    """
    if source is None or GROUP_MEMBERS_VARIABLE_NAME not in source.variables:
        return {}
    known = {name: source.variables[name] for name in (GROUP_MEMBERS_VARIABLE_NAME, GROUP_DISCOVERY_ADDRESS_KEY)}
    is_of_it = config.addresses[0] in {
        known[GROUP_DISCOVERY_ADDRESS_KEY],
        *known[GROUP_MEMBERS_VARIABLE_NAME].split(","),
    }
    return known if is_of_it else {}


def candidate_source_addresses(config: SourceConfig, source: ReceiverSession | None) -> list[str]:
    """List the addresses from which the relay could replicate: the configured source addresses, followed by the other
    known members of their Group Replication group.
    """
    return list(dict.fromkeys([*config.addresses, *list_stored_group_members(config, source)]))
