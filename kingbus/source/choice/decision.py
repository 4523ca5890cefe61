"""Decides whether the relay pulls from a server: continue, change, wait or stop. Pure.

`decide` takes what is stored (`Known`), what a server reports (`ServerReport`) and why it is asked
(`Context`). The first rule of `RULES` that applies is the answer. The receiver, the monitor, and
the commands `source check`, `start`, `candidates` and `failover` all ask here, and `status` and
`doctor` show the answers. The table in docs/reference/source-decision.md is generated from `ROWS`.
"""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Final, Literal, NamedTuple, TypeAlias

from kingbus.binlog.gtid import GtidSet
from kingbus.binlog.mariadb_gtid import Position
from kingbus.errors import KingbusError
from kingbus.pb.command_pb2 import HistoryDiffers, ReceiverSession, SourceChoice, SourceConfig
from kingbus.servers.errors import SourceRefusedError, SourceUnreachableError
from kingbus.servers.group import members_of, reason_to_leave
from kingbus.servers.server_info import POSITION, SourceInfo, is_present
from kingbus.servers.session_plan import given_flavor, other_flavor, start_set, starts_now
from kingbus.source.choice.codes import Code
from kingbus.source.choice.flavors import sets_of
from kingbus.source.choice.flavors.server_sets import own_of
from kingbus.source.choice.history import (
    HISTORY_DIFFERS,
    Difference,
    differing,
    record_of_loss,
    remedies,
)
from kingbus.state.choice import (
    FAILOVER,
    MOVED,
    NAMED,
    PEER,
    PROMOTED,
    written_by,
    written_by_others,
)
from kingbus.state.filtered_replicas import filtered_as
from kingbus.state.identity import GALERA_MARK, identity_of
from kingbus.state.promotion import open_promotion
from kingbus.texts import seed_command, shell_word, unmarked

Action: TypeAlias = Literal["continue", "change", "wait", "stop"]
"""`wait` may end by itself; `stop` needs an operator."""

Health: TypeAlias = Literal["working", "doubtful", "demoted", "lost"]
"""Of the chosen source. `doubtful`: the last attempt failed, or it has been silent for seconds;
`demoted`: it replicates although it used to take writes; `lost`: it has not answered for long.
One that has only become read-only is `doubtful`."""

DIVERGENCES: Final = {
    code: code.value
    for code in (
        *(Code.SECOND_WRITER, Code.STRANDED, Code.AHEAD, Code.GAP),
        *(Code.ERRANT, Code.STRAY, Code.ABANDONED, Code.UNPROVEN),
    )
} | dict.fromkeys((Code.LOST, Code.DIFFERS, Code.ON_RECORD), HISTORY_DIFFERS)
"""The codes of `health.table` by rule. What is `lost` or `differs` is `on-record` a moment later.
`elsewhere` only refuses a command."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Known:
    """What is stored."""

    config: SourceConfig
    choice: SourceChoice
    source: ReceiverSession | None = None
    """The last session."""
    executed: GtidSet = field(default_factory=GtidSet)
    needed: GtidSet = field(default_factory=GtidSet)
    """`executed` without what was given up."""
    position: Position | None = None
    """Of MariaDB, the last GTIDs of `needed` in the order of the log; None for the highest."""
    accepted: GtidSet = field(default_factory=GtidSet)
    before_start: GtidSet = field(default_factory=GtidSet)
    """What MariaDB had before the newest file, also of servers that wrote before the relay
    began."""
    purged: GtidSet = field(default_factory=GtidSet)
    """What the relay has no files of, or will have none once it is past an accepted gap."""
    live_domains: frozenset[int] = frozenset()
    """The MariaDB domains that the last source has not deleted."""
    is_empty: bool = True
    flavor: str = ""
    """The flavor of the relay's log; "" until it has a file."""
    differing: Mapping[str, HistoryDiffers] = field(default_factory=dict)
    own_id: int = 0
    own_uuid: str = ""

    def differs_of(self, server_uuid: str) -> HistoryDiffers | None:
        """What is on record against a server."""
        return self.differing.get(server_uuid.lower())


