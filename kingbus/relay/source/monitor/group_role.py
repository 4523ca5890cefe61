"""Chooses the MySQL Group Replication member from which the relay replicates: the primary, a secondary, or any, as the
option `follow` says.

Replication starts from any usable member, so that it need not wait for an election. If that member has the wrong role,
another member is checked on a separate connection, and the relay switches only if that member is usable.

`follow=auto` keeps the role that the first configured address, or the last failover target, had at that time; with
semi-sync it means the primary. Roles are ignored when replicating by file position.
"""

from collections.abc import Mapping
from typing import Final

import trio

from kingbus.base.backoff import ExponentialBackoff
from kingbus.base.delay import own_delay
from kingbus.base.errors import KingbusError
from kingbus.base.pb.command_pb2 import ReceiverSession, SourceConfig
from kingbus.mysql.servers.group import GROUP_ROLE_PRIMARY, GROUP_ROLE_SECONDARY, ReplicationGroup
from kingbus.mysql.servers.server_info import FILE_POSITION_MODE
from kingbus.relay.source.choice.candidates import CHECK_SECONDS_MAX
from kingbus.relay.source.choice.inputs import SourceDecisionContext
from kingbus.relay.source.choice.inquiry import SourceExaminer
from kingbus.relay.source.choice.logins import SourceLoginParameters

GROUP_ROLE_VARIABLE_NAME: Final = "replication_group_choice"
"""The name of a pseudo-variable, stored among the source's variables in the Raft log, that says whether the relay
replicates from the primary or a secondary of a replication group.

The value is "ROLE ADDRESS": the first configured source address, and the role that it had when the operator configured
it. The role is empty while the group has no primary.
"""

RETRY_SECONDS: Final = 10.0
MEMBER_SWITCH_RETRY_SECONDS_MAX: Final = 600.0
"""The longest pause between attempts to switch the relay to another Group Replication member. The pause doubles after
each failed switch, because every attempt interrupts working replication.
"""


class SwitchGroupMemberError(KingbusError):
    """Raised to end a replication session, so that the relay reconnects to another member of the source's replication
    group that has the wanted role (primary or secondary).
    """


def encode_follow_option(follow: str) -> str:
    """Convert the source's `follow` option (the replication group role to replicate from) for storage in the Raft log.
    The default, `auto`, is stored as "", as in entries from before that option.
    """
    return "" if follow == "auto" else follow


def configured_group_role(config: SourceConfig) -> str:
    """Return the Group Replication role (such as `primary`) from which the configuration tells the relay to replicate,
    or "" for `follow=auto` without semi-sync.

    Semi-sync implies the primary, because only the primary's commits wait for acknowledgements.
    """
    return config.follow or (GROUP_ROLE_PRIMARY if config.semi_sync else "")


def group_role_to_follow(config: SourceConfig, source: ReceiverSession | None) -> str:
    """Return the group role to pull from: `primary`, `secondary` or `any`. Return "" if the source is not known to be a
    replication group.
    """
    if source is None or GROUP_ROLE_VARIABLE_NAME not in source.variables:
        return ""
    return configured_group_role(config) or source.variables[GROUP_ROLE_VARIABLE_NAME].partition(" ")[0]


def build_group_role_variable(
    known: Mapping[str, str], group: ReplicationGroup | None, *, first: str, address: str
) -> dict[str, str]:
    """Return the pseudo-variable `GROUP_ROLE_VARIABLE_NAME`, which records whether the relay replicates from a
    replication group's primary or a secondary.

    `known` are the stored variables, and `group` is the group as the member at `address` reports it. The role is that
    of the first configured address, `first`; if that member is not the one that was queried, the role is primary.
    """
    role, _, named = known.get(GROUP_ROLE_VARIABLE_NAME, "").partition(" ")
    if group is None or group.is_stopped_and_read_only:
        return {GROUP_ROLE_VARIABLE_NAME: known[GROUP_ROLE_VARIABLE_NAME]} if named == first else {}
    if not group.members:
        return {}
    if named != first or not role:
        role = group.role if address == first else GROUP_ROLE_PRIMARY
    return {GROUP_ROLE_VARIABLE_NAME: f"{role} {first}"}


