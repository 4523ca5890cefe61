"""Examines database servers for operator commands such as `kingbus source candidates`: whether the relay can replicate
from each server, and which transactions each server lacks.

Each request has a time limit. The module `decision` makes the decision, and this module converts the result for the
admin API.
"""

import contextlib
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

import trio

from kingbus.base import log
from kingbus.base.delay import own_delay
from kingbus.base.errors import KingbusError
from kingbus.base.inputs.addresses import Address, validate_host_name
from kingbus.base.pb.command_pb2 import SourceConfig
from kingbus.base.problems import Effect
from kingbus.base.security.secrets import Secret
from kingbus.base.texts import add_channel_option_to_commands, quote_shell_words
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.errors import SourceBusyError
from kingbus.mysql.servers.server_info import SourceInfo, placeholder_source_info, source_setting_warnings
from kingbus.mysql.servers.wire.clear_login import SEND_PASSWORD_OPTION, PasswordWithheldError
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.source.choice.codes import UNLISTED_CODE, SourceDecisionCode
from kingbus.relay.source.choice.decision import SourceDecision
from kingbus.relay.source.choice.differences import find_missing_gtids
from kingbus.relay.source.choice.flavors import create_server_gtid_comparer
from kingbus.relay.source.choice.inputs import SourceDecisionContext
from kingbus.relay.source.choice.inquiry import ServerExamination, SourceExaminer, examine_until_server_ready
from kingbus.relay.source.choice.logins import SourceLoginParameters
from kingbus.relay.source.choice.own_reader import BRIEF_READ_SECONDS
from kingbus.relay.source.choice.ranking import PromotionAssessment, PromotionVerdict, rank_for_failover
from kingbus.relay.source.choice.records import SourceChoiceStore
from kingbus.relay.source.choice.rules.settings import iter_settings_blocking_replication
from kingbus.relay.source.choice.samples import find_stored_transaction

_log = log.get_logger("receiver")

CHECK_SECONDS_MAX: Final = 10.0
CANDIDATE_QUERY_SECONDS_MAX: Final = 8.0
"""The timeout for querying all possible failover targets, in parallel, for `kingbus source candidates`."""
ADMIN_REQUEST_LOGIN_SECONDS_MAX: Final = 15.0
"""The longest that an admin API request waits for a login at a database server, however high `connect-timeout` is set.
A node that forwards the request to the Raft leader waits only 20 s.
"""
COMPARE_SECONDS_MAX: Final = 3.0
"""The timeout for comparing a server's transactions with the relay's during an operator's request.

The comparison is repeated when replication starts. That one waits longer, in case the server must first read a large
binlog file.
"""
CANDIDATE_LAG_LOOKUP_SECONDS_MAX: Final = 1.5
"""The timeout for computing how many seconds the failover candidates lag, which requires finding their first missing
transactions in the relay's binlog.
"""
BINLOG_SIZE_QUERY_SECONDS_MAX: Final = 3.0
"""The timeout for reading the source's `max_binlog_size` during an operator's command. It is short, because the value
is only needed for a warning.
"""
_LAG_LOOKUP_UUIDS_MAX: Final = 8

UNVERIFIED_ADDRESS_CODE: Final = "unnamed"
PASSWORD_WITHHELD_CODE: Final = "password-withheld"
"""The result code for a failover candidate that was not checked, because the server asked for the actual password and
is not trusted with it. `UNVERIFIED_ADDRESS_CODE` marks a candidate whose address only a replica has reported.
"""

_VERDICT_BY_DECISION_CODE: Final[dict[SourceDecisionCode, PromotionVerdict]] = {
    SourceDecisionCode.SOURCE: "source",
    SourceDecisionCode.UNREACHABLE: "unreachable",
    SourceDecisionCode.CUT_OFF: "unreachable",
    SourceDecisionCode.LAGGING: "behind",
    SourceDecisionCode.STRAY: "behind",
    SourceDecisionCode.UNDRAINED: "behind",
    SourceDecisionCode.UNCOMPARED: "ready",
}


class SourceCheckError(KingbusError):
    """Raised when an operator's request finds that the relay cannot replicate from the given server. The configuration
    is left unchanged.
    """


