"""Wraps the admin API requests that are sent to the kingbus cluster while a replica is promoted to source or attached
to the relay. Also counts the replicas at each node, so that the next one goes to the least used node.

The progress of a promotion is saved in the cluster's Raft log, so that another process can finish or call off the
promotion. Until the relay has chosen a source, the progress is kept only in the running command.

A database server's start time, flush settings and replication filters are reported to the cluster. From these reports
the cluster decides whether the server may have lost rows, for example in a crash (see `relay/state/suspects.py`).
Commands and guards must send them, because the relay's own MySQL account lacks the privileges to read everything.
"""

import math
import secrets
import time
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict, replace
from http import HTTPStatus
from typing import Any, Final, cast

from kingbus.admin.api.client import AdminApiError, AdminClient, is_tls_offered
from kingbus.base import api_types
from kingbus.base.api_types import (
    CreateUser,
    EditInstance,
    InstanceData,
    RetiredData,
    ServerSighting,
    SightingData,
    SourceNodeData,
    SyncerStatusData,
    UserData,
)
from kingbus.base.errors import KingbusError
from kingbus.base.gtid_texts import SWITCH_GTIDS_ON_HINT, describe_need_for_gtids
from kingbus.base.inputs.addresses import Address
from kingbus.base.net import resolver
from kingbus.failover.fitness import channel_connects_to
from kingbus.failover.shared import relay_users, replica_tls, setup_site
from kingbus.failover.shared.loop import PollingLoop
from kingbus.failover.shared.member import ClusterConnection
from kingbus.failover.shared.next_source import FailoverRequest
from kingbus.failover.shared.observations import (
    ConcurrentPromotionError,
    EventSchedulerState,
    PromotionError,
    PromotionRecord,
    RelayState,
    SettingsBeforeFence,
    is_read_only_by_operator,
)
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers import attachment
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.errors import ServerError
from kingbus.mysql.servers.facts import DatabaseServerFacts, ServerDurabilityReport
from kingbus.mysql.servers.identity import derive_server_identity
from kingbus.mysql.servers.server import AdminServerConnection
from kingbus.mysql.servers.sighting import RowLossRiskFactors, add_crash_evidence_from_binlogs, find_data_error
from kingbus.mysql.statements.statement import QualifiedTableName
from kingbus.relay.source.choice.ranking import PromotionAssessment
from kingbus.relay.state.instances import DatabaseInstance
from kingbus.relay.state.promotion import PROMOTION_BEGUN, PROMOTION_CALLING_OFF

API_REQUEST_SECONDS_MAX: Final = 10.0
REACHABILITY_TEST_SECONDS_MAX: Final = 0.8
_EMPTY_SOURCE_RECORD: Final[RetiredData] = {
    "mysql_addr": "",
    "server_uuid": "",
    "semi_sync": None,
    "awaits_rejoin": False,
    "lost_at": None,
}
_COUNT_SECONDS_MAX: Final = 1.5
"""Short, because a guard does not poll the replica meanwhile."""

_REPLY_SECONDS_MAX: Final = 5.0
"""Short, because writes wait meanwhile, and each request can be repeated at another node."""

_SIGHTING_SECONDS_MAX: Final = 5.0
_OBSERVATION_RESEND_SECONDS: Final = 10.0
"""How long to wait before reporting a server's unchanged start time and settings to the cluster again, if the cluster
did not store the last report or could not yet tell whether the server had crashed.
"""