@dataclass(frozen=True, slots=True, kw_only=True)
class Proof:
    """The result of comparing transactions. With nothing set, there was nothing to compare."""

    compared: tuple[bytes, str, int] | None = None
    """A transaction that is the same on both."""
    replaced: GtidSet = field(default_factory=GtidSet)
    """GTIDs under which the server has other transactions."""
    is_emptied: bool = False
    """Those are empty."""
    errant: GtidSet = field(default_factory=GtidSet)
    """Transactions that the relay lacks, and that the server has before the relay's last one."""
    abandoned: str = ""
    """A transaction that it has as it was before a source lost it, and wrote another."""
    refusal: str = ""
    """Why the server did not show a transaction that it has."""
    has_applied: bool = False
    """It has what its recovery is said to have left out: it was restored again since."""
    is_back: bool = False
    """The server has everything back that is on record against it."""

    @property
    def has_fault(self) -> bool:
        return bool(self.replaced or self.errant or self.abandoned or self.refusal)


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerReport:
    """What was found at an address, on one connection."""

    address: str
    info: SourceInfo | None = None
    failure: KingbusError | None = None
    """Why `info` is missing, or why the configuration cannot work there."""
    is_attached: bool = False
    """The server replicates from this relay."""
    proof: Proof | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Former:
    """The source that a change would leave."""

    address: str
    info: SourceInfo | None = None
    """None if it was not asked, or did not answer."""
    is_attached: bool = False
    doubt: str = ""
    """Why it may have more than `info` show, although it is not lost."""
    is_written_to: bool = False
    """It has committed since the change was asked for."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Context:
    """Why a server is asked, and what else is known by then."""

    health: Health = "working"
    is_failover: bool = False
    """An operator names this server."""
    is_operator: bool = False
    """An operator asks, which may settle a difference that is on record."""
    resumes: bool = False
    """The dump will resume in the last file, and compare the last transaction itself."""
    is_better_member: bool = False
    """The server should have the role in the source's group that is followed."""
    is_stalled: bool = False
    """The relay has received nothing since this server last had more."""
    has_committed: GtidSet = field(default_factory=GtidSet)
    """Its own transactions since it has been watched, except those of the last seconds."""
    former: Former | None = None
    others: tuple[SourceInfo, ...] = ()
    """The remaining candidates of a failover."""
    accepts_unproven: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Decision:
    """`text` gives the reason, and `advice` the remedy, with its commands in backticks."""

    action: Action
    code: Code
    text: str = ""
    advice: str = ""
    cause: str = ""
    """For `cut-off`, the text without the server's address."""
    differs: HistoryDiffers | None = None
    """The difference to record in the log."""
    problem: str = ""
    """For a refusal or a divergence, its code in `health.table`."""

    @property
    def hint(self) -> str:
        """`advice` for an error message."""
        return unmarked(self.advice)

    def text_about(self, address: str) -> str:
        """The text, led by the server's address unless it has that already."""
        return self.text if address in self.text else f"{address}: {self.text}"

    @property
    def is_divergence(self) -> bool:
        """Whether the server and the relay have different transactions, so an operator decides."""
        return self.code in DIVERGENCES

    @property
    def pulls(self) -> bool:
        return self.action in {"continue", "change"}


class Ruling(NamedTuple):
    """The result of a rule that applies."""

    text: str = ""
    advice: str = ""
    differs: HistoryDiffers | None = None
    cause: str = ""


class Row(NamedTuple):
    """A possible decision. `meaning` completes "The server ..." in the manual."""

    code: Code
    action: Action
    meaning: str


class Rule(NamedTuple):
    """A row, and the function that returns a ruling if the row applies."""

    code: Code
    action: Action
    check: "Callable[[_Case], Ruling | None]"
    meaning: str


_ATTACH: Final = "kingbus replica sql --user USER"
_UNREACHABLE: Final = Row(Code.UNREACHABLE, "wait", "does not answer")
_REFUSED: Final = Row(
    Code.REFUSED, "stop", "refuses the login or the privilege, or the configuration cannot work"
)


def decide(known: Known, report: ServerReport, context: Context) -> Decision:
    """What to do about the server of a report. The code of a change is the reason of the choice."""
    failure = report.failure
    if failure is not None:
        code, action, _ = _UNREACHABLE if isinstance(failure, SourceUnreachableError) else _REFUSED
        problem = failure.problem if isinstance(failure, SourceRefusedError) else ""
        return Decision(
            action=action, code=code, text=str(failure), advice=failure.hint, problem=problem
        )
    assert report.info is not None
    case = _Case(known, report, report.info, context)
    for rule in RULES:
        found = rule.check(case)
        if found is not None:
            problem = DIVERGENCES.get(rule.code, "")
            return Decision(action=rule.action, code=rule.code, problem=problem, **found._asdict())
    raise AssertionError("the last rule always applies")


