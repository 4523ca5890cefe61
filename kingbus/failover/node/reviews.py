"""The leader's routes and problems for what promotions have left undone.

Nodes have no administrative account. So commands and guards examine the source, and the leader keeps their result.
"""

from collections.abc import Callable, Iterator
from typing import Annotated, Any, Final, Literal

from pydantic import Field

from kingbus.admin.api.errors import ConflictError
from kingbus.admin.api.schema import Body, Data, OfChannel
from kingbus.admin.channels.stored_source import require_chosen_source
from kingbus.admin.common.operation import LeaderRoute
from kingbus.base.pb import command_pb2
from kingbus.base.pb.command_pb2 import SourceChoice
from kingbus.base.problems import Problem
from kingbus.base.texts import escape_to_one_line, format_source_rejoin_command
from kingbus.failover.node.models import EVENTS_MAX
from kingbus.failover.problems import FailoverProblem
from kingbus.relay.accounts.roles import AdminApiRole
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.source.choice.records import SourceChoiceStore
from kingbus.relay.state import leftovers

REVIEW_PATH: Final = "/binlog/syncer/review"
_CODES: Final = {
    leftovers.EVENTS: FailoverProblem.PROMOTION_EVENTS,
    leftovers.SETTINGS: FailoverProblem.PROMOTION_SETTINGS,
    leftovers.ACCOUNTS: FailoverProblem.PROMOTION_ACCOUNTS,
}


class Leftover(Body):
    """Something that the applications had at a former source, and miss at the present one."""

    kind: Literal["events", "settings", "accounts"]
    former: Annotated[str, Field(max_length=300)]
    text: Annotated[str, Field(max_length=50_000)]
    remedy: Annotated[str, Field(max_length=50_000)]
    names: Annotated[list[Annotated[str, Field(max_length=4000)]], Field(max_length=EVENTS_MAX)]
    is_former_erased: bool = False


class StoreReview(OfChannel):
    """The result of examining the source `identity`. The fields are those of the record that was read at `revision`."""

    revision: Annotated[int, Field(ge=0, lt=1 << 62)]
    identity: Annotated[str, Field(min_length=1, max_length=300)]
    reading: Annotated[str, Field(max_length=100_000)] = ""
    unread: Annotated[str, Field(max_length=300)] = ""
    leftovers: Annotated[list[Leftover], Field(max_length=3)] = []  # noqa: RUF012


class AcceptLeftover(OfChannel):
    """A request to stop reporting one kind of what promotions have left undone."""

    kind: Literal["commits", "events", "settings", "accounts"]


class LeftoverData(Data):
    """The `commits`, `events`, `settings` or `accounts` that the applications had at `former`, and may miss now."""

    kind: str
    former: str
    text: str
    remedy: str
    names: list[str]
    is_former_erased: bool


class ReviewData(Data):
    """What promotions have left undone.

    `identity` names the source that was examined last. `reading` has its settings, or while they differ those of the
    former source. `unread` is a former source with which it has yet to be compared, and `unread_identity` that
    server's identity.
    """

    source: str
    source_identity: str
    is_guarded: bool
    can_store: bool
    revision: int
    identity: str
    reading: str
    unread: str
    unread_identity: str
    leftovers: list[LeftoverData]