class PromotionRelayClient:
    """Makes the admin API requests that are needed to promote a server to source or to attach a replica: reading the
    relay's state, checking the candidate server, managing replication users, and saving the promotion's progress. All
    methods block, and raise AdminApiError.
    """

    def __init__(self, member: ClusterConnection, request: FailoverRequest) -> None:
        self._member = member
        self._request = request
        self._channel = request.channel
        self.sources = member.api.get_binlog_server_nodes(channel=self._channel, seconds=API_REQUEST_SECONDS_MAX)
        if self.sources.get("by_position"):
            raise PromotionError(
                describe_need_for_gtids("promoting, attaching or seeding a server"), hint=SWITCH_GTIDS_ON_HINT
            )
        self.group_name = self.sources["group_name"]
        resolver.keep("listeners", map(str, self.list_binlog_server_addresses()))

    def state(self, seconds: float = API_REQUEST_SECONDS_MAX) -> RelayState:
        status = self._member.api.get_binlog_syncer_status(channel=self._channel, seconds=seconds)
        return relay_state(status, self.sources["nodes"], to=self._request.candidate_address)

    def fetch_candidate_verdict(self, *, with_old_source: bool, is_planned: bool = False) -> PromotionAssessment:
        """Ask the relay whether the replica being promoted has the transactions needed to become the source.

        With `with_old_source`, the relay also checks the old source for transactions that would be lost, which may take
        a second. The actual switch always makes that check. With `is_planned`, it compares the tables' columns too.
        """
        found = self._request.compare_candidate_with_relay(
            self._member.api, ignores_old_source=not with_old_source, is_planned=is_planned
        )
        # Reject a replica that lacks some of the relay's transactions and already has client writes of its own, because
        # the two may conflict.
        is_in_use = found.get("code") == "stray" and found["extra_transactions"]
        is_unfit = is_in_use and not (self._request.accepted_errant_gtids or self._request.left_out_gtids)
        return replace(
            PromotionAssessment.from_candidate_data(found), verdict="unfit" if is_unfit else found["verdict"]
        )

    def fetch_redefined_columns(self) -> dict[str, list[str]]:
        """Ask the relay which columns the candidate's own logged statements redefine, by table."""
        found = self._request.compare_candidate_with_relay(self._member.api, ignores_old_source=True, reads_ddl=True)
        return found.get("redefined_columns") or {}

    def can_relay_reach_server(self, address: str, *, seconds: float = REACHABILITY_TEST_SECONDS_MAX) -> bool:
        """Return whether the server at `address` answers the relay promptly. Any thread may call this method."""
        with suppress(AdminApiError):
            found = self._member.api.get_binlog_syncer_candidates(
                to=address, accept_loss=True, channel=self._channel, seconds=seconds
            )
            return any(each["verdict"] != "unreachable" for each in found)
        return False

    def instances(self, relay: RelayState) -> dict[str, InstanceData]:
        """Fetch the recorded servers by address. There are none until the relay has chosen a source."""
        if not relay.keeps_instances:
            return {}
        rows = self._member.api.get_instances(compare=False, channel=self._channel)
        return {row["address"]: row for row in rows}

    def list_tls_choices(self, relay: RelayState, dialect: ReplicationSqlDialect) -> list[replica_tls.TlsSettings]:
        """List the TLS settings to try for a server that has none on record."""
        recorded = [row.get("tls") or {} for row in self.instances(relay).values()]
        return replica_tls.list_choices(
            recorded, prefers_tls=relay.prefers_tls, is_offered=self.is_tls_offered(dialect)
        )

    def is_tls_offered(self, dialect: ReplicationSqlDialect) -> bool:
        return is_tls_offered(self._member.api, dialect)

    def report_start_and_check_row_loss(self, server: AdminServerConnection, facts: DatabaseServerFacts) -> str:
        """Report a source's start time and durability settings to the relay. Return why the server may have lost rows
        in a crash, or "" if there is no such reason.
        """
        return report_server_start(self._member, self._channel, server, facts)

    def store_candidate_tls_settings(self, tls: Mapping[str, str]) -> None:
        """Save in the cluster the TLS settings with which the replica being promoted connects to the relay, for use if
        that server later becomes a replica again.
        """
        body: EditInstance = {"address": self._request.candidate_address, "tls": dict(tls)}
        self._member.api.put_instances(body, channel=self._channel)

    def allow_guard_to_undo_fence(self, relay: RelayState, source: DatabaseServerFacts) -> None:
        """Before a promotion makes the source read-only, record in the cluster that the guard (`kingbus source guard`)
        may make it writable again if the promotion is called off.

        Nothing is recorded if an operator has made the source read-only, because the guard must not override that.
        """
        row = self.instances(relay).get(source.address)
        if row and not is_read_only_by_operator(DatabaseInstance.from_api_row(row), source):
            body: EditInstance = {"address": source.address, "awaits_opening": True}
            self._member.api.put_instances(body, channel=self._channel)

    def record_source_writable_again(self, relay: RelayState, address: str) -> None:
        """After a called-off promotion has made the source writable again, record that in the cluster. If the source
        later becomes read-only, the guard then assumes that an operator did that, and leaves it so.

        The relay records this too, but only once it has reconnected to the source.
        """
        with suppress(AdminApiError):
            if address in self.instances(relay):
                body: EditInstance = {"address": address, "awaits_opening": False}
                self._member.api.put_instances(body, channel=self._channel)

    def list_binlog_server_addresses(self) -> list[Address]:
        """List the nodes' listeners. Live nodes come first, and among them the leader."""
        nodes = sorted(self.sources["nodes"], key=lambda node: (not node["up"], not node["leader"]))
        return [Address(host=node["host"], port=node["port"]) for node in nodes]

    def rank_listeners_for_replica(self, server_id: int) -> list[Address]:
        """List the nodes' addresses for the lasting channel of the server `server_id`, the least used first."""
        has_choice = server_id and len(self.sources["nodes"]) > 1
        load = count_other_replicas(self._member, self._channel, server_id) if has_choice else None
        nodes = attachment.rank_nodes_as_replica_source(self.sources, load)
        return [Address(host=node["host"], port=node["port"]) for node in nodes]

    def choose_replication_user_name(self, prefix: str, server_id: int, *, otherwise: str) -> str:
        """Choose the name of the user with which the server `server_id` replicates from the relay, such as `replica_2`,
        without clashing with existing users.

        If the API account may not manage users, raises PromotionError with `otherwise` as its hint.
        """
        return relay_users.choose_replication_user_name(
            prefix, server_id, self._channel, self._fetch_relay_users(otherwise)
        )

    def _fetch_relay_users(self, otherwise: str) -> list[UserData]:
        # An API account that may not list all users may be restricted to one replication channel, so request only that
        # channel's users then.
        for channel in dict.fromkeys(("", self._channel)):
            try:
                return self._member.api.get_users(channel=channel, seconds=API_REQUEST_SECONDS_MAX)
            except AdminApiError as error:
                if error.status != HTTPStatus.FORBIDDEN:
                    raise
        raise PromotionError(
            f"{self._request.candidate_address} must be attached to the relay, and creating a user for that needs the "
            "role admin",
            hint=otherwise,
        )

    def create_user(self, prefix: str, server_id: int, *, otherwise: str) -> tuple[str, str]:
        """Create a user on the relay with which the database server `server_id` can replicate, and return the user's
        name and password.

        If the user exists from an earlier run, it gets a new password. `otherwise` is the error hint to show if the API
        account may not manage users.
        """
        name = self.choose_replication_user_name(prefix, server_id, otherwise=otherwise)
        # Generate 32 characters, the longest replication password that MySQL accepts.
        password = secrets.token_hex(16)
        body: CreateUser = {"name": name, "role": "replication", "password": password}
        try:
            self._member.api.post_users(body, channel=self._channel)
        except AdminApiError as error:
            if error.status != HTTPStatus.CONFLICT:
                raise
            self._member.api.put_users({"name": name, "password": password}, channel=self._channel)
        return name, password

    def drop_replication_user(self, prefix: str, server_id: int) -> str:
        """Drop the relay's user that `create_user` made for `server_id`. Return its name, or "" if there is none."""
        try:
            users = self._fetch_relay_users(otherwise="")
        except PromotionError:
            # This API account may not even list users, so it cannot have created the replication user, and there is
            # nothing to remove.
            return ""
        name = relay_users.choose_replication_user_name(prefix, server_id, self._channel, users)
        if all(user["name"] != name for user in users):
            # Do not ask the relay to delete a user that does not exist, because the failed request would look like an
            # intrusion attempt in the audit log.
            return ""
        return name if drop_user(self._member.api, name, self._channel) else ""

    # The following methods keep the cluster's record of a promotion. An error's code is OTHER_PROMOTION if another
    # promotion was recorded first.

    def begin_or_resume_promotion(
        self, relay: RelayState, candidate: str, *, by_guard: bool, is_lost: bool, has_semi_sync: bool, abandons: bool
    ) -> PromotionRecord:
        """Record in the cluster that the promotion of the replica `candidate` to source has begun, or resume an
        unfinished promotion of the same replica. Return the promotion's record.
        """
        if not relay.keeps_promotions:
            return PromotionRecord(
                state=PROMOTION_BEGUN, replaces=relay.source, candidate=candidate, had_semi_sync=has_semi_sync
            )
        body: api_types.BeginPromotion = {
            "candidate": candidate,
            "replaces": relay.source,
            "by_guard": by_guard,
            "is_lost": is_lost,
            "had_semi_sync": has_semi_sync,
        }
        if abandons and relay.promotion is not None:
            body["abandons"] = relay.promotion.id
        return parse_promotion_record(
            self._member.api.post_binlog_syncer_promotion(body, channel=self._channel, seconds=2 * _REPLY_SECONDS_MAX)
        )

    def record_promotion_state(self, record: PromotionRecord, state: str) -> PromotionRecord:
        return self._send_record_update(record, {"state": state}) if record.id else replace(record, state=state)

    def begin_call_off(self, record: PromotionRecord) -> PromotionRecord:
        """Record that the promotion is being called off, at another node if the present one fails."""
        try:
            return self.record_promotion_state(record, PROMOTION_CALLING_OFF)
        except AdminApiError as error:
            if not error.prepare_retry(self._member.switch_member):
                raise
        return self.record_promotion_state(record, PROMOTION_CALLING_OFF)

    def try_to_call_off(self, record: PromotionRecord) -> bool:
        """Begin the call-off, or return False if it is too late for that."""
        try:
            self.begin_call_off(record)
        except AdminApiError as error:
            if error.status != HTTPStatus.CONFLICT:
                raise
            return False
        return True

    def check_is_latest_promotion(self, record: PromotionRecord) -> None:
        """Raise ConcurrentPromotionError if another process has begun to promote a replica since the promotion `record`
        began.
        """
        if not record.id:
            return
        last = self._member.api.get_binlog_syncer_status(channel=self._channel, seconds=_REPLY_SECONDS_MAX).get(
            "promotion"
        )
        if last is not None and last["id"] != record.id:
            raise ConcurrentPromotionError(
                f"another command or guard has begun the promotion of {last['candidate']} meanwhile"
            )

    def store_settings_before_fence(
        self, record: PromotionRecord, before: SettingsBeforeFence, schedule: EventSchedulerState | None
    ) -> PromotionRecord:
        """Add a server's current read-only and event scheduler settings to the promotion's record before the server is
        made read-only, so that a call-off can restore them. Settings saved by an earlier attempt are kept.
        """
        if any(each.address == before.address for each in record.fenced):
            return record
        if not record.id:
            fenced = (*record.fenced, before)
            return replace(record, fenced=fenced, event_scheduler_state=schedule or record.event_scheduler_state)
        server = {"address": before.address, "were_on": sorted(before.were_on), "persisted": before.persisted}
        events = None if schedule is None else serialize_event_schedule(schedule)
        return self._send_record_update(record, {"state": record.state, "fenced": server, "schedule": events})

    def _send_record_update(self, record: PromotionRecord, fields: dict[str, Any]) -> PromotionRecord:
        body = cast("api_types.AdvancePromotion", {"id": record.id, **fields})
        return parse_promotion_record(
            self._member.api.put_binlog_syncer_promotion(body, channel=self._channel, seconds=_REPLY_SECONDS_MAX)
        )