def wrong_settings(known: Known, info: SourceInfo) -> Iterator[tuple[str, str]]:
    """Each setting of a server that keeps the relay from pulling, and why."""
    flavor, own_uuid = given_flavor(known.config), known.own_uuid
    if known.flavor and known.config.flavor in {"", known.flavor}:
        if known.flavor != info.flavor:
            yield "version", other_flavor(known.flavor, info.flavor)
    elif flavor not in {"", info.flavor}:
        text = f"the source is a {info.flavor} server ({info.version})"
        yield "version", f"{text}, and a {flavor} source is configured"
    if not info.has_binlog:
        yield "log_bin", "the source writes no binary log; start it with log_bin"
    if known.config.mode != POSITION and info.gtid_mode.upper() != "ON":
        text = f"the source has gtid_mode={info.gtid_mode or 'OFF'}"
        yield "gtid_mode", f"{text}; it must be ON, or start the relay with source.mode: position"
    if not info.server_uuid:
        yield "server_uuid", "the source has no server uuid"
    elif info.server_uuid.lower() == own_uuid.lower():
        yield "server_uuid", f"the source has this relay's own server uuid {own_uuid}"
    if info.server_id == 0:
        yield "server_id", "the source has server_id=0, so it refuses every replica"
    elif info.server_id == known.own_id:
        yield (
            "server_id",
            f"source and relay have equal server ids ({known.own_id}); they must differ",
        )


def takes_writes(info: SourceInfo, *, is_attached: bool) -> bool:
    """Whether a server looks like a primary: it is writable, and does not replicate."""
    return not (info.read_only or is_attached or info.replication == "running")


def awaits_promotion(choice: SourceChoice) -> bool:
    """Whether an operator has failed over to a server that has not taken writes yet."""
    return choice.is_replica and choice.reason == FAILOVER


def is_on_purpose(known: Known) -> bool:
    """Whether the operator wants a replica as the source, so that another one will do as well.

    That is assumed as long as no server has answered. Semi-sync needs the primary.
    """
    choice = known.choice
    if known.config.semi_sync or choice.reason == FAILOVER:
        return False
    return choice.is_replica or not choice.server_uuid


def missing_at(known: Known, info: SourceInfo) -> GtidSet:
    """What a server must have to be the source, and lacks."""
    sets = sets_of(info)
    found = sets.lacking(known.needed, known.source, known.position)
    if is_present(info, known.source):
        return found
    return found.union(sets.overlooked(known.needed, known.purged, known.live_domains))


def suspects_of(known: Known, info: SourceInfo) -> GtidSet:
    """Transactions of a new source that may be errant: the relay lacks them, and they do not come
    from the servers whose transactions it has been receiving.
    """
    if known.is_empty or is_present(info, known.source) or info.is_galera:
        return GtidSet()
    extra = (
        sets_of(info)
        .never_received(known.executed.union(known.before_start))
        .subtract(known.accepted)
    )
    found = extra.only(extra.uuids() - known.executed.uuids())
    for uuid in (info.server_uuid, *(old.server_uuid for old in known.choice.retired)):
        if known.source is None or uuid != known.source.source_uuid:
            found.update(written_by(uuid, extra))
    return found


