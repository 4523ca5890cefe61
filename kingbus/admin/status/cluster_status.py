"""The status of the whole cluster: every member's report about itself and its replicas.

The node that receives the request calls all others. Members that do not answer in time are listed with the reason and
what is known about them. No leader is needed.
"""

import contextlib
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

import trio
from pydantic import ValidationError

from kingbus.admin.api import schema
from kingbus.admin.channels.channel import Channel
from kingbus.admin.channels.models import REPLICAS_MAX, ReplicaData, describe_replica
from kingbus.admin.common.operation import Route
from kingbus.admin.common.views import ProblemData, describe_problems
from kingbus.admin.health.source_effects import BLOCKING_SEMI_SYNC_TIMEOUT_SECONDS
from kingbus.admin.status.backlogs import BacklogMeter
from kingbus.admin.status.models import (
    ClusterReplicaData,
    ClusterStatusData,
    CopyData,
    MeasuresData,
    MemberStatusData,
    ProxyReport,
    describe_known_replica,
)
from kingbus.admin.status.node_health import NodeHealthCallbacks, StatusAdditions
from kingbus.admin.status.peer_notes import (
    PeerNote,
    find_clone,
    find_differing_keys,
    find_standstill,
    note_peers,
    refused_login_problems,
)
from kingbus.base.errors import KingbusError
from kingbus.base.inputs.addresses import Address
from kingbus.base.problems import Problem, ProblemCode, get_problem_kind
from kingbus.base.tasks import run_for_each
from kingbus.base.texts import escape_and_truncate
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.mysql.servers.identity import derive_server_identity
from kingbus.mysql.servers.semi_sync import would_block_commits_for_seconds
from kingbus.relay.accounts.roles import AdminApiRole
from kingbus.relay.replicas.attempts import ReplicaAttachAttempt, merge_latest_attempts
from kingbus.relay.state.relay_state import RelayState
from kingbus.relay.state.suspects import get_table_filter_user
from kingbus.transport.transport import Transport

if TYPE_CHECKING:
    from kingbus.relay.replicas.connections import ReplicaStatus
    from kingbus.relay.retention.purger import ReplicaPurgeForecast

_BACKLOG_UNKNOWN_PROBLEM: Final = Problem(
    code=ProblemCode.REQUEST_FAILED,
    text="this member's Raft log was not read in time, so it is unknown how far the other members are behind",
    action="check the disk of this member",
)
STATUS_RPC_METHOD: Final = "status"
EXIT_REPORT_RPC_METHOD: Final = "ended"
EXIT_REPORT_SECONDS_MAX: Final = 2.0
"""How long a node that is exiting with an error tries to tell the other nodes why."""
EXIT_REASON_CHARACTERS_MAX: Final = 500
STARVATION_RPC_METHOD: Final = "starved"
"""A starved node calls this at its peers every few seconds, because its status report may come too late."""
STARVATION_PROBLEM: Final = Problem(
    code=ProblemCode.MEMBER_STARVED,
    text="it is starved of CPU time, and mostly waits for a core",
    is_only_warning=True,
)
STARVATION_ENDED: Final = b"ended"
_STARVATION_NOTE_SECONDS: Final = 300.0
"""A badly starved node gets only some of its calls through."""
RESTART_DETECTION_DELAY_SECONDS: Final = 5.0
"""A node that reported its exit counts as restarted if a message from it arrives at least this long after
that report.
"""
STATUS_RPC_SECONDS_MAX: Final = 2.0
_SILENT_MEMBER_SECONDS_MAX: Final = 0.5
"""How long the status waits for a member that has been silent for seconds, in case it has just returned."""
CLOCK_SKEW_SECONDS_MAX: Final = 5.0
"""The largest difference between two nodes' clocks that causes no warning. The validity of certificates and the ages of
files depend on the clocks.
"""
STATUS_REPORT_BYTES_MAX: Final = 1_000_000
"""The size limit for the status report that one node sends to another. A call between nodes carries at most 1 MiB,
which is enough to list about 2000 replicas.
"""


