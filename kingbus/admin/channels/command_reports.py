"""The routes with which commands tell the journal what they have done at a database server."""

import time
from collections import deque
from typing import Annotated, Final

from pydantic import Field

from kingbus.admin.api.schema import HostPort, OfChannel
from kingbus.admin.common.operation import LeaderRoute
from kingbus.base.texts import format_count_with_noun
from kingbus.relay.accounts.roles import AdminApiRole
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.state.instances import list_instances

QUEUED_REPORTS_MAX: Final = 16


class ServerEvent(OfChannel):
    """A report about a database server. `identity` is its UUID, or `mariadb-server-ID`."""

    address: HostPort
    identity: Annotated[str, Field(max_length=100)] = ""


class AppliedUndo(ServerEvent):
    """A report that `recover undo` has committed. `gtids` and `tables` may be shortened."""

    transactions: Annotated[int, Field(ge=1, lt=1 << 63)]
    gtids: Annotated[str, Field(max_length=200)]
    tables: Annotated[str, Field(max_length=200)]
    rows: Annotated[int, Field(ge=0, lt=1 << 63)]
    skipped: Annotated[int, Field(ge=0, lt=1 << 63)] = 0


class SemiSyncOff(ServerEvent):
    """A report that `source semi-sync off` has switched semi-sync off at a server."""

    commits_hung: bool = False


class CommandReports:
    """Holds the reports about one channel until the leader's journal writer takes them."""

    TAG = "audit"

    def __init__(self, relay: ChannelBinlogReader) -> None:
        self._relay = relay
        self._queued: deque[tuple[str, str, str, float]] = deque(maxlen=QUEUED_REPORTS_MAX)

    @LeaderRoute(
        "POST",
        "/events/undo",
        name="note_undo",
        role=AdminApiRole.OPERATE,
        summary="Record in the event journal that an undo was applied",
        audit_words="report an undo",
    )
    async def note_undo(self, request: AppliedUndo) -> str:
        text = (
            f"an operator undid {format_count_with_noun(request.transactions, 'transaction')} at "
            f"{self._address_of(request)} ({request.gtids}), which changed "
            f"{format_count_with_noun(request.rows, 'row')} of {request.tables}"
        )
        if request.skipped:
            text += f" and skipped {format_count_with_noun(request.skipped, 'row')}"
        self._queued.append(("undo", "undone", text, time.time()))
        return ""

    @LeaderRoute(
        "POST",
        "/events/semi-sync-off",
        name="note_semi_sync_off",
        role=AdminApiRole.OPERATE,
        summary="Record in the event journal that an operator has switched semi-sync off",
        audit_words="report that semi-sync was switched off",
    )
    async def note_semi_sync_off(self, request: SemiSyncOff) -> str:
        address = self._address_of(request)
        text = f"an operator switched semi-sync off at {address}"
        if request.commits_hung:
            text += " (the emergency exit)"
            text += "; the sessions whose commits hung were ended without a confirmation"
        self._queued.append(("emergency-exit", "switched-off", text, time.time()))
        return ""

    def take(self) -> list[tuple[str, str, str, float]]:
        """Return and forget the queued reports, each as subject, state, text and time."""
        events = list(self._queued)
        self._queued.clear()
        return events

    def _address_of(self, report: ServerEvent) -> str:
        """Return the server's recorded address, because the operator may have typed another."""
        choice, config = self._relay.state.choice, self._relay.state.source_config
        if choice is None or not report.identity:
            return report.address
        known = {each.identity: each.address for each in list_instances(choice, config)}
        return (known | {choice.server_uuid: choice.address}).get(report.identity, report.address)
