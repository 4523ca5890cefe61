"""Serves the cluster's journal of events (`GET /events`) from this node's copy of the replicated state."""

from collections.abc import Sequence
from typing import Annotated

from kingbus.admin.api.schema import Data, time_text
from kingbus.admin.common.operation import QueryParameter, Route
from kingbus.base.pb.command_pb2 import JournalLine
from kingbus.relay.accounts.roles import AdminApiRole
from kingbus.relay.log.relays import RelayStateMachine
from kingbus.relay.state.last_lines import JOURNAL_LINES_MAX


class JournalData(Data):
    """An entry in the cluster's event history (`kingbus events`). It says that `subject`, such as a node or a replica,
    entered `state` at `time`. Later entries have higher ids.
    """

    id: int
    time: str
    kind: str
    subject: str
    state: str
    text: str
    code: str | None = None
    """The machine-readable code of the problem that this event in the cluster's history reports. The event marks the
    problem's start, or its end if `state` is `over` or `obsolete`.
    """


class JournalReader:
    """Serves `GET /events`, the history of cluster events such as elections and failovers. Every node has a copy of
    this journal, so the route works without a leader.
    """

    TAG = "audit"

    def __init__(self, relays: RelayStateMachine) -> None:
        self._relays = relays

    @Route(
        "GET",
        "/events",
        role=AdminApiRole.READ,
        summary="What happened in the cluster",
        description="Returns the newest entries of the event journal, oldest first. With "
        "`after`, only later entries than the one with that id are returned.",
    )
    def events(
        self,
        after: Annotated[int, QueryParameter(ge=0)] = 0,
        limit: Annotated[int, QueryParameter(ge=1, le=JOURNAL_LINES_MAX)] = JOURNAL_LINES_MAX,
    ) -> list[JournalData]:
        return select_journal_entries(self._relays.state.journal, after=after, limit=limit)


def select_journal_entries(held: Sequence[JournalLine], *, after: int, limit: int) -> list[JournalData]:
    """Return the newest `limit` entries of the cluster's event journal whose ids are greater than `after`, oldest
    first.
    """
    found = [line for line in held if line.time > after]
    return [
        JournalData(
            id=line.time,
            time=time_text(line.time / 1e6) or "",
            kind=line.kind,
            subject=line.subject,
            state=line.state,
            text=line.text,
            code=line.code or None,
        )
        for line in found[-limit:]
    ]