def login_timeout_seconds(config: SourceConfig, usual: float) -> float:
    """Return the timeout for logging in at a database server during an operator's command: `usual` seconds, or the
    configured `connect-timeout` (capped at `ADMIN_REQUEST_LOGIN_SECONDS_MAX`) if that is longer.
    """
    return max(usual, min(config.connect_timeout, ADMIN_REQUEST_LOGIN_SECONDS_MAX))


def format_login_timeout_hint(seconds: float) -> str:
    """Return advice for the operator after a login at a database server has timed out after `seconds`: raise
    `connect-timeout`, or check DNS if the timeout is already at its maximum.
    """
    if seconds >= ADMIN_REQUEST_LOGIN_SECONDS_MAX:
        return "This command cannot wait longer. If logins at that server are slow, check the server's DNS look-ups."
    return (
        "If the server is up but its logins are slow, set source.connect-timeout to "
        f"{ADMIN_REQUEST_LOGIN_SECONDS_MAX:.0f}s."
    )


def allows_start(decision: SourceDecision, *, is_chosen: bool) -> bool:
    """Return whether `kingbus source start` accepts a server. The receiver then settles what is still open."""
    return (
        decision.allows_replication
        or decision.code in {SourceDecisionCode.UNCOMPARED, SourceDecisionCode.LOOP}
        or (decision.code == SourceDecisionCode.OTHER_SERVER and is_chosen)
    )


def examination_to_assessment(examined: ServerExamination) -> PromotionAssessment:
    """Convert the result of examining a database server as a possible new source into a row of
    `kingbus source candidates`, with its verdict and its missing and extra GTIDs.
    """
    known, report, decision = examined.relay_source_state, examined.report, examined.source_decision
    if isinstance(report.failure, PasswordWithheldError):
        return PromotionAssessment(
            address=report.address, verdict="unchecked", code=PASSWORD_WITHHELD_CODE, reason=str(report.failure)
        )
    is_unlisted = decision.code == SourceDecisionCode.UNCOMPARED and known.anonymous_part.unread_from
    found = PromotionAssessment(
        address=report.address,
        verdict=_VERDICT_BY_DECISION_CODE.get(decision.code, "ready" if decision.allows_replication else "unfit"),
        code=UNLISTED_CODE if is_unlisted else decision.code.value,
        reason=decision.text,
        hint=decision.hint,
        hint_erases=decision.effect is Effect.ERASES,
    )
    info = report.info
    if info is None:
        return found
    missing = find_missing_gtids(known, info)
    found = replace(
        found,
        version=info.version,
        server_uuid=info.server_uuid,
        relay_account=info.account,
        is_replica=report.replicates_from_relay,
        missing=missing.count(),
        missing_set=missing,
        extra_gtids=create_server_gtid_comparer(info).find_gtids_missing_at_relay(
            known.executed.union(known.gtids_before_newest_file)
        ),
    )
    if decision.allows_replication:
        return replace(found, reason="; ".join(source_setting_warnings(info)), seconds_behind=0)
    if decision.code not in {SourceDecisionCode.LAGGING, SourceDecisionCode.STRAY}:
        return found
    if report.replicates_from_relay:
        return replace(found, reason="the server is catching up: it replicates from the relay")
    if info.is_galera or (info.group is not None and info.group.role):
        return replace(found, reason="the server lags behind its replication group")
    if missing.meets(known.purged):
        return replace(found, reason="the server does not replicate from the relay")
    return replace(found, reason="the server does not replicate from the relay, which has the missing transactions")


def assess_unverified_address(address: str) -> PromotionAssessment:
    """Return the row of `kingbus source candidates` for an address that is known only because a replica reported it.
    The row says "unchecked": kingbus does not send the password to an address that could belong to anybody.
    """
    return PromotionAssessment(
        address=address,
        verdict="unchecked",
        code=UNVERIFIED_ADDRESS_CODE,
        reason="only a replica has reported this address; kingbus has not logged in there to check the server",
        is_replica=True,
    )


