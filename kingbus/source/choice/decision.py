"""Decides whether the relay pulls from a server: continue, change, wait or stop. This module does
no I/O.

`decide` takes the relay's stored state (`StoredState`), the server's own report (`ServerReport`)
and the reason for asking (`Context`). The first rule of `RULES` that applies gives the answer. The
receiver, the monitor, and the commands `source check`, `start`, `candidates` and `failover` all use
this module, and `status` and `doctor` show the answers. The table in
docs/reference/source-decision.md is generated from `ROWS`.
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
from kingbus.texts import seed_command, shell_word, without_backticks

Action: TypeAlias = Literal["continue", "change", "wait", "stop"]
"""What the receiver does about a server. The cause of `wait` may end by itself, whereas `stop`
needs an operator.
"""

Health: TypeAlias = Literal["working", "doubtful", "demoted", "lost"]
"""The health of the chosen source.

`doubtful`: the last attempt failed, the source has been silent for seconds, or it has merely become
read-only. `demoted`: the source now replicates, although it used to take writes. `lost`: the source
has not answered for a long time.
"""

DIVERGENCES: Final = {
    code: code.value
    for code in (
        *(Code.SECOND_WRITER, Code.STRANDED, Code.AHEAD, Code.GAP),
        *(Code.ERRANT, Code.STRAY, Code.ABANDONED, Code.UNPROVEN),
    )
} | dict.fromkeys((Code.LOST, Code.DIFFERS, Code.ON_RECORD), HISTORY_DIFFERS)
"""Maps each decision code that means diverged histories to its problem code in `health.table`.

`lost` and `differs` share the code of `on-record`, which they become a moment later. `elsewhere` is
missing because it only refuses a command.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredState:
    """The relay's stored state on which a decision about a server is based."""

    config: SourceConfig
    choice: SourceChoice
    source: ReceiverSession | None = None
    """The record of the relay's last replication session with a source, or None if there has been
    none.
    """
    executed: GtidSet = field(default_factory=GtidSet)
    needed: GtidSet = field(default_factory=GtidSet)
    """The GTIDs that a source must have: `executed` without the transactions that an operator gave
    up.
    """
    position: Position | None = None
    """For MariaDB, the last GTID of each domain of `needed` in log order. None means the highest
    numbers.
    """
    accepted: GtidSet = field(default_factory=GtidSet)
    before_start: GtidSet = field(default_factory=GtidSet)
    """The GTIDs that a MariaDB source had before its newest file, including those of servers that
    wrote before the relay began.
    """
    purged: GtidSet = field(default_factory=GtidSet)
    """The GTIDs for which the relay has no binlog files, including those that it will drop because
    an operator has accepted a gap.
    """
    live_domains: frozenset[int] = frozenset()
    """The MariaDB domains that the last source has not deleted."""
    is_empty: bool = True
    flavor: str = ""
    """Whether the relay's binlog files come from MySQL or MariaDB. The value is "" until the relay
    has a file.
    """
    differing: Mapping[str, HistoryDiffers] = field(default_factory=dict)
    own_id: int = 0
    own_uuid: str = ""

    def differs_of(self, server_uuid: str) -> HistoryDiffers | None:
        """Return the recorded difference between a server's history and the relay's, if there is
        one.
        """
        return self.differing.get(server_uuid.lower())


