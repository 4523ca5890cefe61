"""Implements `kingbus doctor --as USER`: inspects the registered database servers of a channel, and judges whether they
are ready for relaying, semi-sync, failover and undo. This module changes no server.
"""

import threading
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

from kingbus.admin.health.table import is_managed
from kingbus.base.api_types import InstanceData
from kingbus.base.errors import KingbusError
from kingbus.failover.app_accounts.survey import find_warning
from kingbus.failover.readiness import server_rules, site_rules
from kingbus.failover.readiness.candidates import Disputed, find_settings_warning
from kingbus.failover.readiness.inspection import inspect_server
from kingbus.failover.readiness.server_rules import ServerFixes, collect_server_fixes, split_off_unknown
from kingbus.failover.readiness.shortfalls import (
    CheckedFeature,
    FeatureVerdict,
    UnmetRequirement,
    judge_readiness_by_feature,
    select_blocking_requirements,
)
from kingbus.failover.shared import relay_accounts
from kingbus.failover.shared.member import ClusterConnection
from kingbus.failover.shared.relay import relay_state, report_omissions, report_server_start
from kingbus.failover.shared.setup_site import has_option_files
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.read_facts import look
from kingbus.mysql.servers.server import OperatorAccount
from kingbus.mysql.servers.server_info import FILE_POSITION_MODE, GTID_MODE
from kingbus.relay.state.instances import ROLE_SOURCE

PARALLEL_SERVER_INSPECTIONS_MAX: Final = 8
COMPARE_SECONDS_MAX: Final = 60.0


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerReadiness:
    """The result of `kingbus doctor` for one registered database server. `version` is empty if the server could not be
    read.
    """

    address: str
    role: str
    is_failover_candidate: bool
    version: str
    unmet_requirements: Sequence[UnmetRequirement]
    suggested_fixes: ServerFixes = field(default_factory=ServerFixes)
    start_notes: Sequence[str] = ()
    """What is unknown or pending until the server's next start."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ChannelReadiness:
    """The result of `kingbus doctor` for one replication channel: a verdict for each feature, the relay's own problems
    in `unmet_requirements`, and each database server's result in `servers`.
    """

    channel: str
    feature_verdicts: Sequence[FeatureVerdict]
    unmet_requirements: Sequence[UnmetRequirement] = ()
    servers: Sequence[ServerReadiness] = ()

    @property
    def has_blocking_problems(self) -> bool:
        """Whether `kingbus doctor` has found a blocking problem for any feature or on any server. A replica that cannot
        be promoted counts even if another replica can.
        """
        is_ready = all(each.is_ready for each in self.feature_verdicts if each.is_available)
        return not is_ready or any(select_blocking_requirements(each.unmet_requirements) for each in self.servers)


def readiness_of_uncheckable_channel(channel: str, reason: str, action: str = "") -> ChannelReadiness:
    """Build the `kingbus doctor` result for a channel whose servers cannot be checked at all."""
    shortfalls = [UnmetRequirement(feature=CheckedFeature.RELAY, text=reason, action=action)]
    return ChannelReadiness(
        channel=channel,
        feature_verdicts=judge_readiness_by_feature(shortfalls, (), {}, {}),
        unmet_requirements=shortfalls,
    )


def report_whether_server_crashed(
    member: ClusterConnection, channel: str, account: OperatorAccount, address: str
) -> None:
    """Log in to a restarted database server as the operator, and tell the relay whether the restart followed a crash.
    The relay's own MySQL account may lack the privilege to find out.

    Without this report, even a clean restart would leave the server marked as possibly crashed. Errors are ignored; the
    mark then stays and `kingbus doctor` lists it.
    """
    with suppress(KingbusError), closing(account.create_server_connection(address, login_seconds=5.0)) as server:
        report_server_start(member, channel, server, look(server))


def _record_omissions(
    member: ClusterConnection, channel: str, account: OperatorAccount, facts: DatabaseServerFacts
) -> list[UnmetRequirement]:
    """Tell the cluster of a replica's filters, and return a requirement if that has failed."""
    try:
        # The connection logs in only if the cluster asks for the server's binlog files.
        with closing(account.create_server_connection(facts.address, login_seconds=5.0)) as server:
            report_omissions(member, channel, server, facts)
    except KingbusError as error:
        return [
            UnmetRequirement(
                feature=CheckedFeature.FAILOVER,
                text=f"the server leaves out changes of the source, and could not be marked as suspect: {error}",
                action="repeat this command with a token that has the role operate",
                is_only_recommendation=True,
            )
        ]
    return []


def _with_differences(
    account: OperatorAccount, source: str, relay_user: str, disputed: Disputed, server: ServerReadiness
) -> ServerReadiness:
    """Add what a candidate lacks of the source's accounts and settings, which may be intended."""
    if not (server.is_failover_candidate and server.version):
        return server
    found = (
        None
        if server.address == disputed.holder_of_accounts
        else find_warning(account, source, server.address, relay_user=relay_user),
        find_settings_warning(account, source, server.address, disputed),
    )
    advice = [
        UnmetRequirement(feature=CheckedFeature.FAILOVER, text=e.text, action=e.action, is_only_recommendation=True)
        for e in found
        if e
    ]
    return replace(server, unmet_requirements=[*server.unmet_requirements, *advice])


