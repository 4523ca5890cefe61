"""The leader's routes that record the steps of promoting a replica to source, and that tell load balancers which server
accepts writes.

Nodes never change a database server. A command-line client or a guard does that, after it has asked the leader to
record each step in the Raft log.
"""

import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final

from kingbus.admin.api import schema
from kingbus.admin.api.errors import no_leader
from kingbus.admin.channels.models import PromotionData, describe_promotion
from kingbus.admin.channels.stored_source import require_chosen_source
from kingbus.admin.common.operation import ForwardedLeaderOperation, LeaderRoute
from kingbus.base.errors import KingbusError
from kingbus.base.pb.command_pb2 import Promotion, SourceChoice
from kingbus.cluster.node.clocks import read_voters_time
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.failover.node import models, promotion_record
from kingbus.failover.node.promotion_evidence import PromotionObservations
from kingbus.failover.node.proxies.locations import (
    PRIMARY_CHECK_PATH,
    WRITABILITY_UNKNOWN_TEXT,
    locate_servers,
    offer_to_members,
)
from kingbus.relay.accounts.roles import AdminApiRole
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.source.reach.monitor import SourceReachability, SourceReachabilityMonitor
from kingbus.relay.source.receiver import BinlogReceiver
from kingbus.relay.state import leftovers
from kingbus.relay.state.promotion import PROMOTION_BEGUN, PROMOTION_DONE, PROMOTION_SOURCE_SWITCHED

PROMOTION_PATH: Final = "/binlog/syncer/promotion"
SOURCE_PROBE_WAIT_SECONDS: Final = 4.0
"""Before a replica is promoted, how long the leader waits for the nodes to confirm that the old source is dead. This
allows for one round of login attempts to a frozen source.
"""
STUCK_PROMOTION_GRACE_SECONDS: Final = 2
PRIMARY_PROBE_WAIT_SECONDS: Final = 1.0