def drop_user(api: AdminClient, name: str, channel: str = "") -> bool:
    """Drop a user of the relay, or return False if it is gone already. That also ends its dumps."""
    try:
        api.delete_users({"name": name}, channel=channel)
    except AdminApiError as error:
        if error.status != HTTPStatus.NOT_FOUND:
            raise
        return False
    return True


def get_source_address(status: SyncerStatusData) -> str:
    """Return the address of the relay's source. Raises KingbusError if no source is stored."""
    if address := status["current_addr"] or status["mysql_addr"]:
        return address
    raise KingbusError(
        "no source is stored in the relay's configuration", hint="configure the source server first: kingbus source set"
    )


def is_relay_source(status: SyncerStatusData, state: DatabaseServerFacts) -> bool:
    """Return whether the server is the relay's source, judged by its address or its UUID."""
    retired = {old["server_uuid"] for old in status["retired"]}
    is_pulled = (status.get("source_uuid") or "").lower() == state.uuid
    return state.address == get_source_address(status) or (is_pulled and state.uuid not in retired)


def is_commit_safety_unrecorded(status: SyncerStatusData) -> bool:
    """Return whether semi-sync is active, but the cluster has not yet recorded whether the relay has all confirmed
    commits.
    """
    is_decided = status["safety_is_stored"] or status.get("known_loss")
    return status["semi_sync_active"] and status["keeps_promotions"] and not is_decided


