"""Plans the changes with which `kingbus instance add` turns an inspected MySQL server into a replica of kingbus. This
module does no I/O.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto

from kingbus.base.inputs.addresses import Address
from kingbus.base.texts import format_source_rejoin_command
from kingbus.failover.adoption.checks import must_apply_relay_log_first, require_safe_to_attach_to_relay
from kingbus.failover.adoption.survey import AttachInspection
from kingbus.failover.rejoin.options import ErrantTransactionsError
from kingbus.failover.shared.channels import (
    ChannelOrigin,
    ClassifiedReplicationChannel,
    choose_channel_for_source,
    choose_unused_channel_name,
    find_duplicate_channels,
)
from kingbus.mysql.binlog.gtid import abbreviate_gtid_set
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.replica_status import ReplicaStatus
from kingbus.relay.state.choice import select_gtids_written_by
from kingbus.relay.state.instances import ROLE_FORMER_SOURCE, DatabaseInstance


class AttachStep(Enum):
    """The steps that `kingbus instance add` can perform to make a MySQL server a replica of kingbus, in execution
    order.
    """

    REJOIN = auto()
    """Make a former source server read-only, and attach it to the relay as a replica, as `kingbus source rejoin` does.
    Clients may still be writing to that server.
    """
    SEMI_SYNC_OFF = auto()
    READ_ONLY = auto()
    STOP_DUPLICATES = auto()
    POINT = auto()
    """Point the server's replication channel at the relay, creating the channel if necessary, and start replication."""
    START = auto()
    RECORD = auto()
    REMOVE_DUPLICATES = auto()
    DISABLE_EVENTS = auto()


