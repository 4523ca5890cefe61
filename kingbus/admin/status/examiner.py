"""Examines the cluster's health from this node, for the web page, the journal and the metrics.

Other members are queried only on demand, every wait has a timeout, and no leader is needed.
"""

import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final, cast

import trio

from kingbus.admin.channels.source_status import SourceStatus as Sources
from kingbus.admin.health.checks.examination import find_problems
from kingbus.admin.health.checks.failed_requests import check_failed_api_requests
from kingbus.admin.health.checks.finding import Finding
from kingbus.admin.health.report import AdminPortProbes, ClusterHealthReport, SourceStatus, merge_newer_member_states
from kingbus.admin.health.verdict import ClusterHealthVerdict, derive_cluster_verdict
from kingbus.admin.members import models as members_models
from kingbus.admin.status.cluster_status import ClusterStatusCollector
from kingbus.admin.status.node_health import StatusAdditions
from kingbus.base.api_types import ArchiveData, ClusterMemberData, ClusterStatusData, NodeStatusData, ServerStatusData
from kingbus.base.errors import KingbusError
from kingbus.base.texts import describe_json_error

CLUSTER_STATUS_PATH: Final = "/cluster/status"
HEALTH_CACHE_SECONDS: Final = 0.5
LEADER_QUERY_SECONDS_MAX: Final = 2.0
ARCHIVE_STATUS_CACHE_SECONDS: Final = 15.0
"""How long the health checks cache the status of the binlog archive. The staleness is harmless, because archiving is
reported as late only after ten minutes.
"""

AdminPortProber = Callable[[Sequence[ClusterMemberData]], AdminPortProbes]


@dataclass(frozen=True, slots=True, kw_only=True)
class HealthCheckResult:
    """The result of one health check of the cluster: the collected status data (`report`), the problems found in it
    (`findings`), and the overall verdict.

    Unlike the report of `kingbus status`, this report has only the name under `node`, and nothing under `server` and
    `channels`.
    """

    report: ClusterHealthReport
    findings: Sequence[Finding]
    verdict: ClusterHealthVerdict


@dataclass(eq=False, repr=False, kw_only=True)
class ClusterHealthChecker:
    """Runs the health checks for the whole cluster, and caches the result briefly.

    `channels` returns the names of the replication channels. `ask_ports` is a blocking function that probes the admin
    API ports of nodes that appear to be down.
    """

    name: str
    members: Callable[[], Sequence[members_models.ClusterMemberData]]
    channels: Callable[[], Iterable[str]]
    status: ClusterStatusCollector
    sources: Sources
    added: StatusAdditions
    ask_ports: AdminPortProber
    _asking: trio.Lock = field(default_factory=trio.Lock, init=False)
    _last: HealthCheckResult | None = field(default=None, init=False)
    _last_at: float = field(default=float("-inf"), init=False)
    _archive: ArchiveData | None = field(default=None, init=False)
    _archive_at: float = field(default=float("-inf"), init=False)

    async def examine(self) -> HealthCheckResult:
        """Check the cluster's health. Callers that arrive at about the same time share one result."""
        async with self._asking:
            if self._last is None or trio.current_time() - self._last_at >= HEALTH_CACHE_SECONDS:
                self._last = await self._run_health_checks()
                self._last_at = trio.current_time()
            return self._last

    async def archive(self) -> ArchiveData | None:
        """Return the status of the binlog archive, refreshing it if the cached value is older than
        `ARCHIVE_STATUS_CACHE_SECONDS`.
        """
        await self._refresh_archive_status()
        return self._archive

    async def _run_health_checks(self) -> HealthCheckResult:
        sources: dict[str, SourceStatus] = {
            name: {"status": None, "error": "no leader answers"} for name in self.channels()
        }
        probes = AdminPortProbes({}, {})

        async def ask_leader(channel: str) -> None:
            with trio.move_on_after(LEADER_QUERY_SECONDS_MAX):
                try:
                    found = await self.sources.receiver(channel, wait=False)
                except KingbusError as error:
                    sources[channel] = {"status": None, "error": str(error)}
                else:
                    sources[channel] = cast("SourceStatus", found)

        async def ask_ports() -> None:
            nonlocal probes
            if not all(each["isUp"] for each in self._member_list_as_json()):
                with trio.move_on_after(LEADER_QUERY_SECONDS_MAX):
                    ask, members = self.ask_ports, self._member_list_as_json()
                    probes = await trio.to_thread.run_sync(ask, members, abandon_on_cancel=True)

        async with trio.open_nursery() as nursery:
            for name in sources:
                nursery.start_soon(ask_leader, name)
            nursery.start_soon(self._refresh_archive_status)
            nursery.start_soon(ask_ports)
            answers = await self.status.ask()
        members = self._member_list_as_json()

        def judge() -> HealthCheckResult:
            status = cast("ClusterStatusData", answers.model_dump(by_alias=True))
            report: ClusterHealthReport = {
                # The report keys `node`, `server` and `channels` describe a single node. Leave them almost empty,
                # because the health checks use them only as a fallback for a missing `cluster_status`.
                "node": cast("NodeStatusData", {"name": self.name}),
                "server": cast("ServerStatusData", {}),
                "channels": [],
                "cluster": merge_newer_member_states(status, members),
                "cluster_status": status,
                "archive": self._archive,
                "source": sources[""],
                "named_sources": {name: each for name, each in sources.items() if name},
                "failed": {},
                "admin_ports": probes.ports,
                "clock_differences": probes.clock_differences,
            }
            try:
                findings = find_problems(report, time.time())
            except (LookupError, TypeError, ValueError) as error:
                # Report a malformed answer from another node as a failed request, so that it cannot crash this node.
                findings = list(
                    check_failed_api_requests({**report, "failed": {CLUSTER_STATUS_PATH: describe_json_error(error)}})
                )
            verdict = derive_cluster_verdict(report["cluster"], findings)
            return HealthCheckResult(report=report, findings=findings, verdict=verdict)

        return await trio.to_thread.run_sync(judge)

    def _member_list_as_json(self) -> list[ClusterMemberData]:
        members = self.members()
        return [cast("ClusterMemberData", each.model_dump(by_alias=True)) for each in members]

    async def _refresh_archive_status(self) -> None:
        if self.added.read_archive and trio.current_time() - self._archive_at >= ARCHIVE_STATUS_CACHE_SECONDS:
            status = await self.added.read_archive()
            self._archive = None if status is None else cast("ArchiveData", status.model_dump())
            self._archive_at = trio.current_time()
