"""Calls off a promotion that has failed in this process, and tells the operator what is left."""

from collections.abc import Callable, Sequence
from contextlib import nullcontext, suppress
from dataclasses import dataclass
from http import HTTPStatus

from kingbus.admin.api.client import AdminApiError
from kingbus.base.errors import KingbusError
from kingbus.failover.promotion import notes
from kingbus.failover.promotion.call_off import restore_servers
from kingbus.failover.promotion.observations import PromotionObservations
from kingbus.failover.shared.observations import ConcurrentPromotionError, PromotionRecord
from kingbus.failover.shared.record import PromotionRecordStore
from kingbus.failover.shared.relay import PromotionRelayClient
from kingbus.mysql.servers.replica_status import ReplicaStatus
from kingbus.mysql.servers.server import OperatorAccount
from kingbus.relay.state.promotion import PROMOTION_BEGUN, PROMOTION_CALLED_OFF


@dataclass(frozen=True, slots=True, kw_only=True)
class FailedPromotion:
    """What a run knows beyond the cluster's record, so that it can go back even while the cluster is down."""

    relay: PromotionRelayClient
    records: PromotionRecordStore
    account: OperatorAccount
    report: Callable[[str], None]
    may_be_changed: bool
    """Whether a request to switch the relay may have taken effect."""
    has_changed: bool
    has_upstreams: bool
    links_before: Sequence[ReplicaStatus]
    undo: list[str]
    temporary_user: str

    def call_off(self, record: PromotionRecord, observed: PromotionObservations) -> list[str]:
        """Restore the servers' settings unless it is too late, and return notes on their state."""
        call_off = f"`{self.account.command('call-off')}`"
        # Decide whether the promotion can still be called off. That is possible before the relay has switched to the
        # new source, and even afterwards while that server still replicates from its own primary.
        is_open = record.state == PROMOTION_BEGUN and (not self.may_be_changed or self.has_upstreams)
        is_recorded = False
        try:
            if record.id:
                record, is_recorded = (self.records.begin_call_off(record), True)
        except AdminApiError as error:
            is_open = (
                self._was_promotion_called_off_elsewhere(record) if error.status == HTTPStatus.CONFLICT else is_open
            )
        if not (is_open or is_recorded):
            if not self.may_be_changed:
                return []  # There is nothing to undo, because another server has become the source.
            changed = f"the relay {'has' if self.has_changed else 'may have'} changed"
            ways = "keep the old source read-only, and repeat this or promote another server"
            return [f"{changed} to {record.candidate}: {ways}"]

        def confirm() -> None:
            # If the call-off could not be recorded in the cluster, the cluster is probably unreachable. Ignore API
            # errors in that case, and rely on this process's own copy of the promotion's state.
            with nullcontext() if is_recorded else suppress(AdminApiError):
                self.records.check_is_latest_promotion(record)

        def reopened(address: str) -> None:
            if is_recorded:
                self.relay.record_source_writable_again(observed.relay, address)

        try:
            found = restore_servers(
                record,
                observed.relay,
                self.account,
                self.report,
                is_urgent=observed.by_guard,
                confirm=confirm,
                reopened=reopened,
                suspect=self.relay.report_start_and_check_row_loss,
                links_before=self.links_before,
            )
            if is_recorded:
                self.records.record_promotion_state(record, PROMOTION_CALLED_OFF)
        except ConcurrentPromotionError as error:
            return [f"{error}: kingbus source status"]
        except KingbusError as error:
            return [f"{error}; the old source may still be read-only. To restore it, run {call_off}"]
        found.append(f"the promotion is called off; the relay's source is {observed.relay.source}, as before")
        if record.id and not is_recorded:
            found.append(f"if `kingbus status` still shows the promotion as unfinished, run {call_off}")
        return found + notes.candidate_cleanup_notes(observed.new, self.undo, self.temporary_user)

    def _was_promotion_called_off_elsewhere(self, record: PromotionRecord) -> bool:
        """Return whether the cluster shows that another command has called off this promotion, and the relay still has
        its old source. Return False if the cluster cannot be asked.
        """
        with suppress(KingbusError):
            relay = self.relay.state()
            last = relay.promotion
            is_over = last is not None and (last.id, last.state) == (record.id, PROMOTION_CALLED_OFF)
            return is_over and relay.source == record.replaces
        return False
