"""Holds the observed state of the relay and the database servers while a replica is promoted to source, and answers
questions about that state. This module does no I/O.
"""

import math
from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum, auto

from kingbus.failover.fitness import channel_connects_to
from kingbus.failover.shared.observations import OldSourceState, RelayState, is_temporary_kingbus_channel
from kingbus.failover.shared.rights import may_set_variables
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.replica_status import ReplicaStatus
from kingbus.mysql.servers.semi_sync import (
    LOSSLESS_SEMI_SYNC_SETTINGS,
    SAFE_TIMEOUT_SECONDS_MIN,
    would_block_commits_for_seconds,
)
from kingbus.relay.source.choice.ranking import PromotionAssessment
from kingbus.relay.state.hosting import RELAY_USER


class PromotionStepKind(Enum):
    INSTALL = auto()
    APPLY = auto()
    START = auto()
    ATTACH = auto()
    RELEASE = auto()
    FENCE = auto()
    EXPEL = auto()
    CUT = auto()
    SEMI_SYNC = auto()
    CHANGE = auto()
    DETACH = auto()
    OPEN = auto()
    WAIT = auto()
    DONE = auto()


@dataclass(frozen=True, slots=True, kw_only=True)
class PromotionObservations:
    """The observed state of the relay and the database servers, from which the promotion of a replica decides its next
    step.

    `new` is the replica being promoted, and `old` is the relay's source before the switch. `upstreams` are other
    primaries from which the replica was replicating when the run began. `done` holds the steps that this run has taken,
    each with the name of its channel or server, or "". `is_candidate_stalled` means that the replica has neither
    received nor applied anything for some time. `is_late` means that half of the timeout has passed.
    """

    relay: RelayState
    verdict: PromotionAssessment
    old: OldSourceState
    new: DatabaseServerFacts
    upstreams: tuple[OldSourceState, ...] = ()
    accepts_data_loss: bool = False
    done: frozenset[tuple[PromotionStepKind, str]] = frozenset()
    is_candidate_stalled: bool = False
    is_late: bool = False
    seconds_left: float = math.inf
    applied_transactions_per_second: float = math.inf
    """How many transactions per second the replica being promoted has recently applied."""
    is_falling_behind: bool = False
    is_cut_off: bool = False
    """Whether the cluster has recorded that the old source became unreachable while semi-sync ensured that the relay
    had all its confirmed commits.
    """
    by_guard: bool = False
    may_have_lacked_semi_sync: bool = False
    """Whether the old source has restarted and may have run without semi-sync for a while."""
    candidate_row_loss_reason: str = ""
    """Why the replica being promoted may have missing or wrong rows, for example after a crash, or "" if there is no
    such suspicion.
    """
    may_old_source_lack_rows: bool = False
    abandons: bool = False
    """Whether this promotion replaces a half-promoted server: an earlier promotion made that server the relay's source,
    but failed to make it writable.
    """


def is_candidate_already_promoted(observed: PromotionObservations) -> bool:
    """Return whether the server being promoted already acts as the source, so that applications may be writing to it:
    the relay has switched to it, it is writable, and it no longer replicates.
    """
    return observed.relay.is_changed and not observed.new.guards and not list_relay_or_source_channels(observed)


def can_skip_fencing_old_source(observed: PromotionObservations) -> bool:
    """Return whether the promotion may skip making the old source read-only, because that server was never made
    writable or no longer exists.
    """
    is_gone = observed.old.is_login_denied and observed.relay.status != "running"
    return observed.is_cut_off and (observed.abandons or is_gone)


def may_have_lacked_semi_sync(old: DatabaseServerFacts, *, verified_start: int | None, by_guard: bool) -> bool:
    """Tell whether a source may have restarted, and confirmed commits before semi-sync was on.

    Without a recorded start a restart is unknown, and a guard leaves the decision to an operator.
    """
    may_have_restarted = by_guard if verified_start is None else verified_start != old.started
    return may_have_restarted and old.may_have_toggled_semi_sync


def has_old_source_lost_its_data(relay: RelayState, old: DatabaseServerFacts) -> bool:
    """Return whether an old source that was unreachable has come back without its data: the server is empty or is
    loading a dump, and lacks transactions that the relay has.
    """
    if old.semi_sync is not None and old.semi_sync.waiting:
        # A server with commits that wait for semi-sync has not lost its data. It only seems to lack GTIDs because those
        # commits have not finished.
        return False
    is_new = bool(old.loading) or not old.executed.subtract(old.purged)
    return is_new and not old.links and bool(old.missing_gtids(relay.required_gtids))


def are_old_source_only_commits_unacked(observed: PromotionObservations) -> bool:
    """Return whether the transactions that only the old source has were never confirmed to clients, so that a failover
    may discard them.

    This holds if the relay lost its connection to the old source, and those commits are still waiting for the relay's
    semi-sync acknowledgement.
    """
    if observed.may_have_lacked_semi_sync:
        return False
    semi_sync = observed.old.state.semi_sync if observed.old.state is not None else None
    is_drained = observed.relay.status == "running" and not observed.relay.is_changed
    return observed.is_cut_off and not is_drained and semi_sync is not None and semi_sync.makes_commits_wait_for_ack


def is_read_only_by_provider(observed: PromotionObservations, server: DatabaseServerFacts) -> bool:
    """Return whether the relay has left a managed server that is read-only. Its settings offer no stricter fence."""
    relay = observed.relay
    may_be_managed = server.is_managed or (relay.user == RELAY_USER and not relay.has_option_files)
    return may_be_managed and relay.is_changed and bool(server.guards) and not may_set_variables(server)