def wait_for_commit_safety_record(member: ClusterConnection, channel: str) -> list[str]:
    """After a promotion, wait until the cluster has recorded whether the new source's semi-sync protects all commits,
    which the next automatic failover requires. Return a note for the operator if the wait fails.
    """

    def turn() -> str | None:
        status = member.api.get_binlog_syncer_status(channel=channel, seconds=API_REQUEST_SECONDS_MAX)
        return "the log" if is_commit_safety_unrecorded(status) else None

    try:
        PollingLoop(member, API_REQUEST_SECONDS_MAX, lambda _: None).run(turn)
    except KingbusError:
        return [
            (
                "the relay has not seen yet that commits are safe with the new source's semi-sync; "
                "check with: kingbus source status"
            )
        ]
    return []


def record_source_start_time(member: ClusterConnection, channel: str, source: DatabaseServerFacts) -> None:
    """Store when the source's mysqld started, so that a guard that starts later can tell whether it has restarted."""
    # An API error is harmless, because a running `kingbus source guard` stores the source's start time too.
    with suppress(AdminApiError):
        body: EditInstance = {"address": source.address, "started": source.started}
        member.api.put_instances(body, channel=channel)


def fetch_relay_and_source_names(member: ClusterConnection, channel: str) -> frozenset[str]:
    """Return the addresses and UUIDs by which a channel knows the relay and its sources. Raises AdminApiError."""
    nodes = member.api.get_binlog_server_nodes(channel=channel)["nodes"]
    relay = relay_state(member.api.get_binlog_syncer_status(channel=channel), nodes, to="")
    return relay.own | relay.upstream


