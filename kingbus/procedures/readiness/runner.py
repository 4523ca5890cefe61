"""Implements `kingbus doctor --as USER`: inspects the registered database servers of a channel, and
judges whether they are ready for relaying, semi-sync, failover and undo. This module changes no
server.
"""

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import dataclass, field
from typing import Final

from kingbus.api_types import InstanceData
from kingbus.errors import KingbusError
from kingbus.procedures.member import Member
from kingbus.procedures.readiness import server_rules, site_rules
from kingbus.procedures.readiness.inspection import inspect
from kingbus.procedures.readiness.remedies import Remedies, collect_server_fixes
from kingbus.procedures.readiness.shortfalls import (
    Shortfall,
    Step,
    StepVerdict,
    judge_readiness_by_step,
    obstacles,
)
from kingbus.procedures.shared import sightings
from kingbus.procedures.shared.relay import relay_state
from kingbus.servers.look import look
from kingbus.servers.server import Account
from kingbus.servers.server_info import GTID, POSITION_MODE
from kingbus.state.instances import ROLE_SOURCE

PARALLEL_INSPECTIONS: Final = 8
COMPARE_SECONDS_MAX: Final = 60.0


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerReadiness:
    """The result of `kingbus doctor` for one registered database server. `version` is empty if the
    server could not be read.
    """

    address: str
    role: str
    is_candidate: bool
    version: str
    shortfalls: Sequence[Shortfall]
    remedies: Remedies = field(default_factory=Remedies)


@dataclass(frozen=True, slots=True, kw_only=True)
class Readiness:
    """The readiness of one channel. `shortfalls` are the relay's own unmet requirements, as opposed
    to those of the `servers`.
    """

    channel: str
    steps: Sequence[StepVerdict]
    shortfalls: Sequence[Shortfall] = ()
    servers: Sequence[ServerReadiness] = ()

    @property
    def has_obstacles(self) -> bool:
        """Whether `kingbus doctor` has found a blocking problem for any feature or on any server. A
        replica that cannot be promoted counts even if another replica can.
        """
        is_ready = all(each.is_ready for each in self.steps)
        return not is_ready or any(obstacles(each.shortfalls) for each in self.servers)


def describe_uncheckable_channel(channel: str, reason: str, action: str = "") -> Readiness:
    """Build the `kingbus doctor` result for a channel whose servers cannot be checked at all."""
    shortfalls = [Shortfall(step=Step.RELAY, text=reason, action=action)]
    return Readiness(
        channel=channel,
        steps=judge_readiness_by_step(shortfalls, (), {}, {}),
        shortfalls=shortfalls,
    )


def report_crash_evidence(member: Member, channel: str, account: Account, address: str) -> None:
    """Report to the relay whether a restarted server had crashed, which the relay's own account may
    be unable to see.

    Otherwise a restart that `kingbus doctor` itself advised would leave the server marked as
    possibly crashed. If the report fails, the mark stays and is listed as an obstacle.
    """
    with suppress(KingbusError), closing(account.at(address, login_seconds=5.0)) as server:
        sightings.report_server_start(member, channel, server, look(server))


def check_channel(member: Member, channel: str, account: Account, *, outage: str = "") -> Readiness:
    """Inspect one channel's relay and servers, and judge their readiness. This function blocks, and
    raises AdminApiError.

    `outage` says why the cluster as a whole is not working, or is empty.
    """
    api = member.api
    status = api.get_binlog_syncer_status(channel=channel)
    listeners = api.get_binlog_server_nodes(channel=channel)
    rows = api.get_instances(channel=channel, compare=True, seconds=COMPARE_SECONDS_MAX)
    relay = relay_state(status, listeners["nodes"], to="")
    if restarted := [row["address"] for row in rows if row.get("is_unexamined")]:
        for address in restarted:
            report_crash_evidence(member, channel, account, address)
        rows = api.get_instances(channel=channel, compare=True, seconds=COMPARE_SECONDS_MAX)
    is_by_position = bool(listeners.get("by_position"))

    def check_server(row: InstanceData) -> ServerReadiness:
        address, is_source = row["address"], row["role"] == ROLE_SOURCE
        is_candidate = row["may_promote"] and not is_source
        mode = POSITION_MODE if is_by_position else GTID
        try:
            found = inspect(account, address, relay_user=status["mysql_user"], mode=mode)
        except KingbusError as error:
            version, remedies = "", Remedies()
            shortfalls = [
                Shortfall(
                    step=Step.RELAY if is_source else Step.FAILOVER,
                    text=f"the server could not be checked as {account.user}: {error}",
                    action=error.hint,
                )
            ]
        else:
            if is_source:
                shortfalls = server_rules.list_unmet_source_requirements(found, row, status)
            elif is_candidate:
                shortfalls = server_rules.list_unmet_candidate_needs(
                    found, row, relay.own | relay.upstream
                )
            else:
                shortfalls = server_rules.list_plain_replica_advice(found)
            version, remedies = found.facts.version, collect_server_fixes(found, shortfalls)
        return ServerReadiness(
            address=address,
            role=row["role"],
            is_candidate=is_candidate,
            version=version,
            shortfalls=shortfalls,
            remedies=remedies,
        )

    with ThreadPoolExecutor(PARALLEL_INSPECTIONS) as threads:
        servers = list(
            threads.map(check_server, sorted(rows, key=lambda e: e["role"] != ROLE_SOURCE))
        )
    sources = [each for each in servers if each.role == ROLE_SOURCE]
    of_source = [shortfall for each in sources for shortfall in each.shortfalls]
    candidates = {each.address: each.shortfalls for each in servers if each.is_candidate}
    of_site = [
        each
        for each in site_rules.list_unmet_relay_requirements(
            status, has_candidates=bool(candidates), is_by_position=is_by_position
        )
        if all(each.text != other.text for other in of_source)
    ]
    if outage:
        of_site.insert(0, Shortfall(step=Step.RELAY, text=outage))
    if not sources:
        of_site.append(
            Shortfall(
                step=Step.RELAY, text="no server is recorded as the source of this channel yet"
            )
        )
    steps = judge_readiness_by_step(
        of_site, of_source, candidates, site_rules.describe_feature_usage(status, account.user)
    )
    return Readiness(channel=channel, steps=steps, shortfalls=of_site, servers=servers)
