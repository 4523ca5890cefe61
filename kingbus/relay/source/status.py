"""Computes the status of the relay's replication from its source, from the last connection attempt and the current
connection, and whether the receiver may pause for a reader. This module does no I/O.
"""

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from kingbus.base.pb.command_pb2 import SourceChoice
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.base.problems import Effect, Problem, ProblemCode
from kingbus.base.texts import add_channel_option_to_commands, format_promotion_command
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.protocol.providers import identify_provider
from kingbus.mysql.servers.semi_sync import (
    SAFE_TIMEOUT_SECONDS_MIN,
    SemiSyncState,
    find_unacknowledged_commits_problem,
    find_unsafe_settings_problem,
)
from kingbus.mysql.servers.server_info import SourcePollResult
from kingbus.relay.retention.gate import PullFacts
from kingbus.relay.source.choice.codes import SourceDecisionCode
from kingbus.relay.source.monitor.commits import (
    HungCommits,
    UnacknowledgedCommitIncrease,
    are_commits_stuck_on_semi_sync,
    detect_lost_acknowledgements,
    diagnose_waiting_commits,
    find_too_few_ack_replicas_problem,
)
from kingbus.relay.source.monitor.safety import does_problem_block_commits
from kingbus.relay.state.promotion import PROMOTION_BEGUN, PROMOTION_CALLING_OFF, get_unfinished_promotion
from kingbus.relay.state.reader_stops import describe_reader_stops, format_command_to_pass_stops

HEARTBEAT_FRESHNESS_SECONDS: Final = 2.0
"""For how long after a replication heartbeat the relay assumes that it has everything from the source. An idle source
sends a heartbeat every second.
"""
_WRONG_SERVER_DECISION_CODES: Final = frozenset({SourceDecisionCode.RETIRED, SourceDecisionCode.STANDBY})


@dataclass(frozen=True, slots=True, kw_only=True)
class ReceiverStatus:
    """The status of the relay's replication from its source, as the admin API route `/binlog/syncer/status` reports it.

    `decision_code` and `hint` say why the source at `address` was last accepted or rejected. While the status is
    `running`, `error` names source settings that keep transactions from reaching the relay.

    `commits_are_safe` says whether semi-sync guarantees that every completed commit is in the relay; it is None without
    semi-sync or while unknown. `semi_sync_active` says whether the source waits for acknowledgements, and
    `acknowledged_position` is the last acknowledged file and position, or empty.

    The relay has everything that the source committed up to `received_until_source_time` (by the source's clock; None
    if unknown). That clock was `clock_difference` seconds ahead when the relay connected. The source keeps binlog files
    for `source_keeps_seconds`; 0 means forever or unknown.
    """

    status: str
    error: str = ""
    error_code: str = ""
    """The code under which `kingbus status` reports the replication `error`; the codes are listed in `ProblemCode`."""
    address: str = ""
    seconds_behind_source: int | None = None
    semi_sync_active: bool = False
    acknowledged_position: tuple[str, int] = ("", 0)
    received_until_source_time: float | None = None
    clock_difference: float | None = None
    source_keeps_seconds: int = 0
    is_retention_measured: bool = False
    source_has_older_log: bool | None = None
    is_encrypted: bool | None = None
    decision_code: str = ""
    hint: str = ""
    choice: SourceChoice | None = None
    problems: tuple[Problem, ...] = ()
    commits_are_safe: bool | None = None
    hung_commits: HungCommits | None = None
    unacknowledged_commits: UnacknowledgedCommitIncrease | None = None
    """The latest commits that the source confirmed without a semi-sync acknowledgement, as seen by the current leader,
    or None if there were none.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicationAttemptResult:
    """The status and error of the relay's latest attempt to replicate from the source."""

    status: str = "stopped"
    error: str = ""
    decision_code: SourceDecisionCode | None = None
    """The reason code of the last decision on whether to replicate from the current source, such as `unreachable`, or
    None if there is no decision.
    """
    hint: str = ""
    problem_code: str = ""
    """The specific problem code of the error, as listed in `ProblemCode`, or "" if the error has none."""
    divergence_problem: Problem | None = None
    """The problem to report if replication stopped because the source's transactions have diverged from the relay's,
    and otherwise None.
    """

    @property
    def is_running(self) -> bool:
        return self.status == "running"