def add_channel_option_to_hint(found: PromotionAssessment, channel: str) -> PromotionAssessment:
    """Return a failover candidate's assessment with `--channel` added to the kingbus commands in its hint. If the
    candidate has not been checked, the hint becomes the command that checks it.
    """
    if found.verdict != "unchecked":
        return replace(found, hint=add_channel_option_to_commands(found.hint, channel))
    try:
        validate_host_name(Address.parse(found.address).host)
    except ValueError:
        return replace(
            found,
            hint="the reported address is invalid, as no host can have this name: correct report_host at the replica",
        )
    words = ["--to", found.address, SEND_PASSWORD_OPTION, *(["--channel", channel] if channel else [])]
    command = f"kingbus source candidates {quote_shell_words(words)}"
    return replace(found, hint=f"if you trust this server with the source's password, check it with: {command}")


@dataclass(eq=False, repr=False, kw_only=True)
class SourceCandidateChecker:
    """Checks, on an operator's request, whether the relay could replicate from given database servers.

    `refused` holds the address and credentials of the last server that answered but was rejected as a source.
    """

    relay: ChannelBinlogReader
    inquiry: SourceExaminer
    records: SourceChoiceStore
    refused: SourceLoginParameters | None = field(default=None, init=False)

    async def examine_server(
        self, login: SourceLoginParameters, context: SourceDecisionContext, *, waits: bool = True
    ) -> ServerExamination:
        """Decide whether the relay may replicate from a server that an operator wants to make the source. If the
        server's transactions have diverged from the relay's, record that in the Raft log.
        """
        examined = await self.inquiry.examine(login, lambda: context, compare_seconds=COMPARE_SECONDS_MAX, waits=waits)
        if examined.source_decision.differs is not None:
            await self.records.record_divergence(examined.source_decision.differs)
        if not examined.source_decision.allows_replication and examined.report.info is not None:
            self.refused = login
        return examined

    async def find_usable_source_server(self, config: SourceConfig, password: str) -> SourceInfo:
        """Check within 10 s that the relay can replicate from one of the addresses in `config`, and return that
        server's details.

        If no server is usable, raises SourceCheckError with the first server's error. If the server was recorded as
        having lost transactions and has them all again, that record is cleared.

        An already configured source that does not answer in time is accepted unchecked, because replication waits
        longer and the cause may be slow DNS. The current semi-sync source is also accepted while it has no free
        connection, because only the relay's acknowledgements can release its waiting commits.
        """
        chosen, first = self.records.choice(config).address, None
        context = SourceDecisionContext(health="lost", is_requested_by_operator=True)
        with own_delay.move_on_after(CHECK_SECONDS_MAX):
            for address in dict.fromkeys([chosen, *config.addresses]):
                login = SourceLoginParameters(config=config, address=address, password=Secret(password))
                asked = replace(context, starts_pulling=address == chosen)
                examined = await examine_until_server_ready(partial(self.examine_server, login, asked))
                decision, info = examined.source_decision, examined.report.info
                if info is not None and allows_start(decision, is_chosen=address == chosen):
                    if decision.allows_replication:
                        await self.records.settle(info.server_uuid)
                    self.inquiry.binlog_size = info.max_binlog_size
                    return info
                first = first or examined
        stored = self.relay.state.source_config
        is_stored = stored is not None and stored.addresses == config.addresses
        is_busy = first is not None and isinstance(first.report.failure, SourceBusyError)
        may_wait = is_busy and is_stored and self.inquiry.matches_stored_credentials(config, password)
        if first is not None and not (may_wait and config.semi_sync):
            refusal = SourceCheckError(first.source_decision.text, hint=first.source_decision.hint)
            raise refusal from first.report.failure
        if is_stored:
            _log.warning("accepting the source without a check, because it has not answered yet")
            return placeholder_source_info(chosen)
        raise SourceCheckError(
            f"{chosen}: no answer within {CHECK_SECONDS_MAX:.0f} s",
            hint=(
                "If the server is only slow to log in, store it as the source first; replication "
                "then waits longer for it: kingbus source set, then kingbus source start."
            ),
        )

    async def query_server_info(self, config: SourceConfig, password: str, address: str = "") -> SourceInfo:
        """Log in at `address` (by default the current source), check that its settings allow replication, and return
        its details. GTID sets are not compared.

        The server is trusted with the password, so the address must be configured, or named by an operator as a source.
        This takes at most 10 s, or 15 s for a slow source. Raises SourceCheckError.
        """
        address = address or self.records.choice(config).address
        login = SourceLoginParameters(config=config, address=address, password=Secret(password), is_trusted=True)
        seconds = login_timeout_seconds(config, CHECK_SECONDS_MAX)
        with own_delay.move_on_after(seconds):
            try:
                info = await self.inquiry.info(login)
            except KingbusError as error:
                raise SourceCheckError(str(error), hint=error.hint) from error
            for _, reason in iter_settings_blocking_replication(self.inquiry.collect_relay_source_state(login), info):
                raise SourceCheckError(f"{address}: {reason}")
            return info
        raise SourceCheckError(f"{address}: no answer within {seconds:.0f} s", hint=format_login_timeout_hint(seconds))

    async def query_max_binlog_size(self, config: SourceConfig, password: str) -> int:
        """Read the source's max_binlog_size. Return 0 if the source does not answer within 3 s."""
        with trio.move_on_after(BINLOG_SIZE_QUERY_SECONDS_MAX), contextlib.suppress(KingbusError):
            self.inquiry.binlog_size = (await self.query_server_info(config, password)).max_binlog_size
            return self.inquiry.binlog_size
        return 0

    async def rank_failover_candidates(
        self, logins: Sequence[SourceLoginParameters], context: SourceDecisionContext, *, reads_ddl: bool = False
    ) -> list[PromotionAssessment]:
        """Check in parallel whether each server in `logins` could become the relay's source, and return the assessments
        with the best candidate first. A server with several addresses appears once.
        """
        found: dict[str, PromotionAssessment] = {}

        async def examine_one(login: SourceLoginParameters) -> None:
            examined = await self.inquiry.examine(
                login,
                lambda: context,
                compare_seconds=COMPARE_SECONDS_MAX,
                read_seconds=BRIEF_READ_SECONDS,
                waits=context.is_planned,
            )
            found[login.address] = examination_to_assessment(examined)
            if reads_ddl:
                columns = await self.inquiry.read_redefined_columns(login, examined, seconds=COMPARE_SECONDS_MAX)
                found[login.address] = replace(found[login.address], redefined_columns=columns)

        seconds = login_timeout_seconds(logins[0].config, CANDIDATE_QUERY_SECONDS_MAX)
        with own_delay.move_on_after(seconds):
            async with trio.open_nursery() as nursery:
                for login in logins:
                    nursery.start_soon(examine_one, login)
        once: dict[str, PromotionAssessment] = {}
        for address in (login.address for login in logins):
            late = PromotionAssessment(
                address=address,
                verdict="unreachable",
                code=SourceDecisionCode.UNREACHABLE.value,
                reason=f"{address}: no answer within {seconds:.0f} s",
                hint=f"Start the server, or check the network to it. {format_login_timeout_hint(seconds)}",
            )
            each = found.get(address, late)
            once.setdefault(each.server_uuid or address, each)
        with trio.move_on_after(CANDIDATE_LAG_LOOKUP_SECONDS_MAX):
            for name, each in once.items():
                if each.verdict == "behind":
                    once[name] = replace(
                        each, seconds_behind=await self._compute_candidate_lag_seconds(each.missing_set)
                    )
        return rank_for_failover(once.values())

    async def _compute_candidate_lag_seconds(self, missing: GtidSet) -> int | None:
        """Return a candidate's lag: the seconds from its first missing transaction to the relay's last event, or None
        if unknown.
        """
        firsts: dict[tuple[bytes, str], int] = {}
        for uuid, tag, first, _ in missing.runs():
            firsts[uuid, tag] = min(first, firsts.get((uuid, tag), first))
        times = []
        for (uuid, tag), first in list(firsts.items())[:_LAG_LOOKUP_UUIDS_MAX]:
            stored = await find_stored_transaction(self.relay, uuid, tag, first)
            if stored is not None:
                times.append(stored[0].event_timestamp)
        return max(0, self.relay.state.last_event_time - min(times)) if times else None