class _Case:
    """The conditions that the rules are written in terms of."""

    def __init__(
        self, known: Known, report: ServerReport, info: SourceInfo, context: Context
    ) -> None:
        self.known, self.report, self.info, self.context = known, report, info, context
        self.choice, self.address = known.choice, report.address
        self.uuid, self.sets = info.server_uuid.lower(), sets_of(info)
        self.proof = report.proof or Proof()
        self.by_position = known.config.mode == POSITION
        self.has_sets = not (self.by_position or known.is_empty)
        self.is_at_address = report.address == self.choice.address
        self.is_chosen = self.is_at_address and self.choice.server_uuid in {"", self.uuid}
        self.is_named = context.is_failover or (
            self.is_chosen and self.choice.is_new and self.choice.reason in {NAMED, FAILOVER}
        )
        self.needs_claim = not (self.is_chosen or context.is_failover)
        """It would become the source although no operator has named it."""
        self.retired = next(
            (old for old in self.choice.retired if old.server_uuid == self.uuid), None
        )

    @cached_property
    def needed(self) -> GtidSet:
        """What the server must have."""
        if self.by_position:
            return GtidSet()
        return start_set(self.known.config, self.info) if self.known.is_empty else self.known.needed

    @cached_property
    def lacks(self) -> GtidSet:
        return missing_at(replace(self.known, needed=self.needed), self.info)

    @cached_property
    def is_past(self) -> bool:
        """Whether it is at the relay's position, and lacks only earlier transactions."""
        return self.sets.is_past(self.lacks, self.needed, self.known.source, self.known.position)

    @cached_property
    def lost(self) -> GtidSet:
        if not self.has_sets:
            return GtidSet()
        return self.sets.lost_by(self.needed, self.known.source, self.known.position)

    @cached_property
    def written(self) -> GtidSet:
        """Its own transactions that the relay lacks."""
        if not self.has_sets:
            return GtidSet()
        had = self.known.executed.union(self.known.before_start)
        return self.sets.has_written(had).subtract(self.known.accepted)

    @cached_property
    def is_promoted(self) -> bool:
        if not takes_writes(self.info, is_attached=self.report.is_attached):
            return False
        return (
            self.info.replication in {"none", "unseen"} or bool(self.written) or self.feeds_source
        )

    @cached_property
    def is_member(self) -> bool:
        """Whether a replication group or Galera cluster brings it what the others write."""
        return self.info.is_galera or (self.info.group is not None and bool(self.info.group.role))

    @cached_property
    def is_twin(self) -> bool:
        """Whether it shares its GTIDs with the source: a member of the same group or Galera
        cluster, or the same server at another address.
        """
        if self.uuid == self.choice.server_uuid:
            return True
        if self.info.is_galera:
            return GALERA_MARK in self.choice.server_uuid or not self.choice.server_uuid
        members = members_of(self.known.config, self.known.source)
        seen = self.info.group.members if self.info.group is not None else ()
        return self.address in members or bool({*members, self.choice.address} & set(seen))

    @cached_property
    def is_peer(self) -> bool:
        """Whether it is as good a source as the chosen one."""
        if self.is_twin:
            return True
        is_fed = self.info.replication != "stopped" and not self.report.is_attached
        return is_on_purpose(self.known) and is_fed and not self.info.unlogged

    @cached_property
    def claim(self) -> str:
        """Why it may replace the source although no operator has named it; "" if it may not."""
        health, is_working = self.context.health, self.context.health == "working"
        if self.is_at_address:
            # Applications go there too. A stand-in behind a proxy gives way to the primary.
            is_due = not is_working or (self.choice.is_replica and self.is_promoted)
            if self.report.is_attached or not (
                is_due or (self.context.is_stalled and self.is_peer)
            ):
                return ""
            return PEER if self.is_peer else MOVED
        if self.uuid == self.choice.server_uuid and not self.context.is_stalled:
            # Another name for the source helps only if the present one does not lead there.
            is_needed = not (is_working or self.context.resumes or open_promotion(self.choice))
            return PEER if is_needed or self.context.is_better_member else ""
        if self.is_peer:
            is_due = not is_working or self.context.is_better_member or self.context.is_stalled
            return PEER if is_due else ""
        if is_working or not self.is_promoted or not self._may_return():
            return ""
        if health == "demoted" and self.lacks:
            return PROMOTED  # its writes may arrive through the source, which has more than it
        # A writable standby whose replication is stopped looks the same until somebody writes.
        is_lost = health == "lost" and not awaits_promotion(self.choice)
        return PROMOTED if self.written or self.feeds_source or is_lost else ""

    @cached_property
    def feeds_source(self) -> bool:
        """Whether its commits reach the relay through a source that has become its replica."""
        former = self.context.former
        if former is None or former.info is None or not former.info.read_only:
            return False
        has_arrived = bool(self.context.has_committed.intersect(self.known.executed))
        return self.context.health == "demoted" and has_arrived

    def _may_return(self) -> bool:
        """Whether it was never retired, or has demonstrably been promoted again."""
        if self.retired is None:
            return True
        if self.choice.reason != FAILOVER and self.context.health == "demoted":
            return True  # its successor is a replica again
        shared = self.known.executed.intersect(self.info.gtid_executed)
        has_followed = written_by_others(self.uuid, shared) > self.retired.of_others
        if has_followed and self.context.health == "demoted":
            return True  # whatever it lacks has to be named
        return has_followed and not self.lacks

    @cached_property
    def stranded(self) -> GtidSet:
        """Its own transactions that are not on their way to the relay."""
        former = self.context.former
        if self.is_twin or not self.needs_claim or self.claim:
            return GtidSet()
        if former is None or former.info is None:
            return GtidSet() if is_on_purpose(self.known) else self.written
        may_get_them = self.choice.is_replica or former.info.replication == "running"
        is_unfed = former.info.replication in {"stopped", "none"} or (
            former.info.replication != "running" and self.context.is_stalled
        )
        if may_get_them and not (former.is_attached or is_unfed):
            return GtidSet()  # the source replicates from it
        return self.written.subtract(former.info.gtid_executed)

    def left_at(self, other: SourceInfo) -> GtidSet:
        """What another server has, and neither the relay nor this one."""
        had = self.known.executed.union(self.known.before_start).union(self.info.gtid_executed)
        return sets_of(other).never_received(had).union(other.gtid_owned.subtract(had))

    @property
    def failover(self) -> str:
        return f"kingbus source failover --to {shell_word(self.address)}"