@dataclass(frozen=True, slots=True, kw_only=True)
class SemiSyncAckPosition:
    """The binlog file and position of the relay's last semi-sync acknowledgement, and whether the source's commits wait
    for such acknowledgements.
    """

    source_waits_for_acks: bool
    file: str
    position: int
    is_requested: bool = False
    """Whether the source has asked for an acknowledgement of events that are not proposed yet."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DumpProgress:
    """A snapshot of how far the relay has read the source's binlog stream, and whether it is caught up."""

    seconds_since_idle_heartbeat: float | None = None
    """The seconds since the source last signalled that it had nothing more to send, or None if it has not done so."""
    is_behind: bool = False
    last_event_time: float = 0
    acknowledged_position: SemiSyncAckPosition | None = None
    """The last acknowledged position, or None without semi-sync."""
    incident: str = ""
    """The binlog position of the last INCIDENT event (a change that the source could not log) received on this
    connection, or "".
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicationSessionSnapshot:
    """A snapshot of the relay's current replication connection to the source. While the relay is disconnected, it keeps
    the last connection's address and settings.
    """

    address: str = ""
    """The address of the source from which the relay is replicating, or to which it last tried to connect."""
    semi_sync_source_or_master: str = ""
    """The word in the names of the source's semi-sync variables, `master` or `source`. It is "" without the plugin."""
    is_in_group: bool = False
    is_encrypted: bool = False
    clock_difference: float = 0.0
    """The seconds by which the source's clock is ahead of this node's."""
    clock_offset: float = 0.0
    """The source's Unix time minus trio's time. Unlike `clock_difference`, it outlasts a jump of this node's clock."""
    source_keeps_seconds: int = 0
    """How long the source keeps closed binlog files. 0 means forever or unknown."""
    is_retention_measured: bool = False
    """Whether the relay has seen that, and has not only read it in the source's variables."""
    is_relay: bool = False
    """Whether the source is another relay."""
    warnings: tuple[str, ...] = ()
    """A warning for each setting of the source that keeps transactions from reaching the relay."""
    group_role_problem: str = ""
    """Why the relay could not switch to a member of the source's replication group with the wanted role (primary or
    secondary), or "".
    """
    unacknowledged_commits: UnacknowledgedCommitIncrease | None = None
    hung_commits: HungCommits | None = None
    source_has_older_log: bool | None = None
    login_lockout_problem: Problem | None = None
    """The warning to report if the relay's MySQL account could not log in once the source has reached
    `max_connections`, or None.
    """
    recent_source_polls: tuple[SourcePollResult, ...] = ()
    """The last few polls of the source's semi-sync and read-only state, the newest last."""
    unsent: GtidSet = field(default_factory=GtidSet)
    """The transactions that the source was writing to its binary log at the last poll, and that the relay lacks."""
    read_only: bool = False
    source_silence_seconds: float = 0.0
    """The seconds for which the source has not answered a login, or has sent nothing in a binlog dump."""
    dump_progress: DumpProgress | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class ReceiverStatusInputs:
    """The inputs for the replication status that do not belong to the current session: the time, the configured source,
    and the problems found by polling the database servers.
    """

    now: float
    source_silence_seconds_max: float
    """The seconds without any data after which the source is reported as not answering."""
    channel: str = ""
    choice: SourceChoice | None = None
    is_semi_sync_configured: bool = False
    is_limit_used_up: bool = False
    """Whether the source has refused the last login for an hourly limit of the account."""
    problems: Sequence[Problem] = ()
    """The problems that polling has found at the source and the other known database servers."""
    server_rejection_reasons: Sequence[str] = ()
    """Why the relay does not pull from each of the other servers that answer."""