@dataclass(frozen=True, slots=True, kw_only=True)
class InstanceAddOptions:
    """The command-line options of `kingbus instance add`. `command` is the command line itself, which error hints quote
    so that the operator can repeat it.
    """

    command: str
    is_failover_candidate: bool = True
    relay_addresses: Sequence[Address] = ()
    tls_settings: Mapping[str, str] = field(default_factory=dict)
    has_explicit_replica_user: bool = False
    needs_node: bool = False
    """Whether an attempt has shown that the channel cannot connect. A stopped channel does not say so."""
    login: str = "--as USER"
    """The options with which a suggested command logs in."""
    needs_login: bool = False
    """Whether the relay has refused the channel's generated user, or that user is another server's."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AttachPlan:
    """The steps that `kingbus instance add` will perform on a MySQL server. `changes` maps each step to the description
    that a dry run prints.

    `channel` is the replication channel through which the server now gets the source's transactions. If it is None, a
    channel called `name` is created. `tls` holds TLS settings to add to the channel.
    """

    changes: Mapping[AttachStep, str]
    name: str
    channel: ClassifiedReplicationChannel | None = None
    duplicates: Sequence[ClassifiedReplicationChannel] = ()
    tls: Mapping[str, str] = field(default_factory=dict)
    keeps_replication_user: bool = False
    applies_relay_log_first: bool = False
    notes: Sequence[str] = ()

    @property
    def replica_status(self) -> ReplicaStatus | None:
        return self.channel.replica_status if self.channel else None


def plan_attachment(
    survey: AttachInspection, entry: DatabaseInstance, wish: InstanceAddOptions, *, has_events: bool = False
) -> AttachPlan:
    """Plan the changes that attach a database server to the relay for `kingbus instance add`, or raise KingbusError if
    that would be unsafe.

    `entry` is the cluster's record of the server, and `has_events` says whether the server has enabled scheduled
    events.
    """
    facts = survey.server_state
    channel = choose_channel_for_source(facts, survey.replication_channels)
    duplicates = find_duplicate_channels(channel, facts, survey.replication_channels, survey.source_history)
    is_former = _is_unrejoined_former_source(survey, entry, channel)
    if is_former and (stranded := select_gtids_written_by(facts.uuid, survey.foreign)):
        raise ErrantTransactionsError(
            f"{facts.address} was the source, and has transactions that no replica has: "
            f"{abbreviate_gtid_set(stranded)}",
            hint=f"to list and save those transactions, run: {format_source_rejoin_command(facts.address)}",
        )
    stays = channel is not None and not _needs_change_source(channel, wish)
    require_safe_to_attach_to_relay(
        survey, channel, again=wish.command, may_promote=wish.is_failover_candidate, stays=stays, login=wish.login
    )
    name = channel.replica_status.name if channel else choose_unused_channel_name(facts, survey.replication_channels)
    # If the channel already replicates from kingbus, keep its replication user. That user may be restricted to certain
    # tables, and a newly created user would get all tables.
    keeps_login = (
        channel is not None
        and channel.origin is ChannelOrigin.RELAY
        and not (wish.has_explicit_replica_user or wish.needs_login or channel.replica_status.is_login_refused)
    )
    if is_former:
        changes = {AttachStep.REJOIN: "fence it as a former source, and attach it to the relay"}
    else:
        changes = dict(_list_planned_changes(facts, channel, duplicates, name, wish))
    standing = "as a candidate" if wish.is_failover_candidate else "as a replica that is never promoted"
    changes[AttachStep.RECORD] = f"record it {standing}"
    if duplicates and not is_former:
        changes[AttachStep.REMOVE_DUPLICATES] = f"remove {_format_channel_names(duplicates)}"
    # Disable the server's scheduled events, which should run only on the source. An existing replica that will never be
    # promoted keeps its events, because they may be its own, such as reporting jobs.
    if has_events and not is_former and (wish.is_failover_candidate or channel is None):
        changes[AttachStep.DISABLE_EVENTS] = "disable its scheduled events, which belong at the source"
    return AttachPlan(
        changes=changes,
        name=name,
        channel=channel,
        duplicates=duplicates,
        tls=wish.tls_settings if channel else {**entry.tls, **wish.tls_settings},
        keeps_replication_user=keeps_login,
        applies_relay_log_first=must_apply_relay_log_first(survey, channel),
        notes=tuple(_list_operator_notes(survey, channel)),
    )


def _is_unrejoined_former_source(
    survey: AttachInspection, entry: DatabaseInstance, channel: ClassifiedReplicationChannel | None
) -> bool:
    """Return whether the server was once kingbus's source, and has not been reattached as a replica since it was
    replaced.
    """
    facts = survey.server_state
    if entry.identity == facts.uuid and (entry.awaits_rejoin or entry.role == ROLE_FORMER_SOURCE):
        return True
    return channel is None and facts.uuid in survey.relay_state.retired


def _list_planned_changes(
    facts: DatabaseServerFacts,
    channel: ClassifiedReplicationChannel | None,
    duplicates: Sequence[ClassifiedReplicationChannel],
    name: str,
    wish: InstanceAddOptions,
) -> Iterator[tuple[AttachStep, str]]:
    if facts.semi_sync is not None and (facts.semi_sync.is_enabled or facts.persisted_semi_sync):
        yield (
            AttachStep.SEMI_SYNC_OFF,
            "switch semi-sync off on this replica, so that its applier never waits for acknowledgements",
        )
    if not _is_permanently_read_only(facts):
        yield AttachStep.READ_ONLY, "make it read-only"
    if any(not each.replica_status.is_stopped for each in duplicates):
        yield (
            AttachStep.STOP_DUPLICATES,
            f"stop {_format_channel_names(duplicates)}, which delivers the source's transactions a second time",
        )
    if channel is None:
        yield (AttachStep.POINT, f"create {f'the channel {name!r}' if name else 'a channel'} to the relay")
    elif _needs_change_source(channel, wish):
        link = channel.replica_status
        kept = [f"its delay of {link.delay} s"] if link.delay else []
        kept += ["its filters"] if link.filters else []
        keeping = f", and keep {' and '.join(kept)}" if kept else ""
        yield AttachStep.POINT, f"point its {channel.label} at the relay{keeping}"
    elif channel.replica_status.receives == "No" or not channel.replica_status.applies:
        yield AttachStep.START, f"start its {channel.label}"


def _is_permanently_read_only(facts: DatabaseServerFacts) -> bool:
    if facts.dialect.is_mariadb:
        return "read_only" in facts.guards
    is_lasting = facts.persisted_guard == "ON" or not facts.dialect.supports_set_persist
    return "super_read_only" in facts.guards and is_lasting


def _needs_change_source(channel: ClassifiedReplicationChannel, wish: InstanceAddOptions) -> bool:
    """Tell whether a replication channel needs a CHANGE REPLICATION SOURCE.

    That is the case if the channel does not connect to the relay, fails to connect, does not use GTIDs, or has another
    address or other TLS settings than the operator asked for.
    """
    if channel.origin is not ChannelOrigin.RELAY or wish.needs_node or wish.needs_login:
        return True
    link = channel.replica_status
    is_broken = link.receives != "Yes" and bool(link.receive_error)
    is_elsewhere = bool(wish.relay_addresses) and link.address not in map(str, wish.relay_addresses)
    has_other_tls = not wish.tls_settings.items() <= link.tls.items()
    return is_broken or is_elsewhere or has_other_tls or not link.is_by_gtid


def _format_channel_names(channels: Sequence[ClassifiedReplicationChannel]) -> str:
    return " and ".join(f"its {each.label}" for each in channels)


def _list_operator_notes(survey: AttachInspection, channel: ClassifiedReplicationChannel | None) -> Iterator[str]:
    address = survey.server_state.address
    for other in (each for each in survey.replication_channels if each.origin is ChannelOrigin.UNKNOWN):
        yield (
            f"the {other.label} of {address} has received nothing so far, so its source is unknown and it was left "
            "unchanged. Remove that replication channel if it leads to a server that has the source's transactions"
        )
    if channel is not None and channel.origin is ChannelOrigin.INDIRECT and not channel.upstreams:
        yield (
            f"{channel.replica_status.address} could not be queried. If it is an intermediate primary with a "
            f"replication delay or filters, configure the same on {address}, which bypasses it from now on"
        )