# Can it be pulled from at all? ------------------------------------------------------------------


def _unfit(case: _Case) -> Ruling | None:
    reason = next((text for _, text in wrong_settings(case.known, case.info)), "")
    return Ruling(f"{case.address}: {reason}") if reason else None


def _cut_off(case: _Case) -> Ruling | None:
    known, group = case.known, case.info.group
    reason = case.info.galera_problem or (group.problem if group is not None else "")
    if not reason and not case.is_named:
        members = members_of(known.config, known.source)
        if case.is_chosen or case.address in members or (group is not None and group.is_outside):
            is_last = is_present(case.info, known.source)
            reason = reason_to_leave(group, members, is_present=is_last)
    if not reason:
        return None
    hint = f"Let it join again: START GROUP_REPLICATION. If it replaces the group: {case.failover}"
    has_left = group is not None and not group.members
    return Ruling(f"{case.address}: {reason}", hint if has_left else "", cause=reason)


def _other_server(case: _Case) -> Ruling | None:
    if not case.by_position or case.known.is_empty or is_present(case.info, case.known.source):
        return None
    return Ruling(
        f"{case.address} is not the server that the relay was pulling from; without GTIDs the "
        "relay cannot tell where to resume",
        "Start again with an empty relay.",
    )


# May it be the source? --------------------------------------------------------------------------


def _loop(case: _Case) -> Ruling | None:
    if (
        case.is_chosen
        and case.report.is_attached
        and not (case.is_named or awaits_promotion(case.choice))
    ):
        return _attached(case)
    return None


def _attached(case: _Case) -> Ruling:
    return Ruling(f"{case.address} replicates from this relay; it can be used once it is promoted")


def _second_writer(case: _Case) -> Ruling | None:
    if case.info.read_only or not case.stranded:
        return None
    # One of two primaries that replicate from each other shows itself only by going on writing.
    goes_on = bool(case.stranded.intersect(case.context.has_committed))
    if not (case.retired is not None or case.is_promoted or goes_on):
        return None
    fence = f"kingbus source fence {shell_word(case.address)} --as USER"
    if case.retired is not None:
        return Ruling(
            f"{case.address} is a second writer: it was replaced as the source, and has committed "
            f"transactions that no replica gets: {case.sets.named(case.stranded)}",
            f"Stop its writes at once: `{fence}`",
        )
    return Ruling(
        f"{case.address} is a second writer: it takes writes beside the source, and has committed "
        f"transactions that no replica gets: {case.sets.named(case.stranded)}",
        f"If it is the primary now: `{case.failover} --promote USER`. Otherwise stop its writes: "
        f"`{fence}`. Or start the source's replication from it",
    )


def _stranded(case: _Case) -> Ruling | None:
    if case.retired is None or not case.stranded:
        return None
    return Ruling(
        f"{case.address}, a former source, has transactions that no replica has: "
        f"{case.sets.named(case.stranded)}",
        f"See them with `kingbus source rejoin {shell_word(case.address)} --as USER`, and repeat "
        "at the source what matters. Then add --rewind, or rebuild it "
        f"(`{seed_command(case.address)}`). Or "
        f"stop watching it: `kingbus source forget {shell_word(case.address)}`",
    )


def _filtered(case: _Case) -> Ruling | None:
    key = identity_of(case.sets.replica_uuid, case.info.server_id)
    user = filtered_as(case.choice, key)
    # A client that gives the source's id as its own must not stop the receiver.
    if not user or is_present(case.info, case.known.source):
        return None
    return Ruling(
        f"{case.address} has replicated as user {user}, with --tables: its GTID set is complete, "
        "but it lacks the changes of all other tables",
        f"Use another server, or rebuild it: `{seed_command(case.address)}`. "
        f"If it has a full copy by now: `kingbus source reseeded {shell_word(key)}`",
    )


