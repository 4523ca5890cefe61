"""Answers `POST /recovery/plan`: how to bring a backup to a chosen end. Changes nothing.

The node that receives the request reads its own log and the archive.
"""

from collections.abc import Sequence
from dataclasses import replace
from operator import itemgetter
from typing import Annotated, Final, Self

from pydantic import Field, StrictBool, model_validator

from kingbus.addresses import Address
from kingbus.admin.channel import Channel
from kingbus.admin.errors import BadRequestError
from kingbus.admin.replies import Data
from kingbus.admin.schema import GTID_SET_CHARACTERS_MAX, OfChannel, time_text
from kingbus.binlog.gtid import GtidSet, MalformedGtidSetError
from kingbus.recovery.commit_times import MICROSECONDS
from kingbus.recovery.ends import FoundEnd, NothingBeforeError, find_end, find_moment
from kingbus.recovery.plan import one_transaction, plan_recovery, text_of
from kingbus.recovery.plan_later import later_changes
from kingbus.recovery.plan_start import contained_at
from kingbus.recovery.plan_statements import LEFT_OUT_MAX, Dialect, by_hand, each_gtid
from kingbus.recovery.whole_log import whole_log
from kingbus.relay.ended_log import EndedState
from kingbus.relay.log_end import LogEnd
from kingbus.relay.served_rows import Readable
from kingbus.state.gaps import before_files
from kingbus.units import parse_time

_GTID_CHARACTERS_MAX: Final = 100
Gtid = Annotated[str, Field(min_length=1, max_length=_GTID_CHARACTERS_MAX)]


class PlanRecovery(OfChannel):
    """A backup, by its GTID set or else by the position at which it was taken, and an end.

    `search` finds later changes to the tables of omitted transactions, for which the log is read.
    """

    backup_gtids: Annotated[str | None, Field(max_length=GTID_SET_CHARACTERS_MAX)] = None
    backup_file: Annotated[str, Field(max_length=512)] = ""
    backup_position: Annotated[int, Field(ge=0)] = 0
    before: Gtid | None = None
    after: Gtid | None = None
    until: str | None = None
    without: list[Gtid] = Field(default_factory=list, max_length=LEFT_OUT_MAX)
    search: StrictBool = True

    @model_validator(mode="after")
    def _check(self) -> Self:
        if (self.backup_gtids is None) == (not self.backup_file):
            raise ValueError("give either backup_gtids or backup_file with backup_position")
        if sum(each is not None for each in (self.before, self.after, self.until)) != 1:
            raise ValueError("give one of before, after and until")
        if self.until is not None:
            try:
                parse_time(self.until)
            except ValueError as error:
                raise ValueError(f"until is {error}") from None
        return self


class PlannedFileData(Data):
    """The part of a file to apply: `bytes` before the position `until`."""

    file: str
    bytes: int
    until: int
    archived: bool


class LaterData(Data):
    """A later transaction that changes the same table as an omitted one."""

    gtid: str
    time: str | None
    kind: str
    tables: list[str]


class StopData(Data):
    """An omitted transaction, the set executed `before` it, and later ones that may need it."""

    gtid: str
    before: str
    later: list[LaterData]


class RecoveryPlanData(Data):
    """The plan. `missing` transactions are in neither log nor archive. `time`, `file` and
    `position` are those of the end.

    `seconds` is a rough estimate. `statements` perform it manually, with a replication user. For
    `certain` and `received_until` see `recovery.ends`.
    """

    complete: bool
    missing: str
    given_up: str
    """Transactions before the end that were given up, and are not applied."""
    from_: str = Field(serialization_alias="from")
    end: str
    time: str | None
    file: str
    position: int
    transactions: int
    bytes: int
    seconds: int
    files: list[PlannedFileData]
    stops: list[StopData]
    addresses: list[str]
    statements: list[str]
    flavor: str
    source_uuids: list[str]
    source_ids: list[int]
    certain: bool
    received_until: str | None