def report_omissions(
    member: ClusterConnection, channel: str, server: AdminServerConnection, facts: DatabaseServerFacts
) -> None:
    """Tell the cluster of signs that a replica lacks rows. Raises AdminApiError and ServerError.

    A command must report a filter that it sees, because the relay's own account may be unable to see the filter, and a
    filter that is removed later leaves no trace.
    """
    if facts.lax_flushing:
        # Without a start on record, a crash before the leader's first check would go unnoticed.
        with suppress(AdminApiError, ServerError):
            report_server_start(member, channel, server, facts)
    has_filter = facts.filters or any(link.filters for link in facts.links)
    if not (has_filter or facts.skips or find_data_error(facts.links)):
        return
    ours = fetch_relay_and_source_names(member, channel)
    observation = build_server_observation(facts, ours)
    if observation.omissions or observation.apply_error:
        send_server_observation(member, channel, server, observation)


def relay_state(status: SyncerStatusData, nodes: list[SourceNodeData], *, to: str) -> RelayState:
    """Convert the admin API's status of the relay's replication from its source into a RelayState.
    `to` is the address of the replica being promoted.
    """
    present, retired = status["current_addr"] or status["mysql_addr"], status["retired"]
    own: RetiredData = {
        **_EMPTY_SOURCE_RECORD,
        "mysql_addr": present,
        "server_uuid": status.get("source_uuid") or "",
        "semi_sync": status.get("source_semi_sync"),
    }
    sources = [each for each in (own, *retired) if each["mysql_addr"] != to]
    former = sources[0] if sources else _EMPTY_SOURCE_RECORD
    # A source that died right after its promotion has no recorded semi-sync settings, so use those of the source before
    # it. Skip former sources with semi-sync off, because becoming a replica switches it off.
    earlier = (each.get("semi_sync") or {} for each in retired)
    semi_sync = former.get("semi_sync") or next((each for each in earlier if each.get("enabled") == "ON"), None)
    upstream = {name for each in sources for name in (each["mysql_addr"], each.get("server_uuid"))}
    return RelayState(
        is_changed=present == to,
        hosting=status["hosting"],
        status=status["status"],
        error=status["error"],
        executed=GtidSet.parse(status["executed_gtid_set"]),
        purged=GtidSet.parse(status["purged_gtid_set"]),
        accepted_lost_gtids=GtidSet.parse(status["given_up_gtid_set"]),
        harmless_gtids=GtidSet.parse(status["harmless_gtid_set"]),
        asks_for_semi_sync=status["semi_sync"],
        is_semi_sync_active=status["semi_sync_active"],
        old_source_address=former["mysql_addr"] or "",
        former_source_uuid=(former.get("server_uuid") or "").lower(),
        former_source_semi_sync_settings=(
            {name: str(value) for name, value in semi_sync.items() if value is not None} if semi_sync else None
        ),
        own=frozenset(
            {str(Address(host=node["host"], port=node["port"])) for node in nodes}
            | {status["syncer_uuid"].lower(), derive_server_identity("", status["syncer_id"])}
        )
        - {"", derive_server_identity("", 0)},
        down=frozenset(str(Address(host=e["host"], port=e["port"])) for e in nodes if not e["up"]),
        upstream=frozenset(filter(None, (*upstream, *status["mysql_addrs"]))) - {to},
        retired=frozenset(each.get("server_uuid") or "" for each in retired),
        source=present,
        source_uuid=own["server_uuid"].lower(),
        user=status["mysql_user"],
        has_option_files=setup_site.has_option_files(status),
        prefers_tls=status.get("mysql_user") == setup_site.RELAY_USER
        or status.get("tls") in {"required", "verify-ca", "verify-identity"},
        hung_source=status["hung_source"],
        known_loss=status["known_loss"],
        safety_doubt=status["safety_doubt"],
        has_source_lost_transactions=former.get("server_uuid") in status["differing"],
        keeps_instances=status["keeps_instances"],
        keeps_promotions=status["keeps_promotions"],
        promotion=parse_promotion_record(last) if (last := status.get("promotion")) else None,
    )