class ReviewOperations:
    """Keeps the review of one channel's source after a promotion."""

    TAG = "source"

    def __init__(self, *, relay: ChannelBinlogReader, records: SourceChoiceStore) -> None:
        self._relay = relay
        self._records = records

    @LeaderRoute(
        "POST",
        REVIEW_PATH,
        name="read_review",
        role=AdminApiRole.OPERATE,
        summary="Show what promotions have left undone",
        reply_data_type=ReviewData,
        is_read_only_post=True,
        body_is_optional=True,
    )
    async def read(self, request: OfChannel) -> dict[str, Any]:
        del request
        choice = self._relay.state.choice or SourceChoice()
        review = choice.review
        return ReviewData(
            source=choice.address,
            source_identity=choice.server_uuid,
            is_guarded=choice.is_guarded,
            can_store=self._records.is_source_chosen,
            revision=review.revision,
            identity=review.identity,
            reading=review.reading,
            unread=review.unread,
            unread_identity=next((old.server_uuid for old in choice.retired if old.address == review.unread), ""),
            leftovers=[
                LeftoverData(
                    kind=each.kind,
                    former=each.former,
                    text=each.text,
                    remedy=each.remedy,
                    names=list(each.names),
                    is_former_erased=each.is_former_erased,
                )
                for each in review.leftovers
            ],
        ).model_dump()

    @LeaderRoute(
        "PUT",
        REVIEW_PATH,
        name="store_review",
        role=AdminApiRole.OPERATE,
        summary="Record how the source differs from what the applications had",
        audit_words="record/recorded the review of the source",
        description="Refused if the source or the record has changed since `revision` was read.",
    )
    async def store(self, request: StoreReview) -> str:
        def change(choice: SourceChoice) -> None:
            review = choice.review
            if (request.revision, request.identity) != (review.revision, choice.server_uuid):
                raise ConflictError("the source or its review has changed meanwhile", hint="kingbus source review")
            kept = [each for each in review.leftovers if each.kind == leftovers.COMMITS]
            found = [*kept, *(command_pb2.Leftover(**each.model_dump()) for each in request.leftovers)]
            review.CopyFrom(
                type(review)(
                    revision=review.revision + 1,
                    identity=request.identity,
                    reading=request.reading,
                    unread=request.unread,
                    leftovers=found,
                )
            )

        await self._update(change)
        return ""

    @LeaderRoute(
        "DELETE",
        REVIEW_PATH,
        name="accept_leftover",
        role=AdminApiRole.OPERATE,
        summary="Accept something that a promotion has left undone",
        audit_words="accept/accepted what a promotion left undone",
    )
    async def accept(self, request: AcceptLeftover) -> str:
        if self._records.is_source_chosen:
            await self._update(lambda choice: leftovers.accept(choice, request.kind))
        return ""

    async def _update(self, change: Callable[[SourceChoice], None]) -> None:
        require_chosen_source(self._records, "the review")
        await self._records.update_source_choice(change)


def list_leftover_problems(choice: SourceChoice) -> Iterator[Problem]:
    """Yield a problem for each leftover. Its action tells how to mend it, and how to accept it."""
    for each in choice.review.leftovers:
        accept = f"kingbus source review --accept {each.kind}"
        if each.kind == leftovers.COMMITS:
            text = f"commits that {each.former} confirmed before a promotion replaced it may be missing: {each.text}"
            rejoin = format_source_rejoin_command(each.former)
            action = f"when {each.former} is back, `{rejoin}` saves what only it has; to go on without that: `{accept}`"
            yield Problem(
                code=FailoverProblem.PROMOTION_COMMITS,
                subject=each.former,
                text=escape_to_one_line(text),
                action=action if each.former_identity else accept,
            )
        elif each.kind in _CODES and choice.review.identity == choice.server_uuid:
            # The statements come last, so that they can be pasted.
            check = "" if choice.is_guarded else ", and confirm with `kingbus source review --as USER`"
            yield Problem(
                code=_CODES[each.kind],
                subject=choice.address,
                text=escape_to_one_line(each.text),
                action=f"if that is intended: `{accept}`. Otherwise mend it{check}: {escape_to_one_line(each.remedy)}",
            )
        elif each.kind in _CODES:
            # The remedy was made for an earlier source, and could do harm there now.
            yield Problem(
                code=_CODES[each.kind],
                subject=choice.address,
                text=escape_to_one_line(f"the source has changed again, and is not examined yet. Before, {each.text}"),
                action="kingbus source review --as USER",
            )