@dataclass(frozen=True, slots=True, kw_only=True)
class Proof:
    """The result of comparing a server's transactions with the relay's. If no field is set, there
    was nothing to compare.
    """

    compared: tuple[bytes, str, int] | None = None
    """The GTID of a transaction that was found equal at the server and the relay."""
    replaced: GtidSet = field(default_factory=GtidSet)
    """The GTIDs under which the server has different transactions than the relay."""
    is_emptied: bool = False
    """Whether the server's transactions under the `replaced` GTIDs are empty."""
    errant: GtidSet = field(default_factory=GtidSet)
    """Transactions that the relay lacks, and that the server has before the relay's last one."""
    abandoned: str = ""
    """The GTID of a transaction that this server still has, although a source lost it and wrote
    another under that GTID.
    """
    refusal: str = ""
    """Why the server did not send a transaction that it has."""
    has_applied: bool = False
    """Whether the server has the transactions that a recovery is recorded to have left out, which
    means that it was restored again since.
    """
    is_back: bool = False
    """Whether the server has regained, unchanged, all transactions that it is recorded to have
    lost.
    """

    @property
    def has_fault(self) -> bool:
        return bool(self.replaced or self.errant or self.abandoned or self.refusal)


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerReport:
    """What the server at an address reported on one connection, or why querying it failed."""

    address: str
    info: SourceInfo | None = None
    failure: KingbusError | None = None
    """The error that kept the server from being queried, or that shows why the relay's
    configuration cannot work with this server.
    """
    is_attached: bool = False
    """Whether the server replicates from this relay."""
    proof: Proof | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class OldSourceReport:
    """The state of the current source, which a change to another server would replace."""

    address: str
    info: SourceInfo | None = None
    """The old source's description of itself. None if it was not queried or did not answer."""
    is_attached: bool = False
    doubt: str = ""
    """Why the old source may have more transactions than `info` shows, although it is not lost."""
    is_written_to: bool = False
    """Whether the old source has committed anything since the change was requested."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Context:
    """Why a server is being examined, and what is known about the other servers at that time."""

    health: Health = "working"
    is_failover: bool = False
    """Whether an operator has named this server as the target of a failover."""
    is_operator: bool = False
    """Whether an operator made the request. Only then can a recorded difference of histories be
    cleared.
    """
    resumes: bool = False
    """Whether replication will resume in the relay's last binlog file. The dump then compares the
    last transaction itself, so no separate comparison is needed.
    """
    is_better_member: bool = False
    """Whether the server is expected to have the role that the relay follows in the source's
    replication group.
    """
    is_stalled: bool = False
    """Whether the relay has received nothing since this server was last seen to have more
    transactions.
    """
    has_committed: GtidSet = field(default_factory=GtidSet)
    """The transactions that the server has written since the monitor began to watch it, except
    those of the last seconds.
    """
    former: OldSourceReport | None = None
    others: tuple[SourceInfo, ...] = ()
    """The other servers that could become the source, as they describe themselves."""
    accepts_unproven: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Decision:
    """Whether the relay pulls from a server. `text` gives the reason, and `advice` the remedy, with
    commands in backticks.
    """

    action: Action
    code: Code
    text: str = ""
    advice: str = ""
    cause: str = ""
    """Why the server is not part of its replication group, without the server's address. This is
    set only for the code `cut-off`.
    """
    differs: HistoryDiffers | None = None
    """The divergence between the server's history and the relay's that the caller must record in
    the Raft log, if any.
    """
    problem: str = ""
    """For a refused login or diverged histories, the problem code in `health.table`."""

    @property
    def hint(self) -> str:
        """The text of `advice` without backticks, for use in an error message."""
        return without_backticks(self.advice)

    def text_about(self, address: str) -> str:
        """Return the decision's text, prefixed with `address` unless the text already contains
        it.
        """
        return self.text if address in self.text else f"{address}: {self.text}"

    @property
    def is_divergence(self) -> bool:
        """Whether the server and the relay have different transactions, so that an operator must
        decide.
        """
        return self.code in DIVERGENCES

    @property
    def pulls(self) -> bool:
        return self.action in {"continue", "change"}


class Ruling(NamedTuple):
    """The explanation and advice that a decision rule returns when it applies to a server."""

    text: str = ""
    advice: str = ""
    differs: HistoryDiffers | None = None
    cause: str = ""


class Row(NamedTuple):
    """One possible decision about a server. `meaning` completes the sentence "The server ..." in
    the manual.
    """

    code: Code
    action: Action
    meaning: str


class Rule(NamedTuple):
    """One possible decision about a server, with the function `check` that returns a `Ruling` if
    the decision applies.
    """

    code: Code
    action: Action
    check: "Callable[[_ServerCase], Ruling | None]"
    meaning: str


_ATTACH: Final = "kingbus replica sql --user USER"
_UNREACHABLE: Final = Row(Code.UNREACHABLE, "wait", "does not answer")
_REFUSED: Final = Row(
    Code.REFUSED, "stop", "refuses the login or the privilege, or the configuration cannot work"
)


def decide(known: StoredState, report: ServerReport, context: Context) -> Decision:
    """Decide whether the relay pulls from the reported server. For a change of source, the
    decision's code is the reason that gets stored.
    """
    failure = report.failure
    if failure is not None:
        code, action, _ = _UNREACHABLE if isinstance(failure, SourceUnreachableError) else _REFUSED
        problem = failure.problem if isinstance(failure, SourceRefusedError) else ""
        return Decision(
            action=action, code=code, text=str(failure), advice=failure.hint, problem=problem
        )
    assert report.info is not None
    case = _ServerCase(known, report, report.info, context)
    for rule in RULES:
        found = rule.check(case)
        if found is not None:
            problem = DIVERGENCES.get(rule.code, "")
            return Decision(action=rule.action, code=rule.code, problem=problem, **found._asdict())
    raise AssertionError("the last rule always applies")


def wrong_settings(known: StoredState, info: SourceInfo) -> Iterator[tuple[str, str]]:
    """Yield the name of each server setting that keeps the relay from pulling, with the reason."""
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
    """Return whether a server looks like a primary: it is writable and does not replicate."""
    return not (info.read_only or is_attached or info.replication == "running")


def awaits_promotion(choice: SourceChoice) -> bool:
    """Return whether an operator has failed over to a server that has not become writable yet."""
    return choice.is_replica and choice.reason == FAILOVER


def wants_replica_as_source(known: StoredState) -> bool:
    """Return whether the operator intends the source to be a replica, so that another replica would
    serve as well.

    This is assumed as long as no server has answered. It is never so with semi-sync, which needs
    the primary.
    """
    choice = known.choice
    if known.config.semi_sync or choice.reason == FAILOVER:
        return False
    return choice.is_replica or not choice.server_uuid


def missing_at(known: StoredState, info: SourceInfo) -> GtidSet:
    """Return the transactions that a server lacks but must have to become the source."""
    sets = sets_of(info)
    found = sets.lacking(known.needed, known.source, known.position)
    if is_present(info, known.source):
        return found
    return found.union(sets.overlooked(known.needed, known.purged, known.live_domains))


def possibly_errant(known: StoredState, info: SourceInfo) -> GtidSet:
    """Return the transactions of a new source that may be errant.

    These are transactions that the relay lacks, and that were not written by the servers whose
    transactions the relay has been receiving.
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