def _ahead(case: _Case) -> Ruling | None:
    former = case.context.former
    if not case.needs_claim or case.claim or not case.context.is_stalled or former is None:
        return None
    if former.info is None or not former.info.read_only or case.is_twin:
        return None
    extra = case.sets.never_received(case.known.executed.union(case.known.before_start))
    extra = extra.subtract(own_of(case.info, extra)).subtract(former.info.gtid_executed)
    if not extra:
        return None
    return Ruling(
        f"{case.address} has transactions that the read-only source does not get: "
        f"{case.sets.named(extra)}",
        f"Fail over to the server that wrote them, or to this one: `{case.failover}`",
    )


def _retired(case: _Case) -> Ruling | None:
    if case.needs_claim and not case.claim and case.retired is not None and not case.is_at_address:
        return Ruling(f"{case.address} was replaced as the source", f"To go back: {case.failover}")
    return None


def _standby(case: _Case) -> Ruling | None:
    if not case.needs_claim or case.claim:
        return None
    if case.report.is_attached:
        return _attached(case)
    if case.is_promoted or case.is_peer:
        return Ruling(f"{case.address} is not written to, and the source is not lost")
    return Ruling(f"{case.address} is a standby; it can be used once it is promoted")


# Is its history the relay's? --------------------------------------------------------------------


def _differs(differs: HistoryDiffers) -> Ruling:
    return Ruling(differs.reason, remedies(differs), differs)


def _on_record(case: _Case) -> Ruling | None:
    differs = case.known.differs_of(case.uuid)
    if differs is None:
        return None
    if case.context.is_operator and not case.lacks:
        is_open = case.report.proof is None or case.proof.is_back
        if is_open or case.context.accepts_unproven:
            return None
    return _differs(differs)


def _gap(case: _Case) -> Ruling | None:
    info = case.info
    had = case.known.executed if case.has_sets else case.needed
    before = case.known.before_start
    if case.known.is_empty and starts_now(case.known.config):
        before = info.gtid_executed
    missing = GtidSet() if case.by_position else case.sets.purged_gap(had, before, case.needed)
    if not missing:
        return None
    text, named = case.sets.describe_gap(missing, had, case.known.position)
    return Ruling(
        f"the source has purged transactions {text}",
        "Pull from a source that still has them, or accept that they are lost to every replica "
        f"that lacks them: `kingbus source accept-gap {named}`",
    )


def _stray(case: _Case) -> Ruling | None:
    if case.lost or not case.lacks or not (case.is_promoted or case.is_past) or case.is_member:
        return None
    if not (case.has_sets and can_give_up(case.info, case.lacks)):
        return None
    is_open = case.info.replication == "unseen" and not (case.written or case.is_past)
    if is_open and case.context.is_failover:
        return None  # its replication may only be stopped, and the operator may wait for it
    if case.is_past:
        way = "has all that came later, so it will not get them. Choose another server."
    elif obstacle := _obstacle(case):
        way = f"does not replicate, so it will not get them. {obstacle}"
    else:
        way = (
            "does not replicate, so it will not get them. Let it replicate them from the relay "
            f"(`{_ATTACH}`), and detach it again.{_unhindered(case)}"
        )
    if case.sets.takes_empty_transactions:
        way += " To rebuild the replicas instead, commit empty transactions with these GTIDs there."
    return Ruling(
        f"the relay has transactions that the source lacks: {case.lacks}",
        f"{case.address} {way} Or see what they changed, and leave that on the replicas: "
        f"`kingbus source give-up {case.lacks}`",
    )


def _lagging(case: _Case) -> Ruling | None:
    if case.lost or not case.lacks:
        return None
    hint = ""
    if not (case.report.is_attached or case.is_member):
        hint = f"Unless it only lags, let it replicate them from the relay (`{_ATTACH}`)."
        hint = _obstacle(case) or hint + _unhindered(case)
        if case.has_sets and can_give_up(case.info, case.lacks):
            hint += (
                f" Or see what they changed, and do without: kingbus source give-up {case.lacks}"
            )
    return Ruling(f"the relay has transactions that the source lacks: {case.lacks}", hint)