def derive_receiver_status(
    outcome: ReplicationAttemptResult, session: ReplicationSessionSnapshot, around: ReceiverStatusInputs
) -> ReceiverStatus:
    """Build the replication status for `kingbus source status` from the result of the last connection attempt
    (`outcome`), the current connection (`session`), and the configuration and polls (`around`).
    """
    choice, channel, is_running = around.choice, around.channel, outcome.is_running
    if is_running and choice is not None and choice.address != session.address:
        return ReceiverStatus(status="connecting", address=choice.address, choice=choice)
    is_safe = broken = weak = lockout = None
    if around.is_semi_sync_configured:
        is_safe, broken = assess_semi_sync_guarantee(session) if is_running else (False, None)
        weak, lockout = (_find_unsafe_semi_sync_problem(session), _find_login_lockout_problem(session))
    elif is_running:
        broken = find_too_few_ack_replicas_problem(session.address, session.recent_source_polls)
    stalled = (
        _find_waiting_commits_problem(session, around)
        if is_running and not any(map(does_problem_block_commits, (broken, *around.problems)))
        else None
    )
    error = _explain_missing_binlog_events(outcome, session, around) or _format_running_warnings(outcome, session)
    acknowledged = session.dump_progress.acknowledged_position if session.dump_progress is not None else None
    quiet = last_idle_heartbeat_time(outcome, session, around.now)
    has_hint = outcome.status == "error" or _meets_wrong_server(outcome)
    return ReceiverStatus(
        status=outcome.status,
        error=error,
        error_code=_derive_status_error_code(outcome, session, around) if error else "",
        address="" if choice is None else choice.address,
        decision_code="" if outcome.decision_code is None else outcome.decision_code.value,
        hint=add_channel_option_to_commands(outcome.hint, channel) if has_hint else "",
        choice=choice,
        problems=tuple(
            replace(
                problem,
                action=add_channel_option_to_commands(problem.action, channel),
                advice=add_channel_option_to_commands(problem.advice, channel),
            )
            for problem in (
                stalled,
                *around.problems,
                outcome.divergence_problem,
                broken,
                weak,
                lockout,
                *_iter_raft_recorded_problems(choice),
            )
            if problem is not None
        ),
        commits_are_safe=is_safe,
        hung_commits=session.hung_commits,
        unacknowledged_commits=session.unacknowledged_commits,
        seconds_behind_source=compute_relay_lag_seconds(session, around.now) if is_running else None,
        semi_sync_active=acknowledged is not None and acknowledged.source_waits_for_acks,
        acknowledged_position=("", 0) if acknowledged is None else (acknowledged.file, acknowledged.position),
        received_until_source_time=None if quiet is None else quiet + session.clock_difference,
        clock_difference=session.clock_difference if is_running else None,
        is_encrypted=session.is_encrypted if is_running else None,
        source_keeps_seconds=session.source_keeps_seconds,
        is_retention_measured=session.is_retention_measured,
        source_has_older_log=session.source_has_older_log,
    )


def last_idle_heartbeat_time(
    outcome: ReplicationAttemptResult, session: ReplicationSessionSnapshot, now: float
) -> float | None:
    """Return the time at which the source last signalled that it had nothing more to send, or None if unknown."""
    dump = session.dump_progress
    if not outcome.is_running or dump is None or dump.seconds_since_idle_heartbeat is None:
        return None
    return now - dump.seconds_since_idle_heartbeat


def compute_relay_lag_seconds(session: ReplicationSessionSnapshot, now: float) -> int | None:
    """Return the relay's replication lag behind the source in seconds, or None if the source has not been asked for its
    binlog yet.
    """
    dump = session.dump_progress
    if dump is None:
        return None
    if not dump.is_behind or not dump.last_event_time:
        return 0
    age = now + session.clock_difference - dump.last_event_time
    # Cap the lag at the age of the last idle heartbeat, because any missing transaction is newer than that.
    if dump.seconds_since_idle_heartbeat is not None:
        age = min(age, dump.seconds_since_idle_heartbeat)
    return max(0, math.floor(age))


def _meets_wrong_server(outcome: ReplicationAttemptResult) -> bool:
    is_current = outcome.status == "connecting" and outcome.decision_code in _WRONG_SERVER_DECISION_CODES
    return is_current and outcome.problem_code == ProblemCode.WRONG_SERVER


def _derive_status_error_code(
    outcome: ReplicationAttemptResult, session: ReplicationSessionSnapshot, around: ReceiverStatusInputs
) -> str:
    if outcome.is_running:
        return ProblemCode.SOURCE_ROLE if session.group_role_problem else ProblemCode.SOURCE_SETTING
    if _meets_wrong_server(outcome):
        return ProblemCode.WRONG_SERVER
    if around.is_limit_used_up:
        return ProblemCode.ACCOUNT_LIMIT
    if outcome.status == "connecting":
        is_searching = outcome.decision_code == SourceDecisionCode.OTHER_SERVER
        return ProblemCode.SOURCE_SEARCHED if is_searching else ProblemCode.SOURCE_UNREACHABLE
    if outcome.divergence_problem is not None:
        return outcome.divergence_problem.code
    is_unreachable = outcome.decision_code == SourceDecisionCode.UNREACHABLE
    return outcome.problem_code or (ProblemCode.SOURCE_UNREACHABLE if is_unreachable else ProblemCode.SOURCE_ERROR)