def list_members_with_role(group: ReplicationGroup | None, role: str, config: SourceConfig) -> list[str]:
    """List the addresses of the Group Replication members that have `role` (primary or secondary), configured addresses
    first.

    The list is empty if the current source already has that role, or if the relay replicates by file position, which is
    valid on only one server.
    """
    if group is None or group.role in {"", role} or config.mode == FILE_POSITION_MODE:
        return []
    found = {GROUP_ROLE_PRIMARY: group.primary_addresses, GROUP_ROLE_SECONDARY: group.secondary_addresses}.get(role, ())
    return [address for address in dict.fromkeys([*config.addresses, *found]) if address in found]


def _format_no_usable_member_message(role: str, reason: str) -> str:
    return f"no {role} of the replication group can be pulled from: {reason}"


class GroupRoleFollower:
    """Switches the relay's source to a member of the MySQL replication group that has the wanted role, primary or
    secondary, when the current member lacks that role.
    """

    def __init__(self, inquiry: SourceExaminer) -> None:
        self._inquiry, self._relay, self._records = inquiry, inquiry.relay, inquiry.records
        self._tries_at = 0.0
        # Whether the relay has tried to switch to another Group Replication member since its source last had the wanted
        # role (primary or secondary).
        self._has_changed = False
        self._backoff = ExponentialBackoff(RETRY_SECONDS, MEMBER_SWITCH_RETRY_SECONDS_MAX)
        self._pause = RETRY_SECONDS
        self.problem = ""
        """Why the relay could not switch to a replication group member with the wanted role (primary or secondary), or
        "" if there is no such problem.
        """

    def reset_retry_state(self) -> None:
        """Reset the delay between attempts to switch to another replication group member, and clear the reported
        problem. This is done when the source configuration changes or no switch is needed.
        """
        self._tries_at, self._has_changed, self.problem = 0.0, False, ""
        self._backoff.reset()
        self._pause = RETRY_SECONDS

    async def switch_member_if_role_differs(self, config: SourceConfig, group: ReplicationGroup | None) -> None:
        """Switch to a replication group member with the wanted role (primary or secondary) if the current source lacks
        that role. Raises SwitchGroupMemberError once such a member is selected.
        """
        role = group_role_to_follow(config, self._relay.state.source)
        members = list_members_with_role(group, role, config)
        if not members:
            self.reset_retry_state()
            return
        if trio.current_time() < self._tries_at:
            if self._has_changed and not self.problem:
                self.problem = _format_no_usable_member_message(
                    role, "the replication session with it failed; the leader's log says why"
                )
            return
        reasons = []
        try:
            for address in members:
                reason = await self._switch_to_group_member(config, address, role)
                if not reason:
                    self.problem = ""
                    self._has_changed, self._pause = True, self._backoff.next_delay()
                    raise SwitchGroupMemberError(f"{address} is a {role} of the replication group")
                reasons.append(reason)
        finally:
            # Delay the next attempt even after a successful switch. If replication from the new group member fails, the
            # relay returns to this member and would otherwise switch again at once.
            self._tries_at = trio.current_time() + self._pause
        self.problem = _format_no_usable_member_message(role, reasons[0])

    async def _switch_to_group_member(self, config: SourceConfig, address: str, role: str) -> str:
        """Check that the Group Replication member at `address` has `role` and is usable, and record it as the relay's
        source. Return "" on success, and otherwise the reason for not switching.
        """
        # Trust this address with the password, because the source has just named it as a group member, although the
        # Raft log may not list it yet.
        login, examined = (SourceLoginParameters(config=config, address=address, is_trusted=True), None)
        with own_delay.move_on_after(CHECK_SECONDS_MAX):
            examined = await self._inquiry.examine(login, lambda: SourceDecisionContext(has_preferred_group_role=True))
        if examined is None:
            return f"{address}: no answer within {CHECK_SECONDS_MAX:.0f} s"
        info, decision = examined.report.info, examined.source_decision
        if info is None or not decision.allows_replication:
            return decision.format_text_with_address(address)
        if info.group is None or info.group.role != role:
            return f"{address} does not report that it is a {role} of the group"
        await self._records.record_server_as_source(examined.relay_source_state, examined.report, decision)
        return ""