def assess_channel_readiness(
    member: ClusterConnection,
    channel: str,
    account: OperatorAccount,
    *,
    outage: str = "",
    compares_candidates: bool = True,
) -> ChannelReadiness:
    """Run the checks of `kingbus doctor` on the relay and all registered database servers of one replication channel.
    This function blocks, and raises AdminApiError.

    `outage` says why the kingbus cluster as a whole is not working, or is empty.
    """
    api = member.api
    status = api.get_binlog_syncer_status(channel=channel)
    listeners = api.get_binlog_server_nodes(channel=channel)
    rows = api.get_instances(channel=channel, compare=True, seconds=COMPARE_SECONDS_MAX)
    relay = relay_state(status, listeners["nodes"], to="")
    if restarted := [row["address"] for row in rows if row.get("is_unexamined")]:
        for address in restarted:
            report_whether_server_crashed(member, channel, account, address)
        rows = api.get_instances(channel=channel, compare=True, seconds=COMPARE_SECONDS_MAX)
    is_by_position = bool(listeners.get("by_position"))
    is_source_sound = status["status"] == "running" and not any(
        row["role"] == ROLE_SOURCE and (row.get("suspect") or row.get("is_unexamined")) for row in rows
    )
    api_lock = threading.Lock()
    unavailable: dict[CheckedFeature, str] = {}

    def check_server(row: InstanceData) -> ServerReadiness:
        address, is_source = row["address"], row["role"] == ROLE_SOURCE
        is_candidate = row["may_promote"] and not is_source
        mode = FILE_POSITION_MODE if is_by_position else GTID_MODE
        unknown: list[str] = []
        try:
            found = inspect_server(account, address, relay_user=status["mysql_user"], mode=mode)
            if is_source or is_candidate:
                with api_lock:
                    used = relay_accounts.keep_used_accounts(member, channel, address, found.relay_account_grants)
                found = replace(found, relay_account_grants=used)
        except KingbusError as error:
            version, remedies = "", ServerFixes()
            shortfalls = [
                UnmetRequirement(
                    feature=CheckedFeature.RELAY if is_source else CheckedFeature.FAILOVER,
                    text=f"the server could not be checked as {account.user}: {error}",
                    is_only_recommendation=CheckedFeature.FAILOVER in unavailable and not is_candidate,
                    action=error.hint,
                )
            ]
        else:
            if is_source:
                unavailable.update(site_rules.find_unavailable_features(found, status, is_by_position=is_by_position))
                shortfalls = server_rules.list_unmet_source_requirements(found, row, status, unavailable)
            elif is_candidate:
                shortfalls = server_rules.list_unmet_candidate_requirements(
                    found, row, relay.own | relay.upstream, is_source_sound=is_source_sound
                )
            else:
                shortfalls = server_rules.list_non_candidate_replica_advice(found)
            if not is_source:
                with api_lock:
                    unrecorded = _record_omissions(member, channel, account, found.server_state)
                shortfalls = [*shortfalls, *unrecorded]
            is_run_by_provider = site_rules.is_run_by_provider(
                found, is_managed_source=is_source and is_managed(status)
            )
            # A candidate of one's own can still be promoted by hand.
            if is_run_by_provider or not is_candidate:
                shortfalls = site_rules.omit_unavailable(shortfalls, unavailable)
            if is_run_by_provider:
                shortfalls = list(site_rules.omit_forbidden_fixes(shortfalls))
            elif has_option_files(status):
                shortfalls, unknown = split_off_unknown(found, shortfalls)
            version, remedies = found.server_state.version, collect_server_fixes(found, shortfalls)
        return ServerReadiness(
            address=address,
            role=row["role"],
            is_failover_candidate=is_candidate,
            version=version,
            unmet_requirements=shortfalls,
            suggested_fixes=remedies,
            start_notes=unknown,
        )

    with ThreadPoolExecutor(PARALLEL_SERVER_INSPECTIONS_MAX) as threads:
        # The source decides which features are available, so the other servers are judged after it.
        sources = [check_server(row) for row in rows if row["role"] == ROLE_SOURCE]
        servers = [*sources, *threads.map(check_server, [row for row in rows if row["role"] != ROLE_SOURCE])]
        if compares_candidates and sources and sources[0].version:
            advise = partial(
                _with_differences, account, sources[0].address, status["mysql_user"], Disputed.from_status(status)
            )
            servers = list(threads.map(advise, servers))
    of_source = [shortfall for each in sources for shortfall in each.unmet_requirements]
    candidates = {each.address: each.unmet_requirements for each in servers if each.is_failover_candidate}
    of_site = [
        each
        for each in site_rules.list_unmet_relay_requirements(
            status, has_candidates=bool(candidates), is_by_position=is_by_position
        )
        if each.feature not in unavailable and all(each.text != other.text for other in of_source)
    ]
    if outage:
        of_site.insert(0, UnmetRequirement(feature=CheckedFeature.RELAY, text=outage))
    if not sources:
        of_site.append(
            UnmetRequirement(
                feature=CheckedFeature.RELAY, text="no server is recorded as the source of this channel yet"
            )
        )
    steps = judge_readiness_by_feature(
        of_site, of_source, candidates, site_rules.describe_feature_usage(status, account.user), unavailable
    )
    return ChannelReadiness(channel=channel, feature_verdicts=steps, unmet_requirements=of_site, servers=servers)