async def plan(
    channel: Channel,
    wanted: PlanRecovery,
    *,
    addresses: Sequence[str],
    received_until: float | None,
) -> RecoveryPlanData:
    """`addresses` are those of the channel's listeners, `received_until` is as for `find_moment`.

    Raises BadRequestError, and the errors of finding the end and of planning.
    """
    archive, state = channel.archive, channel.relay.state
    served = archive if archive is not None and archive.status().serving else None
    log = await whole_log(channel.relay, served)
    left_out = [_one("without", text) for text in wanted.without]
    found = await _end(log, wanted, received_until)
    backup = await _backup(log, wanted)
    # The dump does not send these, so they are only part of the end if the backup has them.
    given_up = EndedState(lambda: log.state, found.end).given_up.intersect(found.end.executed)
    given_up = given_up.subtract(backup)
    end = replace(found.end, executed=found.end.executed.subtract(given_up))
    all_left_out = GtidSet()
    for gtid in left_out:
        all_left_out.update(gtid)
    made = await log.in_thread(lambda: plan_recovery(log.state, backup, end, left_out=all_left_out))
    stops = [(before.subtract(given_up), gtid) for before, gtid in await _stops(log, left_out)]
    source = state.source
    statements: list[str] = []
    if not made.missing:
        statements = by_hand(
            Dialect.of(state.flavor, source.source_version if source is not None else ""),
            start=made.start,
            end=end.executed,
            stops=stops,
            node=Address.parse(addresses[0]) if addresses else None,
            following=wanted.before or "",
        )
    return RecoveryPlanData(
        complete=not made.missing,
        missing=str(made.missing),
        given_up=str(given_up),
        from_=text_of(made.start),
        end=text_of(end.executed),
        time=time_text(end.time),
        file=end.file,
        position=end.position,
        transactions=made.transactions,
        bytes=made.size,
        seconds=made.seconds,
        files=[
            PlannedFileData(
                file=part.file, bytes=part.size, until=part.until, archived=part.archived
            )
            for part in made.parts
        ],
        stops=[
            StopData(
                gtid=next(iter(each_gtid(gtid))),
                before=text_of(before),
                later=await _later(log, gtid, before, end) if wanted.search else [],
            )
            for before, gtid in stops
        ],
        addresses=list(addresses),
        statements=statements,
        flavor=state.flavor,
        source_uuids=[uuid.lower() for uuid in state.source_uuids],
        source_ids=[source.source_id] if source is not None else [],
        certain=found.certain,
        received_until=time_text(found.received_until),
    )


async def _end(log: Readable, wanted: PlanRecovery, received_until: float | None) -> FoundEnd:
    if wanted.before is not None:
        return FoundEnd(end=await find_end(log, before=_one("before", wanted.before)))
    if wanted.after is not None:
        return FoundEnd(end=await find_end(log, after=_one("after", wanted.after)))
    assert wanted.until is not None, "validated"
    return await find_moment(log, parse_time(wanted.until), received_until=received_until)


async def _backup(log: Readable, wanted: PlanRecovery) -> GtidSet:
    if wanted.backup_gtids is None:
        return await contained_at(log, wanted.backup_file, wanted.backup_position)
    try:
        return GtidSet.parse(wanted.backup_gtids)
    except MalformedGtidSetError as error:
        raise BadRequestError(f"backup_gtids: {error}") from error


async def _stops(log: Readable, left_out: list[GtidSet]) -> list[tuple[GtidSet, GtidSet]]:
    """Each omitted transaction, after what was executed before it, in the log's order."""
    found: list[tuple[tuple[int, int], GtidSet, GtidSet]] = []
    for gtid in left_out:
        try:
            end = await find_end(log, before=gtid)
            found.append(((end.ordinal, end.position), end.executed, gtid))
        except NothingBeforeError:
            found.append(((0, 0), before_files(log.state), gtid))
    found.sort(key=itemgetter(0))
    return [(before, gtid) for _, before, gtid in found]


async def _later(log: Readable, gtid: GtidSet, before: GtidSet, end: LogEnd) -> list[LaterData]:
    return [
        LaterData(
            gtid=each.gtid,
            time=time_text(each.time / MICROSECONDS),
            kind=each.kind,
            tables=list(each.tables),
        )
        for each in await later_changes(log, gtid, before=before, end=end)
    ]


def _one(field: str, text: str) -> GtidSet:
    try:
        return one_transaction(text)
    except MalformedGtidSetError as error:
        raise BadRequestError(f"{field}: {error}") from error