def is_old_source_fenced(observed: PromotionObservations, old: OldSourceState) -> bool:
    if old.state is None:
        return False
    if is_read_only_by_provider(observed, old.state):
        return True
    if not old.state.dialect.is_mariadb:
        return "super_read_only" in old.state.guards
    # On MariaDB, read_only does not stop administrators, so the old source must also be under a global read lock. A
    # server that is already a replica is exempt, because the lock would block its SQL thread.
    is_replica = (observed.relay.is_changed or old is not observed.old) and bool(old.state.links)
    return "read_only" in old.state.guards and (old.holds_global_read_lock or is_replica)


def semi_sync_settings_for_candidate(observed: PromotionObservations) -> Mapping[str, str] | None:
    """Return the semi-sync settings to apply to the replica being promoted, which are the old source's settings as far
    as they are known.

    Return None to leave semi-sync unchanged, for example if the relay sends no acknowledgements, so that commits would
    wait in vain.
    """
    if not observed.relay.asks_for_semi_sync:
        return None
    known = (
        []
        if observed.relay.former_source_semi_sync_settings is None
        else [observed.relay.former_source_semi_sync_settings]
    )
    if observed.is_cut_off:
        # The old source was lost while semi-sync protected its commits. Use its semi-sync settings from that time,
        # because a restart may have weakened its current settings.
        # An automatic failover replaces only a source whose semi-sync wait could not time out.
        if observed.by_guard:
            known = [each for each in known if would_block_commits_for_seconds(each, SAFE_TIMEOUT_SECONDS_MIN)]
        return next((each for each in known if each.get("enabled") == "ON"), LOSSLESS_SEMI_SYNC_SETTINGS)
    if (old := observed.old.state) is not None:
        known.insert(0, {} if old.semi_sync is None else old.semi_sync.settings)
    if not known:
        return {}
    return next((settings for settings in known if settings.get("enabled") == "ON"), None)


def list_channels_to_other_primaries(relay: RelayState, new: DatabaseServerFacts) -> tuple[ReplicaStatus, ...]:
    """Return the replication channels over which the server being promoted replicates from a primary other than the
    relay's source. The promotion must make those primaries read-only too.

    A channel to an unknown server counts only if it is the server's only channel; otherwise it is assumed to carry
    unrelated data. An earlier run of the promotion removes all channels except the unrelated ones. So once the relay
    has switched to this server, only its default channel can count, and not even that one if the server has replaced
    another source and is writable.
    """
    links = [link for link in new.links if not _is_channel_to_relay(relay, link)]
    if listed := [link for link in links if channel_connects_to(link, relay.upstream)]:
        return tuple(link for link in listed if not channel_connects_to(link, old_source_address_and_uuid(relay)))
    if len(new.links) != 1 or not links:
        return ()
    may_be_left = relay.is_changed and (links[0].name or (relay.old_source_address and not new.guards))
    return () if may_be_left else (links[0],)


def list_channels_of_unclear_origin(observed: PromotionObservations) -> tuple[ReplicaStatus, ...]:
    """Return the replication channels of the server being promoted that might lead either to its primary or to an
    unrelated source.

    This is unclear only if none of the server's channels leads to the relay or to a known source.
    """
    if list_relay_or_source_channels(observed) or any(kind is PromotionStepKind.DETACH for kind, _ in observed.done):
        return ()
    is_promoted = is_candidate_already_promoted(observed) and bool(observed.relay.old_source_address)
    return tuple(link for link in observed.new.links if not (is_promoted and link.name))


def old_source_address_and_uuid(relay: RelayState) -> frozenset[str]:
    return frozenset((relay.old_source_address, relay.former_source_uuid)) - {""}


def _is_channel_to_relay(relay: RelayState, link: ReplicaStatus) -> bool:
    return is_temporary_kingbus_channel(link) or channel_connects_to(link, relay.own)


def list_channels_to_relay(observed: PromotionObservations) -> tuple[ReplicaStatus, ...]:
    return tuple(link for link in observed.new.links if _is_channel_to_relay(observed.relay, link))


def candidate_tls_settings(observed: PromotionObservations) -> Mapping[str, str]:
    """Return the TLS settings of the replication channel through which the replica being promoted connects to the
    relay, or an empty mapping.
    """
    return next(
        (link.tls for link in sorted(list_channels_to_relay(observed), key=is_temporary_kingbus_channel) if link.tls),
        {},
    )


def list_channels_to_server(observed: PromotionObservations, old: OldSourceState) -> tuple[ReplicaStatus, ...]:
    return tuple(link for link in observed.new.links if link.address == old.address)


def list_channels_to_sources(observed: PromotionObservations) -> tuple[ReplicaStatus, ...]:
    relayed = list_channels_to_relay(observed)
    upstream = observed.relay.upstream | {old.address for old in observed.upstreams}
    return tuple(link for link in observed.new.links if link not in relayed and channel_connects_to(link, upstream))


def list_relay_or_source_channels(observed: PromotionObservations) -> tuple[ReplicaStatus, ...]:
    return (*list_channels_to_relay(observed), *list_channels_to_sources(observed))


def list_unrelated_channels(observed: PromotionObservations) -> tuple[ReplicaStatus, ...]:
    """Return the replication channels of the replica being promoted that connect neither to the relay nor to one of the
    relay's sources. A promotion leaves these channels unchanged.
    """
    ours = list_relay_or_source_channels(observed)
    return tuple(link for link in observed.new.links if link not in ours)