class AttachedReplicaData(ReplicaData):
    """A replica that is connected to one node, in the status report which that node sends to other nodes.

    `seen_as` is the uuid under which the cluster tracks the replica across connections.
    """

    channel: str
    seen_as: str


class MemberAnswer(schema.Data):
    """The status report that one node sends to another about itself and its connected replicas.

    `started` is the node's start as Unix time, and `left_out` counts the replicas that did not fit into the report.
    """

    started: float
    version: str
    applied: int
    waiting_seconds: float = 0.0
    """For how many seconds the node has known of committed Raft log entries that it has not applied yet."""
    warnings: list[str]
    problems: Sequence[ProblemData] = ()
    replicas: list[AttachedReplicaData]
    left_out: int = 0
    measures: MeasuresData | None = None
    attempts: Sequence[ReplicaAttachAttempt] = ()
    copying: CopyData | None = None
    proxies: ProxyReport = ProxyReport()
    peers: Mapping[int, PeerNote] = {}
    shared_keys: Mapping[str, str] = {}
    """The digests of its values for the keys that must agree."""

    @property
    def may_stand_still(self) -> bool:
        """Whether this report already explains why the member takes no entries."""
        is_explained = any(get_problem_kind(each.code).explains_standstill for each in self.problems)
        return is_explained or self.copying is not None