class _ServerCase:
    """One server under examination, with the derived conditions that the decision rules test."""

    def __init__(
        self, known: StoredState, report: ServerReport, info: SourceInfo, context: Context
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
        """Whether the server is neither the current source nor named by an operator. Such a server
        may take over only for a reason that `claim` finds.
        """
        self.retired = next(
            (old for old in self.choice.retired if old.server_uuid == self.uuid), None
        )

    @cached_property
    def needed(self) -> GtidSet:
        """The GTIDs that the server must have to be the source."""
        if self.by_position:
            return GtidSet()
        return start_set(self.known.config, self.info) if self.known.is_empty else self.known.needed

    @cached_property
    def lacks(self) -> GtidSet:
        return missing_at(replace(self.known, needed=self.needed), self.info)

    @cached_property
    def is_past(self) -> bool:
        """Whether the server has reached the relay's position, and lacks only earlier
        transactions.
        """
        return self.sets.is_past(self.lacks, self.needed, self.known.source, self.known.position)

    @cached_property
    def lost(self) -> GtidSet:
        if not self.has_sets:
            return GtidSet()
        return self.sets.lost_by(self.needed, self.known.source, self.known.position)

    @cached_property
    def written(self) -> GtidSet:
        """The transactions that the server has written itself and that the relay lacks."""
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
        """Whether the server belongs to a replication group or Galera cluster, which delivers the
        other members' writes to it.
        """
        return self.info.is_galera or (self.info.group is not None and bool(self.info.group.role))

    @cached_property
    def is_twin(self) -> bool:
        """Whether the server shares its GTIDs with the source.

        This holds for a member of the same replication group or Galera cluster, and for the same
        server at another address.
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
        """Whether the server can replace the current source without a promotion: it shares the
        source's GTIDs, or both are meant to be replicas.
        """
        if self.is_twin:
            return True
        is_fed = self.info.replication != "stopped" and not self.report.is_attached
        return wants_replica_as_source(self.known) and is_fed and not self.info.unlogged

    @cached_property
    def claim(self) -> str:
        """The reason for which the server may replace the source although no operator has named it,
        or "" if it may not.
        """
        health, is_working = self.context.health, self.context.health == "working"
        if self.is_at_address:
            # The source's address leads to this server now, so applications reach it too. A replica
            # that stood in behind a proxy gives way to the primary.
            is_due = not is_working or (self.choice.is_replica and self.is_promoted)
            if self.report.is_attached or not (
                is_due or (self.context.is_stalled and self.is_peer)
            ):
                return ""
            return PEER if self.is_peer else MOVED
        if self.uuid == self.choice.server_uuid and not self.context.is_stalled:
            # Another address of the same source helps only if the current address no longer leads
            # there.
            is_needed = not (is_working or self.context.resumes or open_promotion(self.choice))
            return PEER if is_needed or self.context.is_better_member else ""
        if self.is_peer:
            is_due = not is_working or self.context.is_better_member or self.context.is_stalled
            return PEER if is_due else ""
        if is_working or not self.is_promoted or not self._may_return():
            return ""
        if health == "demoted" and self.lacks:
            # Accept the new primary although it lacks transactions, because the demoted source is
            # ahead and may pass on the new primary's writes.
            return PROMOTED
        # Require evidence of a promotion, because a writable standby whose replication is stopped
        # looks like a promoted server until somebody writes.
        is_lost = health == "lost" and not awaits_promotion(self.choice)
        return PROMOTED if self.written or self.feeds_source or is_lost else ""

    @cached_property
    def feeds_source(self) -> bool:
        """Whether the server's commits reach the relay through a source that has become the
        server's replica.
        """
        former = self.context.former
        if former is None or former.info is None or not former.info.read_only:
            return False
        has_arrived = bool(self.context.has_committed.intersect(self.known.executed))
        return self.context.health == "demoted" and has_arrived

    def _may_return(self) -> bool:
        """Return whether the server was never replaced as the source, or has demonstrably been
        promoted again since.
        """
        if self.retired is None:
            return True
        if self.choice.reason != FAILOVER and self.context.health == "demoted":
            # Allow the former source to return, because its successor has become a replica again.
            return True
        shared = self.known.executed.intersect(self.info.gtid_executed)
        has_followed = written_by_others(self.uuid, shared) > self.retired.of_others
        if has_followed and self.context.health == "demoted":
            # Allow the former source to return. A later rule reports any transactions that it
            # lacks.
            return True
        return has_followed and not self.lacks

    @cached_property
    def stranded(self) -> GtidSet:
        """The transactions that the server has written itself and that are not on their way to the
        relay.
        """
        former = self.context.former
        if self.is_twin or not self.needs_claim or self.claim:
            return GtidSet()
        if former is None or former.info is None:
            return GtidSet() if wants_replica_as_source(self.known) else self.written
        may_get_them = self.choice.is_replica or former.info.replication == "running"
        is_unfed = former.info.replication in {"stopped", "none"} or (
            former.info.replication != "running" and self.context.is_stalled
        )
        if may_get_them and not (former.is_attached or is_unfed):
            # Report nothing, because the source replicates from this server and will pass its
            # transactions on.
            return GtidSet()
        return self.written.subtract(former.info.gtid_executed)

    def gtids_only_at(self, other: SourceInfo) -> GtidSet:
        """Return the transactions that the server `other` has, and that both the relay and the
        examined server lack.
        """
        had = self.known.executed.union(self.known.before_start).union(self.info.gtid_executed)
        return sets_of(other).never_received(had).union(other.gtid_owned.subtract(had))

    @property
    def failover(self) -> str:
        return f"kingbus source failover --to {shell_word(self.address)}"


# Rules on whether the server can be pulled from at all ------------------------------------------


def _rule_unfit(case: _ServerCase) -> Ruling | None:
    reason = next((text for _, text in wrong_settings(case.known, case.info)), "")
    return Ruling(f"{case.address}: {reason}") if reason else None


def _rule_cut_off(case: _ServerCase) -> Ruling | None:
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


def _rule_other_server(case: _ServerCase) -> Ruling | None:
    if not case.by_position or case.known.is_empty or is_present(case.info, case.known.source):
        return None
    return Ruling(
        f"{case.address} is not the server that the relay was pulling from; without GTIDs the "
        "relay cannot tell where to resume",
        "Start again with an empty relay.",
    )


# Rules on whether the server may be the source --------------------------------------------------


def _rule_loop(case: _ServerCase) -> Ruling | None:
    if (
        case.is_chosen
        and case.report.is_attached
        and not (case.is_named or awaits_promotion(case.choice))
    ):
        return _ruling_for_replica(case)
    return None


def _ruling_for_replica(case: _ServerCase) -> Ruling:
    return Ruling(f"{case.address} replicates from this relay; it can be used once it is promoted")


def _rule_second_writer(case: _ServerCase) -> Ruling | None:
    if case.info.read_only or not case.stranded:
        return None
    # If two primaries replicate from each other, only continued writes reveal the second writer.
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


def _rule_stranded(case: _ServerCase) -> Ruling | None:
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


def _rule_filtered(case: _ServerCase) -> Ruling | None:
    key = identity_of(case.sets.replica_uuid, case.info.server_id)
    user = filtered_as(case.choice, key)
    # Never refuse the current source here, because a filtered client that claims the source's
    # server id must not stop replication.
    if not user or is_present(case.info, case.known.source):
        return None
    return Ruling(
        f"{case.address} has replicated as user {user}, with --tables: its GTID set is complete, "
        "but it lacks the changes of all other tables",
        f"Use another server, or rebuild it: `{seed_command(case.address)}`. "
        f"If it has a full copy by now: `kingbus source reseeded {shell_word(key)}`",
    )


def _rule_ahead(case: _ServerCase) -> Ruling | None:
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


def _rule_retired(case: _ServerCase) -> Ruling | None:
    if case.needs_claim and not case.claim and case.retired is not None and not case.is_at_address:
        return Ruling(f"{case.address} was replaced as the source", f"To go back: {case.failover}")
    return None


def _rule_standby(case: _ServerCase) -> Ruling | None:
    if not case.needs_claim or case.claim:
        return None
    if case.report.is_attached:
        return _ruling_for_replica(case)
    if case.is_promoted or case.is_peer:
        return Ruling(f"{case.address} is not written to, and the source is not lost")
    return Ruling(f"{case.address} is a standby; it can be used once it is promoted")


# Rules on whether the server's history matches the relay's --------------------------------------


def _ruling_for_difference(differs: HistoryDiffers) -> Ruling:
    return Ruling(differs.reason, remedies(differs), differs)


def _rule_on_record(case: _ServerCase) -> Ruling | None:
    differs = case.known.differs_of(case.uuid)
    if differs is None:
        return None
    if case.context.is_operator and not case.lacks:
        is_open = case.report.proof is None or case.proof.is_back
        if is_open or case.context.accepts_unproven:
            return None
    return _ruling_for_difference(differs)


def _rule_gap(case: _ServerCase) -> Ruling | None:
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


def _rule_stray(case: _ServerCase) -> Ruling | None:
    if case.lost or not case.lacks or not (case.is_promoted or case.is_past) or case.is_member:
        return None
    if not (case.has_sets and can_give_up(case.info, case.lacks)):
        return None
    is_open = case.info.replication == "unseen" and not (case.written or case.is_past)
    if is_open and case.context.is_failover:
        # Do not refuse yet, because the server's replication may only be stopped, and the operator
        # may wait for it to catch up.
        return None
    if case.is_past:
        way = "has all that came later, so it will not get them. Choose another server."
    elif obstacle := _catch_up_obstacle(case):
        way = f"does not replicate, so it will not get them. {obstacle}"
    else:
        way = (
            "does not replicate, so it will not get them. Let it replicate them from the relay "
            f"(`{_ATTACH}`), and detach it again.{_semi_sync_off_advice(case)}"
        )
    if case.sets.takes_empty_transactions:
        way += " To rebuild the replicas instead, commit empty transactions with these GTIDs there."
    return Ruling(
        f"the relay has transactions that the source lacks: {case.lacks}",
        f"{case.address} {way} Or see what they changed, and leave that on the replicas: "
        f"`kingbus source give-up {case.lacks}`",
    )


def _rule_lagging(case: _ServerCase) -> Ruling | None:
    if case.lost or not case.lacks:
        return None
    hint = ""
    if not (case.report.is_attached or case.is_member):
        hint = f"Unless it only lags, let it replicate them from the relay (`{_ATTACH}`)."
        hint = _catch_up_obstacle(case) or hint + _semi_sync_off_advice(case)
        if case.has_sets and can_give_up(case.info, case.lacks):
            hint += (
                f" Or see what they changed, and do without: kingbus source give-up {case.lacks}"
            )
    return Ruling(f"the relay has transactions that the source lacks: {case.lacks}", hint)


def _catch_up_obstacle(case: _ServerCase) -> str:
    """Return why the server cannot get its missing transactions by replicating from the relay, or
    "" if it can.
    """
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


def _semi_sync_off_advice(case: _ServerCase) -> str:
    """Return the advice to switch semi-sync off while a promoted server catches up, or "" if that
    is not needed.

    Otherwise the server's applier would wait for the relay, while the relay waits for the server.
    """
    is_hindered = case.known.config.semi_sync and not case.info.read_only
    off = f"kingbus source semi-sync off {shell_word(case.address)} --as USER"
    return f" Switch semi-sync off there until it has them: `{off}`." if is_hindered else ""


def can_give_up(info: SourceInfo, gtids: GtidSet) -> bool:
    """Return whether the relay can give up `gtids`, because the server that lacks them will not
    write other transactions under these GTIDs.
    """
    return not (own_of(info, gtids) or info.is_galera)


def _rule_uncompared(case: _ServerCase) -> Ruling | None:
    if not case.has_sets or case.report.proof is not None:
        return None
    is_trusted = case.context.accepts_unproven or (
        case.is_chosen and case.choice.unproven_at == case.known.executed.count() > 0
    )
    is_shown = case.context.resumes and is_present(case.info, case.known.source)
    if not case.lost and (is_trusted or is_shown):
        return None
    return Ruling(f"{case.address} has not shown its last transactions yet")


def _rule_lost(case: _ServerCase) -> Ruling | None:
    if not case.lost:
        return None
    lost = case.lost.union(case.proof.replaced)
    return _ruling_for_difference(record_of_loss(case.info, lost, case.known.source))


def _rule_replaced(case: _ServerCase) -> Ruling | None:
    gtids = case.proof.replaced
    if not gtids:
        return None
    kind = Difference.EMPTIED if case.proof.is_emptied else Difference.REPLACED
    return _ruling_for_difference(differing(case.info, kind, gtids))


def _rule_abandoned(case: _ServerCase) -> Ruling | None:
    if not case.proof.abandoned:
        return None
    return Ruling(
        f"{case.address} still has {case.proof.abandoned} as it was before the source lost it; the "
        "replicas have another transaction under that GTID",
        f"Rebuild it from one of them (`{seed_command(case.address)}`), "
        "or choose another server (`kingbus source candidates`)",
    )


def _rule_errant(case: _ServerCase) -> Ruling | None:
    errant = case.proof.errant
    if case.context.is_failover and not case.is_promoted and not case.is_twin:
        # The candidate is not promoted yet, so any transaction that it wrote itself is errant.
        errant = errant.union(written_by(case.uuid, possibly_errant(case.known, case.info)))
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


def _rule_unproven(case: _ServerCase) -> Ruling | None:
    if not case.proof.refusal:
        return None
    return Ruling(
        f"{case.address}: {case.proof.refusal}",
        "Choose another server (`kingbus source candidates`). If you know that its data equals "
        f"that of the replicas: `kingbus source failover --to {shell_word(case.address)} "
        "--accept-unproven`",
    )


# Rules on whether a change of source would lose transactions ------------------------------------


def _rule_undrained(case: _ServerCase) -> Ruling | None:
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
    left = case.gtids_only_at(former.info)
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


def _rule_elsewhere(case: _ServerCase) -> Ruling | None:
    if not case.has_sets or case.is_twin or case.known.source is None:
        return None
    if case.context.former is not None and case.context.former.info is not None:
        # Skip the other candidates, because the old source answers and has all its own
        # transactions.
        return None
    for other in case.context.others:
        if left := written_by(case.known.source.source_uuid, case.gtids_only_at(other)):
            return Ruling(
                f"{other.address} has transactions of the old source that {case.address} and the "
                f"relay lack: {left}",
                "Take that server instead: "
                f"kingbus source failover --to {shell_word(other.address)} --promote USER. To go "
                f"on without them: {case.failover} --accept-loss",
            )
    return None


def _rule_for_reason(reason: str) -> Callable[[_ServerCase], Ruling | None]:
    return lambda case: Ruling() if case.needs_claim and case.claim == reason else None


def _rule_named(case: _ServerCase) -> Ruling | None:
    return None if case.is_chosen else Ruling()


def _rule_current_source(_case: _ServerCase) -> Ruling:
    return Ruling()


RULES: Final = (
    Rule(
        Code.UNFIT,
        "stop",
        _rule_unfit,
        "has the wrong flavor, no binary log, no GTIDs, or the relay's own id",
    ),
    Rule(
        Code.CUT_OFF,
        "wait",
        _rule_cut_off,
        "is not part of its replication group or Galera cluster now",
    ),
    Rule(
        Code.OTHER_SERVER,
        "stop",
        _rule_other_server,
        "is not the last source, and the relay goes by position",
    ),
    Rule(Code.LOOP, "wait", _rule_loop, "is the source, and has become a replica of the relay"),
    Rule(
        Code.SECOND_WRITER,
        "stop",
        _rule_second_writer,
        "is not the source, is writable, and has commits that the relay will not get",
    ),
    Rule(
        Code.STRANDED, "stop", _rule_stranded, "is retired and read-only, and has such transactions"
    ),
    Rule(
        Code.FILTERED,
        "stop",
        _rule_filtered,
        "has replicated as a user with `--tables`, and has not been declared reseeded",
    ),
    Rule(
        Code.AHEAD, "stop", _rule_ahead, "receives transactions that the read-only source does not"
    ),
    Rule(Code.RETIRED, "wait", _rule_retired, "was replaced, and has no claim"),
    Rule(Code.STANDBY, "wait", _rule_standby, "has no claim"),
    Rule(Code.ON_RECORD, "stop", _rule_on_record, "was found to have another history before"),
    Rule(Code.GAP, "stop", _rule_gap, "has purged what the relay lacks"),
    Rule(Code.ERRANT, "stop", _rule_errant, "is new, and has errant transactions"),
    Rule(
        Code.ELSEWHERE,
        "stop",
        _rule_elsewhere,
        "lacks transactions of a lost source that another stored candidate has",
    ),
    Rule(
        Code.UNDRAINED,
        "wait",
        _rule_undrained,
        "would replace a source that answers, and has more or is still written to",
    ),
    Rule(
        Code.STRAY,
        "stop",
        _rule_stray,
        "lacks transactions of the relay, and is promoted or already past them",
    ),
    Rule(
        Code.LAGGING, "wait", _rule_lagging, "lacks transactions of the relay, and may yet get them"
    ),
    Rule(
        Code.UNCOMPARED,
        "wait",
        _rule_uncompared,
        "has yet to show its last transactions; the relay asks for them",
    ),
    Rule(
        Code.LOST,
        "stop",
        _rule_lost,
        "lacks transactions that it wrote itself, or has used their numbers",
    ),
    Rule(
        Code.DIFFERS,
        "stop",
        _rule_replaced,
        "has other transactions, or empty ones, under GTIDs of the relay",
    ),
    Rule(
        Code.ABANDONED,
        "stop",
        _rule_abandoned,
        "has a transaction whose loss was accepted, where the replicas have another",
    ),
    Rule(Code.UNPROVEN, "stop", _rule_unproven, "refuses to show a transaction that it has"),
    Rule(Code.PEER, "change", _rule_for_reason(PEER), "has the claim of a peer"),
    Rule(Code.MOVED, "change", _rule_for_reason(MOVED), "has the claim of the address"),
    Rule(Code.PROMOTED, "change", _rule_for_reason(PROMOTED), "has the claim of a promotion"),
    Rule(Code.FAILOVER, "change", _rule_named, "is named by an operator"),
    Rule(Code.SOURCE, "continue", _rule_current_source, "is the source"),
)
"""The decision rules for a server that has answered, in the order in which they are tried."""

ROWS: Final = (
    _UNREACHABLE,
    _REFUSED,
    *(Row(rule.code, rule.action, rule.meaning) for rule in RULES),
)
"""Every possible decision about a server, in the order in which it is tried. The manual's decision
table is generated from these rows.
"""