def _format_running_warnings(outcome: ReplicationAttemptResult, session: ReplicationSessionSnapshot) -> str:
    """Return the warnings to show while replication is running, such as `log_replica_updates=OFF` at the source, joined
    by semicolons. Return "" if replication is not running.
    """
    found = (*session.warnings, session.group_role_problem)
    return "; ".join(filter(None, found)) if outcome.is_running else ""


def _explain_missing_binlog_events(
    outcome: ReplicationAttemptResult, session: ReplicationSessionSnapshot, around: ReceiverStatusInputs
) -> str:
    """Return the status text that explains why no binlog events arrive from the source. A silent source is reported
    after a few seconds, although its connection only times out after a minute.
    """
    text = outcome.error
    if outcome.status != "connecting" and outcome.decision_code not in {
        SourceDecisionCode.UNREACHABLE,
        SourceDecisionCode.CUT_OFF,
    }:
        return text
    if not text and session.source_silence_seconds >= around.source_silence_seconds_max:
        text = f"{session.address}: no answer for {session.source_silence_seconds:.0f} s"
    return "; ".join([text, *(each for each in around.server_rejection_reasons if each not in text)]) if text else ""


def _has_recent_idle_heartbeat(session: ReplicationSessionSnapshot) -> bool:
    """Return whether the source has sent a heartbeat within `HEARTBEAT_FRESHNESS_SECONDS` while all its events were
    stored, which shows that the relay is caught up.
    """
    quiet = None if session.dump_progress is None else session.dump_progress.seconds_since_idle_heartbeat
    return quiet is not None and quiet < HEARTBEAT_FRESHNESS_SECONDS


def _find_waiting_commits_problem(session: ReplicationSessionSnapshot, around: ReceiverStatusInputs) -> Problem | None:
    unsent = session.unsent if _has_recent_idle_heartbeat(session) else GtidSet()
    return diagnose_waiting_commits(
        session.address, session.recent_source_polls, acknowledges=around.is_semi_sync_configured, unsent=unsent
    )


def _iter_raft_recorded_problems(choice: SourceChoice | None) -> Iterator[Problem]:
    """Yield the problems recorded in the Raft log: an INCIDENT event from the source, stops for readers, and an
    unfinished promotion. They are reported whether or not replication is running.
    """
    if choice is not None and choice.incident:
        yield Problem(
            code=ProblemCode.INCIDENT,
            subject=choice.address,
            text=f"the source made changes that it could not log, before {choice.incident}: "
            "replicas stop at that INCIDENT event, and lack the changes",
        )
    if choice is not None and choice.reader_stops:
        command = format_command_to_pass_stops(choice)
        yield Problem(
            code=ProblemCode.UNPROVEN,
            subject=choice.address,
            text=f"readers get error 1236 instead of wrong rows, because {describe_reader_stops(choice.reader_stops)}",
            action="once the readers have stopped, make these tables at each replica exactly as they are at the source "
            f"and stop the connectors, or give them a new snapshot. Only then: {command}",
            advice="wait until each reader has stopped. Compare SHOW CREATE TABLE at the source and at each replica, "
            "since the log does not show every difference. Make the tables alike and stop the connectors, or give them "
            f"a new snapshot. Only then: `{command}`. Afterwards start the replicas again, and the connectors so that "
            "they read the schema anew",
        )
    if (promotion := get_unfinished_promotion(choice)) is not None:
        finish = format_promotion_command(promotion.candidate)
        call_off = "kingbus source call-off --as USER"
        action = call_off if promotion.state == PROMOTION_CALLING_OFF else finish
        other = f". Or keep the old source: `{call_off}`" if promotion.state == PROMOTION_BEGUN else ""
        whose = "a guard's" if promotion.by_guard else "the"
        stage = {
            PROMOTION_BEGUN: "the relay still replicates from the old source",
            PROMOTION_CALLING_OFF: "the promotion is being called off",
        }.get(promotion.state, "the relay already replicates from that server, but the server may still be read-only")
        yield Problem(
            code=ProblemCode.PROMOTION_OPEN,
            subject=promotion.candidate,
            text=f"{whose} promotion of {promotion.candidate} has not ended: {stage}",
            action=action,
            advice=f"unless a running command or a guard is still working on the promotion: `{action}`{other}",
            effect=Effect.NONE if promotion.state == PROMOTION_CALLING_OFF else Effect.CHANGES_ROLE,
        )