def count_other_replicas(member: ClusterConnection, channel: str, server_id: int) -> Counter[str]:
    """Count the replicas by their node's name, except the one with `server_id`. Empty if that is unknown."""
    try:
        replicas = member.api.get_cluster_status(seconds=_COUNT_SECONDS_MAX)["replicas"]
    except AdminApiError:
        return Counter()
    return Counter(each["node"] for each in replicas if (each["channel"], each["server_id"]) != (channel, server_id))


def parse_promotion_record(data: api_types.PromotionData) -> PromotionRecord:
    return PromotionRecord(
        id=data["id"],
        state=data["state"],
        replaces=data["replaces"],
        candidate=data["candidate"],
        is_cut_off=data["is_cut_off"],
        had_semi_sync=data["had_semi_sync"],
        fenced=tuple(
            SettingsBeforeFence(
                address=each["address"], were_on=frozenset(each["were_on"]), persisted=each["persisted"]
            )
            for each in data["fenced"]
        ),
        event_scheduler_state=parse_event_schedule(data["schedule"]),
    )


def parse_event_schedule(data: api_types.ScheduleData | None) -> EventSchedulerState | None:
    if data is None:
        return None
    events = tuple(QualifiedTableName(each["database"], each["name"]) for each in data["events"])
    return EventSchedulerState(is_scheduler_on=data["is_on"], events=events)