def _obstacle(case: _Case) -> str:
    """Why replicating what it lacks from the relay would not help; "" if it would."""
    if gone := case.lacks.intersect(case.known.purged):
        return (
            f"The relay's log does not have {gone}. Unless the server gets these from another or "
            "from the archive, rebuild it from a replica "
            f"(`{seed_command(case.address)}`), or choose another server "
            "(`kingbus source candidates`)."
        )
    had = case.known.executed.union(case.known.before_start).union(case.known.accepted)
    if more := case.sets.in_place_of(case.lacks, had):
        return (
            f"It has others in their place, {case.sets.named(more)}, which no replica would get if "
            "it took them now. Choose another server (`kingbus source candidates`)."
        )
    return ""


def _unhindered(case: _Case) -> str:
    """The applier of a promoted server would wait for the relay, and the relay for it."""
    is_hindered = case.known.config.semi_sync and not case.info.read_only
    off = f"kingbus source semi-sync off {shell_word(case.address)} --as USER"
    return f" Switch semi-sync off there until it has them: `{off}`." if is_hindered else ""


def can_give_up(info: SourceInfo, gtids: GtidSet) -> bool:
    """Whether a server that lacks these transactions will not write others under their GTIDs."""
    return not (own_of(info, gtids) or info.is_galera)


def _uncompared(case: _Case) -> Ruling | None:
    if not case.has_sets or case.report.proof is not None:
        return None
    is_trusted = case.context.accepts_unproven or (
        case.is_chosen and case.choice.unproven_at == case.known.executed.count() > 0
    )
    is_shown = case.context.resumes and is_present(case.info, case.known.source)
    if not case.lost and (is_trusted or is_shown):
        return None
    return Ruling(f"{case.address} has not shown its last transactions yet")


def _lost(case: _Case) -> Ruling | None:
    if not case.lost:
        return None
    lost = case.lost.union(case.proof.replaced)
    return _differs(record_of_loss(case.info, lost, case.known.source))


def _replaced(case: _Case) -> Ruling | None:
    gtids = case.proof.replaced
    if not gtids:
        return None
    kind = Difference.EMPTIED if case.proof.is_emptied else Difference.REPLACED
    return _differs(differing(case.info, kind, gtids))


def _abandoned(case: _Case) -> Ruling | None:
    if not case.proof.abandoned:
        return None
    return Ruling(
        f"{case.address} still has {case.proof.abandoned} as it was before the source lost it; the "
        "replicas have another transaction under that GTID",
        f"Rebuild it from one of them (`{seed_command(case.address)}`), "
        "or choose another server (`kingbus source candidates`)",
    )


def _errant(case: _Case) -> Ruling | None:
    errant = case.proof.errant
    if case.context.is_failover and not case.is_promoted and not case.is_twin:
        # Nobody should have written there yet.
        errant = errant.union(written_by(case.uuid, suspects_of(case.known, case.info)))
    if not errant:
        return None
    return Ruling(
        f"{case.address} has errant transactions, which did not come from the source: {errant}. "
        f"Replicas would {case.sets.errant_effect}, and might differ from it",
        "Choose another server (`kingbus source candidates`), or rebuild this one "
        f"(`{seed_command(case.address)}`). If its binary "
        f"log shows that they do no harm: `kingbus source failover --to "
        f"{shell_word(case.address)} --accept-errant {errant}`",
    )


def _unproven(case: _Case) -> Ruling | None:
    if not case.proof.refusal:
        return None
    return Ruling(
        f"{case.address}: {case.proof.refusal}",
        "Choose another server (`kingbus source candidates`). If you know that its data equals "
        f"that of the replicas: `kingbus source failover --to {shell_word(case.address)} "
        "--accept-unproven`",
    )


# Would a change lose anything? ------------------------------------------------------------------


def _undrained(case: _Case) -> Ruling | None:
    former = case.context.former
    if former is None or case.is_chosen or case.is_twin or not case.has_sets:
        return None
    if case.needs_claim and case.claim != PROMOTED:
        return None
    lose = f"To go on without them: {case.failover} --accept-loss"
    if former.doubt:
        return Ruling(f"the old source may have more transactions: {former.doubt}", lose)
    if former.info is None or case.known.differs_of(former.info.server_uuid) is not None:
        return None
    left = case.left_at(former.info)
    is_replica = case.info.replication == "running" and not case.report.is_attached
    is_fed = is_replica and not case.info.unlogged
    if left:
        text = f"{former.address} has transactions that the relay has yet to receive: {left}"
    elif former.is_written_to and not is_fed:
        text = f"{former.address} is still being written to"
    else:
        return None
    if former.info.read_only:
        return Ruling(text, f"Wait for them: {case.failover} --wait 120s. {lose}")
    return Ruling(
        text,
        f"Make it read-only and repeat, or have that done: {case.failover} --promote USER. {lose}",
    )


