"""The admin API routes, run on the leader, that list and edit the MySQL servers (source and replicas) which the cluster
tracks for failover.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, fields, replace
from typing import Annotated, Any, Final

import trio
from pydantic import Field

from kingbus.admin.api.errors import ConflictError, NotFoundError
from kingbus.admin.api.schema import OfChannel, time_text
from kingbus.admin.channels.models import CandidateData, ChangeApprovals, CompareCandidates, InstanceData, NameServer
from kingbus.admin.channels.source_switch import SourceFailover, copy_with_addresses, next_failover_address
from kingbus.admin.channels.stored_source import (
    StoredSourceSettings,
    build_promotion_in_progress_error,
    require_chosen_source,
)
from kingbus.admin.common.operation import ForwardedLeaderOperation, LeaderRoute, LostReplyRetryRule
from kingbus.admin.health.summary import format_duration_rounded_down
from kingbus.base.gtid_texts import SWITCH_GTIDS_ON_HINT, describe_need_for_gtids
from kingbus.base.pb.command_pb2 import Command, ServerRecord, SourceChoice, SourceConfig
from kingbus.base.texts import (
    add_channel_option_to_commands,
    escape_and_truncate,
    format_instance_add_command,
    format_instance_verify_command,
)
from kingbus.failover.fitness import PromotionObstacleKind
from kingbus.failover.node import models
from kingbus.failover.node.approvals import CHANGE_APPROVALS_PATH
from kingbus.failover.node.instance_watch import DatabaseServerMonitor
from kingbus.failover.node.suspect_advice import REBUILD_FROM_DUMP
from kingbus.mysql.servers.group import candidate_source_addresses
from kingbus.mysql.servers.server_info import FILE_POSITION_MODE
from kingbus.relay.accounts.roles import AdminApiRole
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.source.choice.candidates import add_channel_option_to_hint, assess_unverified_address
from kingbus.relay.source.choice.ranking import PromotionAssessment, rank_for_failover
from kingbus.relay.source.choice.records import ConcurrentSourceChoiceUpdateError, SourceChoiceStore
from kingbus.relay.state import instances, suspects
from kingbus.relay.state.contents import copy_protobuf_message
from kingbus.relay.state.hosting import judge_source_hosting
from kingbus.relay.state.instances import (
    ROLE_REPLICA,
    ROLE_SEEDING,
    ROLE_SOURCE,
    DatabaseInstance,
    InvalidInstanceChangeError,
    format_approve_address_command,
    list_instances,
    update_approved_addresses,
)
from kingbus.relay.state.promotion import get_unfinished_promotion
from kingbus.relay.state.suspects import SUSPECT_REASON_CHARS_MAX, describe_data_loss_risk, find_server_record

INSTANCES_PATH: Final = "/instances"
CANDIDATES_PATH: Final = "/binlog/syncer/candidates"


class ListInstances(OfChannel):
    """A request to the Raft leader to list the database servers that the cluster tracks for failover.

    With `compare`, the leader first logs in to every server to compare its transactions with the relay's.
    """

    compare: bool = True


class Maintenance(OfChannel):
    """A request to suspend automatic failover and repairs for `seconds`, at most 30 days. The value 0 ends the
    maintenance.
    """

    seconds: Annotated[int, Field(ge=0, le=30 * 86400)]


def _word_maintenance(body: Mapping[str, object]) -> str:
    match body:
        case {"seconds": 0}:
            return "end/ended the pause of automatic failover"
        case {"seconds": int(seconds)} if 0 < seconds < 1 << 32:
            return f"pause/paused automatic failover for {format_duration_rounded_down(seconds)}"
    return "pause/paused automatic failover"


def _word_edit(body: Mapping[str, object]) -> str:
    match body:
        case {"priority": int(priority)}:
            return f"give/gave a server the priority {priority}"
        case {"role": "seeding"}:
            return "begin/began to copy the data to a server"
        case {"role": "replica", "may_promote": bool()} if "if_role" not in body:
            return "add/added a replica"
    return "change the record of a server"


@dataclass(eq=False, kw_only=True)
class DatabaseServerOperations:
    """The admin operations that list, edit and compare the database servers (source and replicas) that are recorded for
    one channel.
    """

    TAG = "source"

    relay: ChannelBinlogReader
    records: SourceChoiceStore
    stored: StoredSourceSettings
    watch: DatabaseServerMonitor
    failover: SourceFailover
    note_made_writable: Callable[[str], None]
    clock: Callable[[], float]

    def describe_database_servers(self) -> list[InstanceData]:
        """List the database servers that are tracked for failover, each with the latest assessment of whether it could
        be promoted to source.
        """
        entries, channel = self.records.list_recorded_servers(), self.stored.channel_name()
        judged = {each.address: each for each in rank_for_failover(map(self.watch.assess_promotability, entries))}
        approved, choice = (self.watch.approved_guard_addresses(), self.relay.state.choice or SourceChoice())
        config = self.relay.state.source_config
        return [
            _build_instance_reply(
                each,
                find_server_record(choice, each.identity, each.address),
                judged[each.address],
                channel,
                server_id=self.watch.last_seen_server_id(each),
                is_approved=each.address in approved,
                is_managed=judge_source_hosting(self.relay.state).is_managed,
                is_by_position=config is not None and config.mode == FILE_POSITION_MODE,
                is_replicating=self.watch.is_replicating(each.address),
                unknown_to_proxies=self.watch.count_proxies_lacking(each.address),
            )
            for each in entries
        ]

    @ForwardedLeaderOperation("GET", INSTANCES_PATH)
    async def listed(self, request: ListInstances) -> list[dict[str, Any]]:
        if request.compare:
            await self.watch.compare_all_server_histories()
        return [each.model_dump() for each in self.describe_database_servers()]

    @LeaderRoute(
        "PUT",
        INSTANCES_PATH,
        name="edit_instance",
        role=AdminApiRole.OPERATE,
        summary="Register a database server for failover, or change its record",
        audit_words=_word_edit,
        is_promotion_step=True,
        description="From then on, the leader logs in to this server with the replication account. Guards log in to it "
        "only after an administrator has approved the address.",
        dials=("address",),
    )
    async def edit(self, request: models.EditInstance) -> str:
        changes = request.model_dump(exclude_none=True, exclude={"channel", "if_role", "inherits"})

        def change(choice: SourceChoice) -> None:
            entries = list_instances(choice, self.relay.state.source_config)
            entry = next((each for each in entries if each.address == request.address), None)
            if entry is None and changes.keys() == {"address", "priority"}:
                raise _server_not_recorded_error(request.address)
            if request.if_role and (entry is None or entry.role != request.if_role):
                raise ConflictError(
                    f"the record was not changed: the database server {request.address} no longer "
                    f"has the role {request.if_role}"
                )
            promotion = get_unfinished_promotion(choice)
            if request.role and promotion is not None and promotion.candidate == request.address:
                raise ConflictError(f"{request.address} is being promoted")
            try:
                instances.edit(choice, entry or DatabaseInstance(address=request.address), changes)
            except InvalidInstanceChangeError as error:
                raise ConflictError(str(error), hint=error.hint) from error
            if request.inherits and request.identity:
                reason = escape_and_truncate(request.inherits, SUSPECT_REASON_CHARS_MAX)
                suspects.mark_server_suspect(choice, request.identity, reason, request.address)

        require_chosen_source(self.records, "database servers")
        for each in self.records.list_recorded_servers():
            if (each.address, each.role, request.awaits_opening) == (request.address, ROLE_SOURCE, False):
                # A call-off has given the writes back. Proxies should not wait for the next poll.
                self.note_made_writable(each.address)
            if (each.address, each.role, request.role) == (request.address, ROLE_SEEDING, ROLE_REPLICA):
                # The server has just been rebuilt from a copy of another server. Clear any record that its transactions
                # conflict with the relay's, because it keeps its UUID but no longer has those transactions.
                await self.records.settle(request.identity or each.identity)
        await self.records.update_source_choice(change)
        return ""

    @LeaderRoute(
        "PUT",
        "/instances/approval",
        name="approve_instance",
        role=AdminApiRole.ADMIN,
        summary="Allow guards to log in to a database server's address",
        audit_words="allow/allowed the guards to log in to a server",
        description="Any server that answers at the address can obtain the guard's "
        "password, unless the guard verifies TLS certificates.",
    )
    async def approve(self, request: models.ApproveInstance) -> str:
        return await self.change_approvals(ChangeApprovals(add=[request.address]))

    @ForwardedLeaderOperation("PUT", CHANGE_APPROVALS_PATH)
    async def change_approvals(self, request: ChangeApprovals) -> str:
        """Add or remove addresses in the list of database servers to which automatic failover may log in."""

        def change(choice: SourceChoice) -> None:
            update_approved_addresses(
                choice,
                self.relay.state.source_config,
                add=request.add,
                drop=request.drop,
                stores_list=request.stores_list,
            )

        if self.relay.state.choice is None:
            async with self.stored.lock:
                await self._store_first_source_choice(change)
        if self.relay.state.choice is not None:
            await self.records.update_source_choice(change)
        return ""

    async def _store_first_source_choice(self, change: Callable[[SourceChoice], None]) -> None:
        """Create the Raft log's first `SourceChoice` record, if addresses must be approved for automatic failover
        before replication has ever started. Normally the first connection to the source creates that record.
        """
        state = self.relay.state
        if state.choice is not None:
            return
        implied = self.records.choice(state.source_config or SourceConfig())
        first = copy_protobuf_message(implied) if implied.address else SourceChoice()
        change(first)
        if first.HasField("approved"):
            # Ignore the conflict if the replication task has just created the `SourceChoice` record. The caller then
            # adds the approved addresses to that record.
            with suppress(ConcurrentSourceChoiceUpdateError):
                await self.records.store_source_choice(first)

    @LeaderRoute(
        "PUT",
        "/binlog/syncer/rejoined",
        role=AdminApiRole.OPERATE,
        summary="Record that a former source is a replica again",
        audit_words="report that an old source has rejoined",
    )
    async def note_rejoined(self, request: NameServer) -> str:
        identity = request.server_uuid.lower()
        if self.records.is_source_chosen:
            await self.records.update_source_choice(
                lambda choice: instances.record_former_source_rejoined(choice, identity)
            )
        return ""

    @LeaderRoute(
        "PUT",
        "/binlog/syncer/maintenance",
        role=AdminApiRole.OPERATE,
        summary="Suspend automatic failover and repairs for a maintenance period",
        audit_words=_word_maintenance,
        description="Returns the time at which the maintenance period ends.",
    )
    async def maintain(self, request: Maintenance) -> str:
        until = int(self.clock()) + request.seconds if request.seconds else 0

        def change(choice: SourceChoice) -> None:
            promotion = get_unfinished_promotion(choice)
            if until and promotion is not None and promotion.by_guard:
                # Refuse to enter maintenance mode while an automatic failover is under way. Pausing the failover
                # halfway would leave no writable database server.
                raise build_promotion_in_progress_error(promotion)
            choice.maintenance_until = until

        require_chosen_source(self.records, "database servers")
        await self.records.update_source_choice(change)
        return time_text(until) or ""

    @ForwardedLeaderOperation("GET", CANDIDATES_PATH)
    async def candidates(self, request: CompareCandidates) -> list[dict[str, Any]]:
        """Compare each potential failover target's transactions with the relay's, and return the servers with the best
        target first. Raises ConflictError if the source does not use GTIDs.
        """
        stored = self.stored.config()
        if stored.mode == FILE_POSITION_MODE:
            raise ConflictError(
                describe_need_for_gtids("comparing the failover candidates"),
                hint="`kingbus source failover --to HOST:PORT` goes on at another server without them; "
                + SWITCH_GTIDS_ON_HINT,
            )
        addresses = candidate_source_addresses(stored, self.relay.state.source)
        entries = {each.address: each for each in self.records.list_recorded_servers()}
        asked = copy_with_addresses(stored, list(dict.fromkeys([*stored.addresses, *entries])))
        found = await self.failover.evaluate_failover_candidates(
            stored if request.to else asked, self.stored.password(), request
        )
        # When listing all failover candidates, also check each server's settings and rank the servers. A request for
        # one server (`to`) is part of a promotion, which needs only the comparison of transactions.
        if not request.to:
            await self.watch.record_server_settings(each.address for each in found if each.is_promotable)
            entries = {each.address: each for each in self.records.list_recorded_servers()}
            found = rank_for_failover(
                self._mention_unchecked_filters(
                    self._assess_manual_promotion(entries.get(each.address), each), stored.user
                )
                for each in found
            )
        choice = self.records.choice(stored)
        following = next_failover_address(addresses, choice.address)
        advised = [add_channel_option_to_hint(each, self.stored.channel_name()) for each in found]
        rows = await trio.to_thread.run_sync(
            lambda: [
                describe_failover_candidate(each, stored=stored.addresses, following=following).model_dump()
                | {"suspect": _row_loss_blocking_promotion(choice, each)}
                for each in advised
            ]
        )
        return add_unchecked_replica_rows(rows, request.replicas, self.stored.channel_name())

    def _mention_unchecked_filters(self, found: PromotionAssessment, user: str) -> PromotionAssessment:
        """Add a hint to a ready candidate whose replication filters nobody could see."""
        if found.verdict != "ready" or found.hint:
            return found
        if not self.watch.are_filters_unchecked(found.address):
            return found
        return replace(
            found,
            hint="its replication filters were not checked, because the relay's account "
            f"{user} lacks the privilege REPLICATION CLIENT; a promotion checks them",
        )

    def _assess_manual_promotion(
        self, entry: DatabaseInstance | None, compared: PromotionAssessment
    ) -> PromotionAssessment:
        """Decide whether an operator could promote this database server to source by hand.

        Unlike automatic failover, a manual promotion needs neither the server's `may_promote` setting nor a guard's
        report, because the command checks the server itself.
        """
        if entry is None or entry.role == ROLE_SOURCE or not compared.is_promotable:
            return compared
        found = self.watch.assess_promotability(
            entry, compared, waived={PromotionObstacleKind.NOT_PERMITTED, PromotionObstacleKind.RESTORED}
        )
        if found.code == PromotionObstacleKind.UNSEEN:
            return replace(compared, priority=entry.priority, unknown_to_proxies=found.unknown_to_proxies)
        return found

    @LeaderRoute(
        "DELETE",
        CANDIDATES_PATH,
        role=AdminApiRole.OPERATE,
        summary="Stop asking a candidate or a former source",
        audit_words="remove/removed a server from the candidates",
    )
    async def forget_candidate(self, request: models.ForgetCandidate) -> str:
        """Remove an address from the servers that may become the replication source. If the server was the source
        earlier, the record of that fact is kept. Raises ConflictError for the current source.
        """
        async with self.stored.lock:
            stored = self.stored.config()
            chosen = self.records.choice(stored).address
            if request.mysql_addr == chosen:
                raise ConflictError(f"{chosen} is the source", hint="kingbus source failover --to HOST:PORT")
            if request.mysql_addr in stored.addresses:
                # Keep the current source first in the address list, because putting another address first would tell
                # the relay to switch to that server.
                left = dict.fromkeys([chosen, *stored.addresses])
                del left[request.mysql_addr]
                await self.stored.propose(Command(source_config=copy_with_addresses(stored, list(left))))
            if self.records.is_source_chosen:
                await self.records.update_source_choice(
                    lambda choice: instances.remove_database_instance(choice, request.mysql_addr)
                )
        return ""

    @LeaderRoute(
        "DELETE",
        INSTANCES_PATH,
        role=AdminApiRole.OPERATE,
        summary="Forget an instance",
        audit_words="remove/removed a database server from the list",
        retry_rule=LostReplyRetryRule(already_done_http_status=404),
    )
    async def remove_instance(self, request: models.NameInstance) -> str:
        if all(each.address != request.address for each in self.records.list_recorded_servers()):
            raise _server_not_recorded_error(request.address)
        return await self.forget_candidate(models.ForgetCandidate(mysql_addr=request.address))


def _row_loss_blocking_promotion(choice: SourceChoice, found: PromotionAssessment) -> str | None:
    """Return why a failover candidate may have lost rows, if that reason would block even a manual promotion to source.
    Otherwise return None.
    """
    reason = describe_data_loss_risk(choice, found.server_uuid.lower())
    return None if reason in {"", suspects.SKIPPED_TRANSACTIONS_REASON} else reason


def _server_not_recorded_error(address: str) -> NotFoundError:
    return NotFoundError(f"{address} is not recorded", hint="kingbus instance list")


def _advise_without_seed(obstacle: str, address: str) -> str:
    """Return the hint for a replica that may need a rebuild, if `instance seed` cannot copy from its managed source."""
    rebuild = f"{REBUILD_FROM_DUMP}: {format_instance_add_command(address)}"
    if obstacle in {PromotionObstacleKind.FILTERS, PromotionObstacleKind.SKIPS}:
        return f"if it needs every row, remove that setting, {rebuild}"
    if obstacle == PromotionObstacleKind.STOPPED:
        return f"fix the cause and start its replication; or {rebuild}"
    verify = format_instance_verify_command(address)
    return f"once it replicates, compare its rows: {verify}; if it cannot replicate, or the rows differ, {rebuild}"


def _build_instance_reply(
    entry: DatabaseInstance,
    record: ServerRecord,
    found: PromotionAssessment,
    channel: str,
    *,
    server_id: int | None,
    is_approved: bool,
    is_replicating: bool | None,
    unknown_to_proxies: int,
    is_managed: bool,
    is_by_position: bool,
) -> InstanceData:
    reason, hint = found.reason, found.hint
    if entry.role == ROLE_SOURCE:
        reason = "it is the source"
        if entry.data_risk_reason:
            reason += f", and {'is' if entry.suspect else 'may be'} suspect: {entry.data_risk_reason}"
        if not is_approved:
            reason += ", but no administrator has approved its address for guards"
            hint = format_approve_address_command(entry.address)
    elif is_managed and found.code == PromotionObstacleKind.UNSEEN:
        reason, hint = "this site is only a relay, so no guard checks it", ""
    elif is_managed and found.hint_erases:
        hint = _advise_without_seed(found.code, entry.address)
        found = replace(found, hint=hint)
    elif is_by_position and found.code == PromotionObstacleKind.UNSEEN:
        reason, hint = describe_need_for_gtids("a promotion"), SWITCH_GTIDS_ON_HINT
    elif not is_approved and found.code == PromotionObstacleKind.UNSEEN:
        reason = "guards do not log in there, because no administrator has approved the address"
        hint = format_approve_address_command(entry.address)
    elif found.code == PromotionObstacleKind.UNSEEN:
        reason = "no guard has checked it yet"
        hint = "no guard has checked this server yet; if no guard runs, start one: kingbus source guard --as USER"
    recorded = {each.name: getattr(entry, each.name) for each in fields(entry)}
    recorded["suspect"] = entry.suspect or None
    return InstanceData(
        **recorded,
        lacks=entry.suspect,
        suspect_number=record.suspect_number,
        verified_at=time_text(record.verified_at),
        lax_flushing=record.lax_flushing,
        server_id=server_id,
        is_approved=is_approved,
        promotable=found.is_promotable,
        verdict=found.verdict,
        code=found.code,
        # Shorten the reason, because it may quote a GTID set of any length.
        reason=escape_and_truncate(reason, 2000),
        hint=add_channel_option_to_commands(hint, channel) if len(hint) <= 2000 else "",
        hint_erases=found.hint_erases and hint == found.hint,
        version=found.version or None,
        seconds_behind=found.seconds_behind,
        missing_transactions=found.missing,
        is_replicating=is_replicating,
        unknown_to_proxies=unknown_to_proxies,
    )


def add_unchecked_replica_rows(rows: list[dict[str, Any]], replicas: list[str], channel: str) -> list[dict[str, Any]]:
    """Add the addresses of connected `replicas` to the list of failover candidates (`rows`), marked as unchecked,
    unless they are already listed. Unfit and unreachable servers are sorted last.
    """
    listed = {each["mysql_addr"] for each in rows}
    others = [
        describe_failover_candidate(
            add_channel_option_to_hint(assess_unverified_address(each), channel), stored=(), following=""
        ).model_dump()
        for each in replicas
        if each not in listed
    ]
    return sorted([*rows, *others], key=lambda each: each["verdict"] in {"unfit", "unreachable"})


_SHOWN_GTID_SET_CHARACTERS_MAX = 4000
"""The longest GTID set text that is shown for a failover candidate, because a few hundred such sets must fit into a
reply of 1 MiB.
"""


def describe_failover_candidate(found: PromotionAssessment, *, stored: Sequence[str], following: str) -> CandidateData:
    """Build the admin API's assessment of a database server as a failover target.

    `stored` lists the configured source addresses, and `following` is the address that a failover would choose by
    default.
    """
    sets = [str(found.missing_set), str(found.extra_gtids)]
    missing, extra = (text if len(text) <= _SHOWN_GTID_SET_CHARACTERS_MAX else None for text in sets)
    return CandidateData(
        mysql_addr=found.address,
        verdict=found.verdict,
        code=found.code,
        reason=found.reason,
        hint=found.hint,
        version=found.version or None,
        server_uuid=found.server_uuid or None,
        relay_account=found.relay_account or None,
        is_stored=found.address in stored,
        is_replica=found.is_replica,
        is_next=found.address == following,
        missing_gtid_set=missing,
        missing_transactions=found.missing,
        extra_gtid_set=extra,
        extra_transactions=found.extra_gtids.count(),
        redefined_columns=found.redefined_columns,
        seconds_behind=found.seconds_behind,
    )