def serialize_event_schedule(schedule: EventSchedulerState) -> api_types.Schedule:
    return {
        "is_on": schedule.is_scheduler_on,
        "events": [{"database": event.schema, "name": event.name} for event in schedule.events],
    }


def build_server_observation(facts: DatabaseServerFacts, ours: frozenset[str]) -> ServerDurabilityReport:
    """Build the report from which the cluster decides whether a server may have lost rows: its start time, flush
    settings and replication filters.

    Only the replication channels that connect to an address or UUID in `ours` (the relay and its sources) are included.
    """
    return RowLossRiskFactors(
        address=facts.address,
        uuid=facts.uuid,
        started=facts.started,
        filters=facts.filters,
        skips=facts.skips,
        lax_flushing=facts.lax_flushing,
        links=[link for link in facts.links if channel_connects_to(link, ours)],
    ).to_server_observation()


def report_server_start(
    member: ClusterConnection, channel: str, server: AdminServerConnection, facts: DatabaseServerFacts
) -> str:
    """Report a server's start time and flush settings, but not its replication filters, to the cluster, which decides
    whether a crash may have cost the server rows.

    Return why the server's rows may differ from the source's, or "".
    """
    return send_server_observation(member, channel, server, build_server_observation(facts, frozenset()))["suspect"]


def send_server_observation(
    member: ClusterConnection, channel: str, server: AdminServerConnection, sighting: ServerDurabilityReport
) -> SightingData:
    """Send a server's start time, flush settings and replication filters to the cluster, and return the cluster's
    verdict on whether the server may have lost rows.

    If the cluster asks for binlog evidence of a clean shutdown, read it from the server and send the report again.
    Raises AdminApiError and ServerError.
    """

    def send(each: ServerDurabilityReport) -> SightingData:
        body = cast("ServerSighting", asdict(each))
        return member.api.put_instances_sighting(body, channel=channel, seconds=_SIGHTING_SECONDS_MAX)

    answer = send(sighting)
    if answer["wants_binlog"]:
        answer = send(add_crash_evidence_from_binlogs(server, sighting, since=answer["shutdown_since"]))
    return answer


class ServerObservationReporter:
    """Reports one database server's start time, flush settings and replication filters to the relay, which decides from
    them whether the server may have lost rows. A report that equals the previous report is normally not sent again.
    """

    def __init__(self, member: ClusterConnection, channel: str) -> None:
        self._member = member
        self._channel = channel
        self._last: ServerDurabilityReport | None = None
        self._suspect = ""
        self._repeat_at = math.inf

    def report_and_get_suspect_reason(
        self, server: AdminServerConnection, sighting: ServerDurabilityReport, *, recorded: str | None = None
    ) -> str:
        """Report a server's start time and settings to the cluster, and return why the server may have lost rows, or
        "".

        The previous answer is reused unless the report has changed, a retry is due, or the reason `recorded` in the
        cluster differs from that answer.
        """
        is_due = time.monotonic() >= self._repeat_at
        # A report without a channel says nothing about filters, so a detach is no news.
        known = () if self._last is None else (self._last, replace(self._last, omissions=None))
        if is_due or sighting not in known or recorded not in {None, self._suspect}:
            answer = send_server_observation(self._member, self._channel, server, sighting)
            is_settled = answer["is_stored"] and answer["shutdown_since"] is None
            self._repeat_at = math.inf if is_settled else time.monotonic() + _OBSERVATION_RESEND_SECONDS
            self._last, self._suspect = sighting, answer["suspect"]
        return self._suspect