def _elsewhere(case: _Case) -> Ruling | None:
    if not case.has_sets or case.is_twin or case.known.source is None:
        return None
    if case.context.former is not None and case.context.former.info is not None:
        return None  # it has all that the others have of it
    for other in case.context.others:
        if left := written_by(case.known.source.source_uuid, case.left_at(other)):
            return Ruling(
                f"{other.address} has transactions of the old source that {case.address} and the "
                f"relay lack: {left}",
                "Take that server instead: "
                f"kingbus source failover --to {shell_word(other.address)} --promote USER. To go "
                f"on without them: {case.failover} --accept-loss",
            )
    return None


def _because(reason: str) -> Callable[[_Case], Ruling | None]:
    return lambda case: Ruling() if case.needs_claim and case.claim == reason else None


def _named(case: _Case) -> Ruling | None:
    return None if case.is_chosen else Ruling()


def _present(_case: _Case) -> Ruling:
    return Ruling()


RULES: Final = (
    Rule(
        Code.UNFIT,
        "stop",
        _unfit,
        "has the wrong flavor, no binary log, no GTIDs, or the relay's own id",
    ),
    Rule(
        Code.CUT_OFF, "wait", _cut_off, "is not part of its replication group or Galera cluster now"
    ),
    Rule(
        Code.OTHER_SERVER,
        "stop",
        _other_server,
        "is not the last source, and the relay goes by position",
    ),
    Rule(Code.LOOP, "wait", _loop, "is the source, and has become a replica of the relay"),
    Rule(
        Code.SECOND_WRITER,
        "stop",
        _second_writer,
        "is not the source, is writable, and has commits that the relay will not get",
    ),
    Rule(Code.STRANDED, "stop", _stranded, "is retired and read-only, and has such transactions"),
    Rule(
        Code.FILTERED,
        "stop",
        _filtered,
        "has replicated as a user with `--tables`, and has not been declared reseeded",
    ),
    Rule(Code.AHEAD, "stop", _ahead, "receives transactions that the read-only source does not"),
    Rule(Code.RETIRED, "wait", _retired, "was replaced, and has no claim"),
    Rule(Code.STANDBY, "wait", _standby, "has no claim"),
    Rule(Code.ON_RECORD, "stop", _on_record, "was found to have another history before"),
    Rule(Code.GAP, "stop", _gap, "has purged what the relay lacks"),
    Rule(Code.ERRANT, "stop", _errant, "is new, and has errant transactions"),
    Rule(
        Code.ELSEWHERE,
        "stop",
        _elsewhere,
        "lacks transactions of a lost source that another stored candidate has",
    ),
    Rule(
        Code.UNDRAINED,
        "wait",
        _undrained,
        "would replace a source that answers, and has more or is still written to",
    ),
    Rule(
        Code.STRAY,
        "stop",
        _stray,
        "lacks transactions of the relay, and is promoted or already past them",
    ),
    Rule(Code.LAGGING, "wait", _lagging, "lacks transactions of the relay, and may yet get them"),
    Rule(
        Code.UNCOMPARED,
        "wait",
        _uncompared,
        "has yet to show its last transactions; the relay asks for them",
    ),
    Rule(
        Code.LOST,
        "stop",
        _lost,
        "lacks transactions that it wrote itself, or has used their numbers",
    ),
    Rule(
        Code.DIFFERS,
        "stop",
        _replaced,
        "has other transactions, or empty ones, under GTIDs of the relay",
    ),
    Rule(
        Code.ABANDONED,
        "stop",
        _abandoned,
        "has a transaction whose loss was accepted, where the replicas have another",
    ),
    Rule(Code.UNPROVEN, "stop", _unproven, "refuses to show a transaction that it has"),
    Rule(Code.PEER, "change", _because(PEER), "has the claim of a peer"),
    Rule(Code.MOVED, "change", _because(MOVED), "has the claim of the address"),
    Rule(Code.PROMOTED, "change", _because(PROMOTED), "has the claim of a promotion"),
    Rule(Code.FAILOVER, "change", _named, "is named by an operator"),
    Rule(Code.SOURCE, "continue", _present, "is the source"),
)
"""The rules for a server that has answered, in their order."""

ROWS: Final = (
    _UNREACHABLE,
    _REFUSED,
    *(Row(rule.code, rule.action, rule.meaning) for rule in RULES),
)
"""Every possible decision, in the order in which it is tried."""