@dataclass(eq=False, repr=False, kw_only=True)
class ClusterStatusCollector:
    """Builds the cluster-wide status by asking every node for a report about itself and its connected replicas.

    `channels` returns this node's replication channels by name. `seen` returns the replicas that have connected to any
    node, including those that are now disconnected.
    """

    TAG = "members"

    version: str
    node: RaftDriver
    transport: Transport
    channels: Callable[[], Mapping[str, Channel]]
    health: NodeHealthCallbacks
    backlogs: BacklogMeter
    seen: Callable[[], Sequence[ReplicaPurgeForecast]]
    added: StatusAdditions
    empty_members: set[int] = field(default_factory=set, init=False)
    """The members whose nodes wait on an empty data directory. The task that invites them keeps this current."""
    _started: float = field(default_factory=time.time, init=False)
    _ends: dict[int, tuple[float, str]] = field(default_factory=dict, init=False)
    """For each cluster member that has reported that its process is exiting, by member id: the time of the report and
    the reason.
    """
    _starved_until: dict[int, float] = field(default_factory=dict, init=False)

    async def handle_status_request(self, _caller: int, _body: bytes) -> bytes:
        """Answer another member's request for this member's status report."""
        return await trio.to_thread.run_sync(_encode_member_status_report, await self._build_own_report())

    async def handle_exit_report(self, caller: int, body: bytes) -> bytes:
        """Store the reason that another node sends when its process exits, so that the cluster's status can explain why
        that node is down.
        """
        reason = escape_and_truncate(body.decode(errors="replace"), EXIT_REASON_CHARACTERS_MAX)
        self._ends[caller] = trio.current_time(), reason
        return b""

    async def handle_starvation_note(self, caller: int, body: bytes) -> bytes:
        """Remember for a while that another node is starved, which explains why it may not answer."""
        self._starved_until[caller] = trio.current_time() + (
            0 if body == STARVATION_ENDED else _STARVATION_NOTE_SECONDS
        )
        return b""

    def _get_member_exit_reason(self, member_id: int) -> str:
        """Return the reason that a node sent when its process exited. Return an empty string if it sent none, or has
        restarted since.
        """
        ended_at, reason = self._ends.get(member_id, (0.0, ""))
        peer = self.node.status().peers.get(member_id)
        heard_at = peer.facts.last_contact if peer is not None and peer.facts is not None else None
        was_back = heard_at is not None and heard_at > ended_at + RESTART_DETECTION_DELAY_SECONDS
        return f"it has ended: {reason}" if reason and not was_back else ""

    async def _build_own_report(self) -> MemberAnswer:
        channels = self.channels()
        attached = [(name, each) for name, channel in channels.items() for each in channel.listener.replicas()]
        raised = [*self.health.problems(), *self.added.member_problems()]
        report = MemberAnswer(
            started=self._started,
            version=self.version,
            applied=self.node.status().applied,
            waiting_seconds=self.node.lag.now().seconds,
            warnings=[each.text for each in raised],
            problems=describe_problems(raised),
            replicas=[],
            measures=self.health.measures(),
            copying=self.health.get_data_copy_progress(),
            attempts=merge_latest_attempts(self.health.get_replica_login_attempts()),
            proxies=self.added.report_proxies(),
            peers=note_peers(self.node.status(), trio.current_time()),
            shared_keys=self.health.get_shared_keys(),
        )
        replicas = await trio.to_thread.run_sync(_describe_attached_replicas, attached)
        return report.model_copy(update={"replicas": replicas})

    @Route(
        "GET",
        "/cluster/status",
        name="cluster_status",
        role=AdminApiRole.READ,
        summary="All members and replicas, as reported by all members",
        has_large_reply=True,
    )
    async def ask(self) -> ClusterStatusData:
        """Query all members concurrently, and combine their reports."""
        own, asked_at = self.node.status().member_id, trio.current_time()
        answers: dict[int, MemberAnswer | str] = {own: await self._build_own_report()}
        answers |= await run_for_each(
            (each.id for each in self.node.cluster if each.id != own), self._fetch_member_report
        )
        names = {each.relay.state.channel: name for name, each in self.channels().items()}
        seen = [
            (each, names[each.retention_need.channel]) for each in self.seen() if each.retention_need.channel in names
        ]
        members = self._build_member_statuses(answers)
        await self._fill_in_member_backlogs(members, answers, asked_at)
        named = {
            member.name: each
            for member in self.node.cluster
            for each in (answers.get(member.id),)
            if isinstance(each, MemberAnswer)
        }
        status = await trio.to_thread.run_sync(_combine_member_status_reports, members, named, seen, time.time())
        status.removed_members = len(self.node.cluster.removed)
        status.awaited_by = {
            name: address
            for name, channel in self.channels().items()
            if (address := _source_waiting_for_semi_sync_acks(channel.relay.state))
        }
        if self.added.describe_proxies is not None:
            status.proxies = await self.added.describe_proxies({name: each.proxies for name, each in named.items()})
        return status

    async def _fill_in_member_backlogs(
        self, members: Sequence[MemberStatusData], answers: Mapping[int, MemberAnswer | str], asked_at: float
    ) -> None:
        """Set `behind_bytes` and `behind_seconds` in each node's status: how much binary log the node had yet to apply,
        compared with the most up-to-date node.
        """
        reports = {
            schema.member_id_text(member_id): (each.applied, each.waiting_seconds)
            for member_id, each in answers.items()
            if isinstance(each, MemberAnswer)
        }
        indexes = sorted({applied for applied, _ in reports.values()})
        found = await self.backlogs.measure_backlogs_after(indexes) if len(indexes) > 1 else {}
        if found is None:
            found = {}
            own = schema.member_id_text(self.node.status().member_id)
            for member in members:
                if member.id == own:
                    member.warnings.append(_BACKLOG_UNKNOWN_PROBLEM.text)
                    member.problems.extend(describe_problems([_BACKLOG_UNKNOWN_PROBLEM]))
        since = found[indexes[-1]].size if indexes[-1] in found else 0
        passed = trio.current_time() - asked_at
        for member in members:
            if member.id not in reports:
                continue
            applied, waiting = reports[member.id]
            if applied == indexes[-1]:
                member.behind_bytes, member.behind_seconds = 0, 0
            elif applied in found:
                member.behind_bytes = max(0, found[applied].size - since)
                member.behind_seconds = int(max(waiting, found[applied].seconds - passed))
            elif waiting:
                member.behind_seconds = int(waiting)

    async def replica_addresses(self, channel: str) -> list[str]:
        """Return the host:port addresses that one channel's connected replicas have registered at any node, as possible
        failover candidates. Replicas that receive only some tables are omitted.
        """
        served = self.channels().get(channel)
        choice = served.relay.state.choice if served is not None else None
        found = set()
        for each in (await self.ask()).replicas:
            is_filtered = get_table_filter_user(choice, derive_server_identity(each.uuid, each.server_id))
            if each.channel == channel and each.port and not is_filtered:
                address = str(Address(host=each.host, port=each.port))
                # Skip an address that cannot be parsed, because a replica may report any text as its host.
                with contextlib.suppress(ValueError):
                    found.add(str(Address.parse(address)))
        return sorted(found)[:REPLICAS_MAX]

    async def _fetch_member_report(self, member_id: int) -> MemberAnswer | str:
        """Fetch another node's report about itself and its connected replicas. If that fails, return the reason as a
        string.
        """
        is_silent = self.node.status().is_peer_silent(member_id, trio.current_time())
        seconds = _SILENT_MEMBER_SECONDS_MAX if is_silent else STATUS_RPC_SECONDS_MAX
        try:
            reply = await self.transport.call(member_id, STATUS_RPC_METHOD, timeout=seconds, repeatable=True)
        except KingbusError as error:
            return self._get_member_exit_reason(member_id) or str(error)
        if reply.status != 200:
            return reply.message
        try:
            return await trio.to_thread.run_sync(MemberAnswer.model_validate_json, reply.body)
        except ValidationError:
            return "this member's status report is malformed"

    def _build_member_statuses(self, answers: Mapping[int, MemberAnswer | str]) -> list[MemberStatusData]:
        status, steady, now = self.node.status(), trio.current_time(), time.time()
        state = self.channels()[""].relay.state
        servers, announced = state.servers, state.members
        notes = {member_id: each.peers for member_id, each in answers.items() if isinstance(each, MemberAnswer)}
        found = []
        for member in sorted(self.node.cluster, key=lambda each: each.name):
            answer = answers.get(member.id, "this member has just joined, and was not asked for its status yet")
            report = answer if isinstance(answer, MemberAnswer) else None
            peer, server = status.peers.get(member.id), servers.get(member.id)
            link = peer.facts if peer is not None else None
            contact = link.last_contact if link is not None else None
            heard = None if contact is None else now - (steady - contact)
            role = "learner" if member.learner else "voter"
            attributes = announced.get(member.id)
            noticed = list(_find_clock_skew_problems(link.clock_difference_seconds, link.rtt_seconds) if link else ())
            noticed += find_clone(member, notes)
            if report is not None and not report.may_stand_still:
                noticed += find_standstill(member, notes, leader=self.node.cluster.get(status.leader_id))
            if report is not None and all(each.code != ProblemCode.MEMBER_STARVED for each in report.problems):
                self._starved_until.pop(member.id, None)
            if report is None and link and not link.is_down and steady < self._starved_until.get(member.id, steady):
                noticed.append(STARVATION_PROBLEM)
            problems = [*([] if report is None else report.problems), *describe_problems(noticed)]
            found.append(
                MemberStatusData(
                    id=schema.member_id_text(member.id),
                    name=member.name,
                    role="leader" if member.id == status.leader_id else role,
                    is_up=report is not None or member.id in status.up,
                    since=schema.time_text(heard if report is None else report.started),
                    problem=answer if isinstance(answer, str) else None,
                    version=None if report is None else report.version,
                    log_version=(attributes.command_version or None) if attributes else None,
                    applied_index=None if report is None else report.applied,
                    copying=None if report is None else report.copying,
                    listener=server.address if server is not None and server.started else None,
                    stopped_listener=server.address if server and not server.started else None,
                    listener_user=server.users[0].name if server and server.users else None,
                    is_empty=report is None and member.id in self.empty_members,
                    has_ended=report is None and bool(self._get_member_exit_reason(member.id)),
                    has_another_log=link is not None and link.has_another_log,
                    awaits_promotion=member.learner and member.promote,
                    warnings=[*([] if report is None else report.warnings), *(each.text for each in noticed)],
                    problems=[each.model_copy(update={"subject": member.name}) for each in problems],
                    replicas_left_out=0 if report is None else report.left_out,
                    measures=None if report is None else report.measures,
                )
            )
        return found