def assess_semi_sync_guarantee(session: ReplicationSessionSnapshot) -> tuple[bool | None, Problem | None]:
    """Return whether semi-sync currently guarantees that every commit completed by the source is stored in the relay
    (None if unknown), and the problem that breaks the guarantee, if any.
    """
    dump, polls, address = session.dump_progress, session.recent_source_polls[-2:], session.address
    if dump is None or dump.acknowledged_position is None:
        return False, None
    if session.read_only:
        # A read-only source completes no commits, so report it as unknown whether semi-sync protects them.
        return None, None
    if not polls:
        if dump.acknowledged_position.source_waits_for_acks:
            return None, None
        word = session.semi_sync_source_or_master
        switched_off = SemiSyncState(word=word, settings={}) if word else None
        return False, find_unacknowledged_commits_problem(address, switched_off, others=0)
    # Use the lower count of semi-sync replicas from the last two polls. After a Raft leader change, the old leader's
    # connection briefly counts as an extra replica.
    clients = min(poll.semi_sync.clients if poll.semi_sync else 0 for poll in polls)
    others = clients - 1 if len(polls) > 1 else 0
    broken = find_unacknowledged_commits_problem(address, polls[-1].semi_sync, others=others)
    if _has_recent_idle_heartbeat(session) and dump.acknowledged_position.position:
        broken = detect_lost_acknowledgements(address, session.recent_source_polls) or broken
    # Report semi-sync protection as unknown if commits are stuck, because an acknowledgement may have been lost, or if
    # only one poll exists and it shows other semi-sync replicas.
    if broken is None and ((len(polls) == 1 and clients > 1) or are_commits_stuck_on_semi_sync(polls)):
        return None, None
    return broken is None and dump.acknowledged_position.source_waits_for_acks, broken


def _find_login_lockout_problem(session: ReplicationSessionSnapshot) -> Problem | None:
    """Return the warning that the relay could not log in if commits waiting for semi-sync used up the source's
    `max_connections`.

    Return None if there is no such risk, or if the semi-sync timeout is short enough to release the commits by itself.
    """
    semi_sync = session.recent_source_polls[-1].semi_sync if session.recent_source_polls else None
    if semi_sync is None or not semi_sync.is_enabled or session.read_only:
        return None
    return session.login_lockout_problem if semi_sync.timeout_seconds >= SAFE_TIMEOUT_SECONDS_MIN else None


def _find_unsafe_semi_sync_problem(session: ReplicationSessionSnapshot) -> Problem | None:
    """Return a problem if the source's last polled semi-sync settings, such as a short timeout, could lose commits in a
    later failure. Otherwise return None.
    """
    if not session.recent_source_polls or session.read_only:
        return None
    return find_unsafe_settings_problem(
        session.address, session.recent_source_polls[-1].semi_sync, is_in_group=session.is_in_group
    )


def derive_pull_facts(
    session: ReplicationSessionSnapshot,
    *,
    dump: DumpProgress | None,
    poll: SourcePollResult | None,
    is_promoting: bool,
    newest: FileRow | None,
    now: float,
) -> PullFacts:
    """Return the facts of a started receiver, whose log ends with the file `newest`."""
    # Without a dump nothing is held back: the receiver connects although a purge is postponed.
    is_awaited = is_promoting or (dump is not None and _may_commits_wait(dump, poll))
    if dump is None or newest is None:
        return PullFacts(is_awaited=is_awaited)
    # A replayed backup has events that are older than their file.
    written_at = max(newest.last_time, newest.first_time, newest.start.created)
    lag = now + session.clock_difference - written_at
    if dump.seconds_since_idle_heartbeat is not None:
        lag = min(lag, dump.seconds_since_idle_heartbeat)
    return PullFacts(
        is_awaited=is_awaited,
        has_semi_sync=dump.acknowledged_position is not None,
        lag_seconds=max(0.0, lag),
        source_keeps_seconds=session.source_keeps_seconds,
        is_retention_hidden=not session.source_keeps_seconds
        and (session.is_relay or identify_provider(address=session.address, file_name=newest.name) is not None),
    )


def _may_commits_wait(dump: DumpProgress, poll: SourcePollResult | None) -> bool:
    """Return whether semi-sync is on for this dump, and is not known to have timed out."""
    if dump.acknowledged_position is None:
        return False
    if dump.acknowledged_position.is_requested:
        return True
    if poll is not None and poll.semi_sync is not None:
        return poll.semi_sync.is_enabled and poll.semi_sync.is_waiting
    return dump.acknowledged_position.source_waits_for_acks