@dataclass(eq=False, kw_only=True)
class PromotionOperations:
    """The leader's operations that record the promotion of a replica to source on one replication channel, and that
    report which server currently accepts writes.
    """

    TAG = "source"

    node: RaftDriver
    relay: ChannelBinlogReader
    receiver: BinlogReceiver
    reach: SourceReachabilityMonitor
    evidence: PromotionObservations
    doubt_commits: Callable[[], str]
    _doubted: tuple[int, float] = field(default=(0, 0.0), init=False)
    """The id of an unfinished promotion that a client wants to replace, and the monotonic time of its first
    request. `STUCK_PROMOTION_GRACE_SECONDS` is counted from that time.
    """

    @LeaderRoute(
        "POST",
        PROMOTION_PATH,
        name="begin_promotion",
        role=AdminApiRole.OPERATE,
        summary="Begin a promotion",
        audit_words="begin a promotion",
        description="Refused if the current source is no longer the server named in `replaces`, or if another replica "
        "is being promoted. An unfinished promotion of the same replica is returned instead of a new one.",
        reply_data_type=PromotionData,
    )
    async def begin(self, request: models.BeginPromotion) -> dict[str, Any]:
        require_chosen_source(self.receiver.records, "a promotion")
        reach = None
        if promotion_record.needs_source_probe(self.relay.state.choice, request):
            reach = await self.reach.now(seconds=SOURCE_PROBE_WAIT_SECONDS)
        is_lost = reach is not None and reach.state == "lost"

        def change(choice: SourceChoice) -> None:
            is_gone = is_lost or self._may_abandon_promotion(choice.promotion, request)
            config = self.relay.state.source_config
            promotion_record.begin_promotion(choice, config, request, is_lost=is_gone, now=read_voters_time(self.node))
            is_by_hand = choice.promotion.state == PROMOTION_BEGUN and not (request.by_guard or request.abandons)
            if is_by_hand:
                is_unread = request.is_lost or not self.receiver.get_session_state().is_running
                choice.promotion.commit_doubt = self.doubt_commits() if is_unread else ""

        stored = await self.receiver.records.update_source_choice(change)
        self.evidence.record_promotion_start(stored.promotion, reach, is_lost=request.is_lost)
        return describe_promotion(stored.promotion).model_dump()

    def _may_abandon_promotion(self, present: Promotion, request: models.BeginPromotion) -> bool:
        """Return whether a new promotion may replace an earlier one in which the relay switched to a replica that was
        never made writable.

        If the client merely cannot reach that replica, it must first wait `STUCK_PROMOTION_GRACE_SECONDS`, so that
        another client has time to finish the earlier promotion.
        """
        if present.state != PROMOTION_SOURCE_SWITCHED or request.abandons != present.id:
            return False
        if self._doubted[0] != present.id:
            self._doubted = present.id, time.monotonic()
        return not request.is_lost or time.monotonic() - self._doubted[1] >= STUCK_PROMOTION_GRACE_SECONDS

    @LeaderRoute(
        "PUT",
        PROMOTION_PATH,
        name="advance_promotion",
        role=AdminApiRole.OPERATE,
        summary="Record a step of a promotion",
        audit_words="continue a promotion",
        is_promotion_step=True,
        description="Once a promotion is `switched`, meaning that the relay replicates from "
        "the new source, it can no longer be called off.",
        reply_data_type=PromotionData,
    )
    async def advance(self, request: models.AdvancePromotion) -> dict[str, Any]:
        require_chosen_source(self.receiver.records, "a promotion")

        def change(choice: SourceChoice) -> None:
            was_done = choice.promotion.state == PROMOTION_DONE
            promotion_record.advance(choice, request, now=read_voters_time(self.node))
            if request.state == PROMOTION_DONE and not was_done:
                leftovers.note_promotion_done(choice)

        stored = await self.receiver.records.update_source_choice(change)
        if request.state == PROMOTION_DONE:
            self.receiver.note_made_writable(stored.address)
        self.evidence.record_promotion_timing(stored.promotion, request)
        return describe_promotion(stored.promotion).model_dump()

    @LeaderRoute(
        "POST",
        "/binlog/syncer/guard/reasons",
        name="explain_choice",
        role=AdminApiRole.OPERATE,
        summary="Report why a guard chose a candidate for promotion",
        description="The event journal shows these reasons if the guard then begins to promote that replica.",
        is_read_only_post=True,
    )
    async def explain(self, request: models.ExplainChoice) -> str:
        self.evidence.record_candidate_explanation(request)
        return ""

    @LeaderRoute(
        "PUT",
        "/binlog/syncer/rewound",
        name="note_rewound",
        role=AdminApiRole.OPERATE,
        summary="Record in the event journal that transactions were undone on a former source",
        audit_words="report a rewind",
    )
    async def note_rewound(self, request: models.Rewound) -> str:
        self.evidence.remember_undo_report(request)
        return ""

    @LeaderRoute(
        "DELETE",
        "/binlog/syncer/incident",
        role=AdminApiRole.OPERATE,
        summary="Stop reporting the source's last INCIDENT event",
        audit_words="clear/cleared the warning about an INCIDENT event",
        body_is_optional=True,
    )
    async def clear_incident(self, request: schema.OfChannel) -> str:
        # The request contains only the replication channel's name, which the router has already used to select this
        # object.
        del request
        if self.receiver.records.is_source_chosen:
            await self.receiver.records.update_source_choice(lambda choice: choice.ClearField("incident"))
        return ""

    async def read_current_source_address(self) -> str:
        """Return the current source server's address, or an empty string if none is configured.
        This is a linearizable Raft read, so the answer is current on any node. Raises UnavailableError if there is no
        leader.
        """
        try:
            await self.node.wait_until_index_applied(await self.node.read_index())
        except KingbusError as error:
            raise no_leader() from error
        config = self.relay.state.source_config
        if config is None or not config.addresses:
            return ""
        return self.receiver.records.choice(config).address

    @ForwardedLeaderOperation("GET", PRIMARY_CHECK_PATH)
    async def primary(self) -> dict[str, object]:
        """Answer a load balancer's primary check: return the source server's `address`, and in `closed` the reason why
        it accepts no writes, if any. A Raft quorum confirms that the answer is current. `ips` is for the proxies.
        """
        config = self.relay.state.source_config
        if config is None or not config.addresses:
            return {"address": "", "closed": "no source is stored"}
        asked = self.receiver.records.choice(config).address
        reach = await self.reach.now(seconds=PRIMARY_PROBE_WAIT_SECONDS)
        await self.node.wait_until_index_applied(await self.node.read_index())
        choice = self.receiver.records.choice(self.relay.state.source_config or config)
        closed = _why_not_writable(choice, reach) if choice.address == asked else "has just been chosen"
        return {"address": choice.address, "closed": closed, "ips": offer_to_members(locate_servers(self.relay.state))}


def _why_not_writable(choice: SourceChoice, reach: SourceReachability) -> str:
    record = choice.promotion
    if record.state == PROMOTION_SOURCE_SWITCHED:
        return "is still being promoted and accepts no writes yet"
    if reach.state == "lost":
        return reach.lacks or "does not answer"
    if reach.is_restart_unverified:
        return "is not verified to have all transactions since its restart"
    if reach.is_read_only:
        return "is read-only"
    is_promoted = record.state == PROMOTION_DONE and record.candidate == choice.address
    if choice.is_replica and not is_promoted:
        return "is a replica"
    return WRITABILITY_UNKNOWN_TEXT if reach.state == "unknown" or reach.is_server_identity_unknown else ""