def _source_waiting_for_semi_sync_acks(state: RelayState) -> str:
    """Return the source's address if its semi-sync commits wait a long time for the relay's acknowledgement, or else an
    empty string. This works without a leader.
    """
    config, choice = state.source_config, state.choice
    if config is None or choice is None or not config.semi_sync:
        return ""
    return (
        choice.address if would_block_commits_for_seconds(choice.semi_sync, BLOCKING_SEMI_SYNC_TIMEOUT_SECONDS) else ""
    )


def _find_clock_skew_problems(difference: float | None, round_trip: float | None) -> Iterator[Problem]:
    """Yield a problem if a peer's clock differs too much from this node's.

    A slow probe falsifies `difference` by up to half of its `round_trip`. Both are in seconds.
    """
    if difference is not None and abs(difference) - (round_trip or 0) / 2 >= CLOCK_SKEW_SECONDS_MAX:
        way = "ahead of" if difference > 0 else "behind"
        text = f"its clock is {abs(difference):.0f} s {way} that of the node asked"
        yield Problem(code=ProblemCode.CLOCK_DIFFERS, text=text)


def _describe_attached_replicas(replicas: Sequence[tuple[str, ReplicaStatus]]) -> list[AttachedReplicaData]:
    """Convert pairs of channel name and replica status to reply models."""
    return [
        AttachedReplicaData(**dict(describe_replica(each)), channel=channel, seen_as=each.seen_as)
        for channel, each in replicas
    ]


def _encode_member_status_report(answer: MemberAnswer) -> bytes:
    """Encode a node's status report as JSON. If it exceeds `STATUS_REPORT_BYTES_MAX`, drop replicas from the end of its
    list and count them in `left_out`.
    """
    data = answer.model_dump_json().encode()
    while len(data) > STATUS_REPORT_BYTES_MAX and answer.replicas:
        kept = len(answer.replicas) * STATUS_REPORT_BYTES_MAX // len(data) * 9 // 10
        left_out = answer.left_out + len(answer.replicas) - kept
        answer = answer.model_copy(update={"replicas": answer.replicas[:kept], "left_out": left_out})
        data = answer.model_dump_json().encode()
    return data


def _combine_member_status_reports(
    members: list[MemberStatusData],
    answers: Mapping[str, MemberAnswer],
    known: Sequence[tuple[ReplicaPurgeForecast, str]],
    now: float,
) -> ClusterStatusData:
    """Combine the nodes' status reports into the cluster's status, listing connected and disconnected replicas.

    `known` lists every replica that the cluster remembers, each with the name of its replication channel.
    """
    seen = {
        (channel, each.retention_need.replica): describe_known_replica(each, channel, now) for each, channel in known
    }
    left = {key: each.seconds_until_cut_off for key, each in seen.items()}
    replicas = [
        ClusterReplicaData(
            **each.model_dump(exclude={"seen_as"}),
            node=name,
            seconds_until_cut_off=left.get((each.channel, each.seen_as)),
        )
        for name, answer in answers.items()
        for each in answer.replicas
    ]
    attached = {(each.channel, each.seen_as) for answer in answers.values() for each in answer.replicas}
    refusals = refused_login_problems(
        {name: answer.attempts for name, answer in answers.items()},
        [each.retention_need for each, channel in known if (channel, each.retention_need.replica) not in attached],
        has_replicas=bool(replicas),
    )
    differing = find_differing_keys({name: answer.shared_keys for name, answer in answers.items()})
    for member in members:
        found = [each[member.name] for each in (refusals, differing) if member.name in each]
        member.warnings += [each.text for each in found]
        member.problems += describe_problems(found, member.name)
    return ClusterStatusData(
        members=members, replicas=replicas, away=[each for key, each in seen.items() if key not in attached]
    )
