"""Logs in at a database server and collects what the module `decision` needs to decide whether the relay may replicate
from it.

Nothing is changed, so operator commands may use this module too. Behind a load balancer, a comparison of transactions
is valid only for the server that answered.
"""

import math
from collections.abc import Awaitable, Callable, Mapping
from contextlib import closing
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

import trio

from kingbus.base.errors import KingbusError
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import MARIADB, MariadbGtidPosition
from kingbus.mysql.binlog.mariadb_order import rewind_before_lost_gtids
from kingbus.mysql.protocol.providers import Provider, identify_provider
from kingbus.mysql.servers.connection import SourceConnection
from kingbus.mysql.servers.errors import (
    ReplicationImpossibleError,
)
from kingbus.mysql.servers.identity import derive_server_identity
from kingbus.mysql.servers.server_info import (
    SourceInfo,
    is_current_source,
)
from kingbus.mysql.statements.redefinitions import collect_redefined_columns
from kingbus.relay.source.choice.anonymous_part import AnonymousPart
from kingbus.relay.source.choice.anonymous_reader import AnonymousPartReader, may_have_anonymous_part
from kingbus.relay.source.choice.bookmarks import BinlogPlace, Bookmarks, query_binlog_end, takes_bookmarks
from kingbus.relay.source.choice.codes import SourceDecisionCode
from kingbus.relay.source.choice.decision import (
    SourceDecision,
    decide_source_action,
    is_still_at_place,
    revise_for_wrong_server,
)
from kingbus.relay.source.choice.differences import (
    find_accepted_gtids_to_relay,
    find_possibly_errant_gtids,
    find_recorded_harmless_gtids,
)
from kingbus.relay.source.choice.flavors import create_server_gtid_comparer
from kingbus.relay.source.choice.handover import HandedComparison
from kingbus.relay.source.choice.inputs import (
    CandidateServerReport,
    HistoryComparison,
    RelaySourceState,
    SourceDecisionContext,
)
from kingbus.relay.source.choice.logins import (
    REACH_TRIES,
    SourceLoginParameters,
    SourceLogins,
    make_room,
    register_with_temporary_server_id,
)
from kingbus.relay.source.choice.own_reader import FORMER_READ_SECONDS, LaterDdlReader, OwnTransactionReader
from kingbus.relay.source.choice.own_transactions import OwnTransactions
from kingbus.relay.source.choice.place.finder import PlaceFinder
from kingbus.relay.source.choice.place.verdict import Outcome, PlaceRequest, PlaceVerdict, ServerFacts
from kingbus.relay.source.choice.proof import TransactionHistoryComparer
from kingbus.relay.source.choice.recent_tables import allot_seconds
from kingbus.relay.source.choice.samples import are_stored_transactions_harmless
from kingbus.relay.source.choice.unshared import find_gtids_never_to_arrive
from kingbus.relay.source.host import ReceiverHost
from kingbus.relay.source.session_plan import (
    describe_invalid_source_config,
    describe_source_flavor_mismatch,
    explain_impossible_mode_change,
)
from kingbus.relay.state.choice import decode_optional_gtid_set, select_gtids_written_by
from kingbus.relay.state.hosting import judge_source_hosting
from kingbus.relay.state.places import get_server_with_known_place

LAGGING_SERVER_QUERY_ATTEMPTS: Final = 3
LAG_PAUSE_SECONDS: Final = 0.3
"""The pause before re-reading the GTID set of a server that seems to lack some of the relay's transactions. A source
sends a transaction a moment before its `gtid_executed` shows it.
"""
REPLICA_LIST_WAIT_SECONDS_MAX: Final = 1.0
"""How long to wait for the cluster's nodes to list their connected replicas. If they do not answer in time, the cached
list is used.
"""
PLACE_PROGRESS_SECONDS: Final = 2.0
"""How long a starting session waits for the search for its place, before it reports the progress and asks again."""
_UNFINISHED_DECISION_CODES: Final = frozenset({SourceDecisionCode.UNCOMPARED, SourceDecisionCode.OTHER_SERVER})
LATE_COMPARE_SECONDS: Final = 1.0
"""How long a comparison may take although reading the server's own transactions has used up the time."""
_OWN_READS_MAX: Final = 2
_GAP_CODES: Final = frozenset({SourceDecisionCode.ERRANT, SourceDecisionCode.GAP, SourceDecisionCode.STRAY})
_OTHER_WRITER_CODES: Final = frozenset({SourceDecisionCode.SECOND_WRITER, SourceDecisionCode.STRANDED})
_LAGGING_DECISION_CODES: Final = frozenset(
    {SourceDecisionCode.LAGGING, SourceDecisionCode.STRAY, SourceDecisionCode.LOST}
)


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerExamination:
    """The decision whether the relay may replicate from a database server, with the two inputs on which it was based:
    the relay's state and the server's state.
    """

    relay_source_state: RelaySourceState
    report: CandidateServerReport
    source_decision: SourceDecision

    @property
    def info(self) -> SourceInfo:
        """The description of a server that is known to have answered."""
        assert self.report.info is not None
        return self.report.info


@dataclass(slots=True, kw_only=True)
class _Visit:
    """One examination of a server, from the login to the decision. With `keeps`, a dump is to follow it."""

    login: SourceLoginParameters
    context: Callable[[], SourceDecisionContext]
    keeps: bool
    own: Mapping[tuple[str, str], OwnTransactions]
    needs: tuple[GtidSet, MariadbGtidPosition | None]
    harmless: GtidSet = field(default_factory=GtidSet)
    connection: SourceConnection | None = None
    info: SourceInfo | None = None

    def take_connection(self) -> SourceConnection:
        """Return the connection, which the caller must then close."""
        connection, self.connection = self.connection, None
        assert connection is not None
        return connection


async def examine_until_server_ready(examine: Callable[[], Awaitable[ServerExamination]]) -> ServerExamination:
    """Call `examine`, which logs in and decides whether the relay may replicate from the server, and repeat while the
    decision is "wait".

    Behind a load balancer, the next login may reach another server that is ready. The repetition ends when a server
    answers for the second time.
    """
    seen: set[tuple[str, str]] = set()
    while True:
        examined = await examine()
        info, decision = examined.report.info, examined.source_decision
        is_open = decision.action == "wait" and decision.code not in _UNFINISHED_DECISION_CODES
        if not is_open or info is None or info.server_instance_key in seen or len(seen) == REACH_TRIES:
            return examined
        seen.add(info.server_instance_key)


class SourceExaminer(SourceLogins):
    """Connects to database servers, and decides whether the relay may replicate from them.

    `binlog_size` is the source's last known `max_binlog_size` in bytes, or 0 if unknown.
    """

    def __init__(self, host: ReceiverHost) -> None:
        super().__init__(host)
        self.binlog_size = 0
        self.comparing = 0
        """The number of running checks that compare a server's transactions with the relay's before replication from
        that server starts.
        """
        self.gap_login: SourceLoginParameters | None = None
        """The last server that a command has refused with the offer of a gap, which `source accept-gap` may mean."""
        self.places = PlaceFinder(host.relay)
        self._handed: HandedComparison | None = None
        self._bookmarks: dict[tuple[str, str], Bookmarks] = {}
        self._own_readers: dict[str, OwnTransactionReader] = {}
        self._anonymous_readers: dict[tuple[str, str], AnonymousPartReader] = {}
        self._ddl_readers: dict[tuple[str, str], LaterDdlReader] = {}

    def remember_max_binlog_size(self, variables: Mapping[str, str]) -> None:
        """Remember max_binlog_size, if it is among the source's variables."""
        size = variables.get("max_binlog_size", "")
        if size.isdecimal():
            self.binlog_size = int(size)

    # The following methods read the relay's own state, such as its GTID sets, without contacting a server.

    def required_gtids(self) -> GtidSet:
        """Return the GTIDs that a server must have to become the source: everything that the relay has received, except
        the transactions that an operator has abandoned with `kingbus source give-up`.
        """
        state = self.relay.state
        giving_up = GtidSet() if state.choice is None else decode_optional_gtid_set(state.choice.giving_up)
        return state.executed.subtract(state.accepted_lost_gtids).subtract(giving_up)

    def _required_gtids_and_position(self) -> tuple[GtidSet, MariadbGtidPosition | None]:
        """Return the GTIDs that a server must have to become the relay's source and, for MariaDB, the same requirement
        as a GTID position (None for MySQL).
        """
        needed = self.required_gtids()
        return needed, self._find_required_position(needed, self.relay.state.mariadb_position)

    def _find_required_position(self, needed: GtidSet, end: MariadbGtidPosition | None) -> MariadbGtidPosition | None:
        state = self.relay.state
        if state.flavor != MARIADB or end is None:
            return None
        given_up = state.executed.subtract(needed).subtract(state.gtids_skipped_by_recovery)
        return rewind_before_lost_gtids(end, state.executed, given_up)

    def collect_relay_source_state(
        self, login: SourceLoginParameters, needs: tuple[GtidSet, MariadbGtidPosition | None] | None = None
    ) -> RelaySourceState:
        """Collect the relay's GTID sets and source configuration, for deciding whether to replicate from a server.

        `needs` holds the GTIDs that the server must have, and should be captured before the server is queried.
        Otherwise the server may seem to lack transactions that the relay received in between.
        """
        needed, position = needs or self._required_gtids_and_position()
        state, config = self.relay.state, login.config
        choice = self.records.choice(config)
        drops_files = bool(state.accepted_gap) and not state.gap_keeps_files
        return RelaySourceState(
            config=config,
            choice=choice,
            source=state.source,
            executed=state.executed.copy(),
            required_gtids=needed,
            position=position,
            accepted_errant_gtids=decode_optional_gtid_set(choice.accepted).union(
                login.accepted_errant_gtids or GtidSet()
            ),
            newly_accepted_gtids=login.accepted_errant_gtids or GtidSet(),
            left_out_gtids=login.left_out_gtids or GtidSet(),
            gtids_before_newest_file=state.mariadb_gtids_before_last_file,
            purged=state.accepted_gap.union(state.executed if drops_files else state.purged),
            pending_gap=state.accepted_gap,
            waived_gtids=state.waived_gtids,
            undeleted_gtid_domain_ids=self._undeleted_gtid_domains(),
            is_empty=state.is_empty,
            newest_file_name=state.files[-1].name if state.files else "",
            flavor=state.flavor,
            differing=self.records.differing(),
            relay_server_id=self.host.identity.server_id_of(config),
            relay_server_uuid=self.host.identity.server_uuid_of(config),
            placed_server=get_server_with_known_place(state),
        )

    def _undeleted_gtid_domains(self) -> frozenset[int]:
        state = self.relay.state
        if state.flavor != MARIADB or not state.files:
            return frozenset()
        newest = state.executed.subtract(decode_optional_gtid_set(state.previous_gtids(state.files[-1])))
        return frozenset(MariadbGtidPosition.from_gtid_set(newest.union(state.mariadb_gtids_before_last_file)).last)

    async def bookmark_binlog_end(self, login: SourceLoginParameters) -> BinlogPlace | None:
        """Remember and return where a server's binary log ends, if that helps a comparison."""
        connection, info = await self.connect_and_query_info(login)
        with closing(connection):
            if not takes_bookmarks(info.version):
                return None
            query = partial(query_binlog_end, flavor=info.flavor)
            if end := await connection.run_queries_in_thread(query):
                executed, _, owned = await connection.gtid_sets()
                self._bookmarks_of(info).add_end(end, executed.union(owned))
            return end

    def _bookmarks_of(self, info: SourceInfo) -> Bookmarks:
        make_room(self._bookmarks)
        return self._bookmarks.setdefault(info.server_instance_key, Bookmarks())

    # The following methods examine a database server, and decide whether the relay may replicate from it.

    async def examine(
        self,
        login: SourceLoginParameters,
        context: Callable[[], SourceDecisionContext],
        *,
        compare_seconds: float = math.inf,
        read_seconds: float = math.inf,
        waits: bool = True,
        registers: bool = True,
    ) -> ServerExamination:
        """Log in at a database server, and decide whether the relay may replicate from it.

        If comparing its transactions with the relay's takes more than `compare_seconds`, the decision's code is
        `uncompared`, unless a difference is certain by then. With `waits`, a lagging server gets a moment to catch up.
        With `registers`, the replication privilege is tested by briefly registering as a replica. Reading the server's
        errant transactions is part of `compare_seconds`, and takes at most `read_seconds`.
        """
        decide = partial(self._query_server_and_decide_usability, login, context, waits=waits, registers=registers)
        examined, connection = await self._decide_past_harmless(login, context, decide, compare_seconds, read_seconds)
        assert connection is None
        if examined.source_decision.code in _GAP_CODES and context().is_requested_by_operator:
            self.gap_login = login
        return self._revise_for_wrong_server(examined, context())

    def _revise_for_wrong_server(self, found: ServerExamination, context: SourceDecisionContext) -> ServerExamination:
        known, is_at_place = found.relay_source_state, is_still_at_place(self.relay.state)
        decision = revise_for_wrong_server(found.source_decision, known, found.report, context, is_at_place=is_at_place)
        return replace(found, source_decision=decision)

    async def find_place(
        self, login: SourceLoginParameters, info: SourceInfo, request: PlaceRequest, *, seconds: float
    ) -> PlaceVerdict:
        """Look for the place of a relay without GTIDs in a server's log. Raises KingbusError."""
        server = ServerFacts(
            address=login.address,
            is_at_source_address=login.address == self.records.choice(login.config).address,
            is_managed=judge_source_hosting(self.relay.state).is_managed,
            old_providers=self._list_old_providers(info),
            may_replicate=info.replication in {"running", "configured"} or info.read_only,
        )
        return await self.places.find(self.access_server(login, info), server, request, seconds=seconds)

    def hand_over(self, comparison: HandedComparison) -> None:
        """Offer a failover's comparison to the next session's first login, and to no other."""
        self._handed = comparison

    async def examine_and_connect_for_dump(
        self, login: SourceLoginParameters, context: Callable[[], SourceDecisionContext]
    ) -> tuple[ServerExamination, SourceConnection | None]:
        """Log in at a database server, and decide whether the relay may replicate from it. Return the decision and, if
        replication is allowed, an open connection to that same server.
        """
        kept: SourceConnection | None = None

        async def examine() -> ServerExamination:
            nonlocal kept
            handed, self._handed = self._handed, None
            decide = partial(self._query_server_and_decide_usability, login, context, keeps=True, handed=handed)
            examined, kept = await self._decide_past_harmless(login, context, decide)
            examined = self._revise_for_wrong_server(examined, context())
            if kept is not None and not examined.source_decision.allows_replication:
                kept.close()
                kept = None
            return examined

        examined = await examine_until_server_ready(examine)
        return examined, kept

    async def _decide_past_harmless(
        self,
        login: SourceLoginParameters,
        context: Callable[[], SourceDecisionContext],
        decide: Callable[..., Awaitable[tuple[ServerExamination, SourceConnection | None]]],
        compare_seconds: float = math.inf,
        read_seconds: float = math.inf,
    ) -> tuple[ServerExamination, SourceConnection | None]:
        """Decide, and if the server is refused for transactions of its own, read them and decide again.

        The refusal stands unless all of them prove to be harmless.
        """
        deadline = trio.current_time() + compare_seconds
        reader = self._own_readers.get(login.address) or OwnTransactionReader()
        # A comparison would only find the known harmless transactions again, one event after the other.
        skips_comparison = reader.has_harmless
        first, connection = await decide(compare_seconds=0 if skips_comparison else compare_seconds)
        examined, known, info = first, first.relay_source_state, first.report.info
        is_open = skips_comparison and first.source_decision.awaits_comparison
        for _ in range(_OWN_READS_MAX):
            errant = examined.source_decision.errant or GtidSet()
            now = examined.report.info
            if not (errant or is_open) or not (info and now) or now.server_instance_key != info.server_instance_key:
                break
            make_room(self._own_readers)
            self._own_readers[login.address] = reader
            seconds = max(0, min(read_seconds, deadline - trio.current_time()))
            # The decision about another writer is for this report, because the next one may show a newer heartbeat.
            is_final = examined.source_decision.code in _OTHER_WRITER_CODES
            suspects = find_possibly_errant_gtids(known, now).union(errant if is_final else GtidSet())
            read_until = trio.current_time() + seconds
            if is_final or now.flavor == MARIADB:
                # Otherwise those of a server that was the primary in between are weighed too.
                suspects = select_gtids_written_by(now.server_uuid, suspects)
            own = await reader.read(
                known,
                self._access(login, now),
                errant,
                suspects=suspects.subtract(find_recorded_harmless_gtids(known, now)),
                seconds=min(seconds, FORMER_READ_SECONDS) if is_final else seconds,
                stops_at_change=is_final,
                differences=(examined.report.proof or HistoryComparison()).other_columns,
            )
            if is_final or not own.harmless.contains(errant):
                if not is_final:
                    own = await self._add_later_ddl(login, examined, own, seconds=read_until - trio.current_time())
                known = replace(examined.relay_source_state, own_transactions=own)
                decision = decide_source_action(known, examined.report, context())
                return replace(examined, relay_source_state=known, source_decision=decision), connection
            seconds, is_open = max(deadline - trio.current_time(), LATE_COMPARE_SECONDS), False
            examined, connection = await decide(compare_seconds=seconds, own={now.server_instance_key: own})
        return examined, connection

    async def read_redefined_columns(
        self, login: SourceLoginParameters, examined: ServerExamination, *, seconds: float
    ) -> dict[str, list[str]]:
        """Return the columns that the server's own transactions redefine, as far as readers can get those."""
        known, info = examined.relay_source_state, examined.report.info
        if info is None:
            return {}
        gtids = find_accepted_gtids_to_relay(known, info).union(find_possibly_errant_gtids(known, info))
        gtids = gtids.subtract(known.left_out_gtids)
        own = await OwnTransactionReader().read(known, self._access(login, info), gtids, seconds=seconds)
        return collect_redefined_columns(own.redefinitions)

    async def _add_later_ddl(
        self, login: SourceLoginParameters, examined: ServerExamination, own: OwnTransactions, *, seconds: float
    ) -> OwnTransactions:
        """If the errant transactions are additions, look for the old source's DDL since the first one."""
        known, info, decision = examined.relay_source_state, examined.report.info, examined.source_decision
        if info is None or own.first_change is None or decision.allows_replication:
            return own
        if not own.only_add(decision.errant or GtidSet()):
            return own
        reader = self._ddl_readers.get(info.server_instance_key)
        if reader is None or reader.first != own.first_change:
            make_room(self._ddl_readers)
            reader = self._ddl_readers[info.server_instance_key] = LaterDdlReader(own.first_change, self.relay)
        served = known.executed.union(known.gtids_before_newest_file)
        found = await reader.read(self.access_server(login, info), served, seconds=max(0, seconds))
        return replace(own, later_ddl=found)

    def _list_old_providers(self, new: SourceInfo) -> list[Provider | None]:
        """List who may have run the old source. Some signs are not stored, so the new server's provider counts too."""
        state = self.relay.state
        if state.source is None or not state.files:
            return [new.provider]
        address, version, name = state.source.source_address, state.source.source_version, state.files[-1].name
        return [new.provider, identify_provider(address=address, version=version, file_name=name)]

    async def find_harmless_gtids(
        self, login: SourceLoginParameters, info: SourceInfo, gtids: GtidSet, *, seconds: float
    ) -> GtidSet:
        """Read a server's last transactions `gtids` up to the first change, and return the harmless ones."""
        known, own = self.collect_relay_source_state(login), select_gtids_written_by(info.server_uuid, gtids)
        access = self._access(login, info)
        found = await OwnTransactionReader().read(known, access, own, seconds=seconds, stops_at_change=True)
        return found.harmless

    async def _query_server_and_decide_usability(
        self,
        login: SourceLoginParameters,
        context: Callable[[], SourceDecisionContext],
        *,
        compare_seconds: float = math.inf,
        waits: bool = True,
        registers: bool = False,
        keeps: bool = False,
        handed: HandedComparison | None = None,
        own: Mapping[tuple[str, str], OwnTransactions] | None = None,
    ) -> tuple[ServerExamination, SourceConnection | None]:
        """Decide, and then gather step by step whatever the latest decision still lacks."""
        visit = _Visit(
            login=login, context=context, keeps=keeps, own=own or {}, needs=self._required_gtids_and_position()
        )
        try:
            found = await self._log_in_and_decide(visit, waits=waits)
            found = await self._excuse_harmless_missing(visit, found)
            if found.source_decision.allows_replication or found.source_decision.code == SourceDecisionCode.UNCOMPARED:
                await self._check_mode_switch_and_privilege(visit, registers=registers)
            if found.source_decision.code == SourceDecisionCode.OTHER_SERVER and (keeps or context().starts_pulling):
                found = await self._decide_with_place(visit, found)
            until = trio.current_time() + compare_seconds
            if self._should_list_anonymous_part(found, context(), keeps=keeps):
                visit.take_connection().close()
                await self._list_anonymous_part(login, found.relay_source_state, found.info, compare_seconds / 2)
                visit.connection, visit.info = await self.reach(login, found.info)
                found = self._decide(visit, replace(found.report, info=visit.info))
            if handed and found.source_decision.code == SourceDecisionCode.UNCOMPARED:
                proof = handed.proof_for(found.relay_source_state, found.info, trio.current_time())
                found = self._decide(visit, replace(found.report, proof=proof))
            if found.source_decision.awaits_comparison:
                found = await self._decide_with_comparison(visit, found, until)
            is_kept = keeps and found.source_decision.allows_replication and visit.connection is not None
            return found, visit.take_connection() if is_kept else None
        except KingbusError as error:
            return self._decide(
                visit, CandidateServerReport(address=login.address, info=visit.info, failure=error)
            ), None
        finally:
            if visit.connection is not None:
                visit.connection.close()

    def _decide(self, visit: _Visit, report: CandidateServerReport) -> ServerExamination:
        known = replace(
            self.collect_relay_source_state(visit.login, visit.needs), harmless_missing_gtids=visit.harmless
        )
        if report.info is not None and report.info.server_instance_key in visit.own:
            known = replace(known, own_transactions=visit.own[report.info.server_instance_key])
        if report.info is not None and (part := self._get_anonymous_part(known, report.info)):
            known = replace(known, anonymous_part=part, own_transactions=part.add_harmless_to(known.own_transactions))
        decision = decide_source_action(known, report, visit.context())
        return ServerExamination(relay_source_state=known, report=report, source_decision=decision)

    async def _log_in_and_decide(self, visit: _Visit, *, waits: bool) -> ServerExamination:
        flavor, config = self.relay.state.flavor, visit.login.config
        if reason := describe_invalid_source_config(config) or describe_source_flavor_mismatch(flavor, config):
            raise ReplicationImpossibleError(reason)
        visit.connection, visit.info = await self.connect_and_query_info(visit.login)
        replication = await visit.connection.replication(self._newest_binlog_file_names())
        visit.info = replace(visit.info, replication=replication)
        found = self._decide(visit, await self._build_server_report(visit.info))
        for _ in range(LAGGING_SERVER_QUERY_ATTEMPTS - 1 if waits else 0):
            if not self._should_requery_lagging_server(found, visit.context()):
                break
            await trio.sleep(LAG_PAUSE_SECONDS)
            executed, purged, owned = await visit.connection.gtid_sets()
            info = replace(visit.info, gtid_executed=executed, gtid_purged=purged, gtid_owned=owned)
            visit.info = self._include_applied_gtids(info)
            found = self._decide(visit, await self._build_server_report(visit.info))
        return found

    async def _excuse_harmless_missing(self, visit: _Visit, found: ServerExamination) -> ServerExamination:
        known, decision = found.relay_source_state, found.source_decision
        lacked = find_gtids_never_to_arrive(known, found.report, visit.context(), decision)
        if lacked and await are_stored_transactions_harmless(self.relay, lacked, self._list_old_providers(found.info)):
            visit.harmless, needed = lacked, visit.needs[0].subtract(lacked)
            visit.needs = needed, self._find_required_position(needed, visit.needs[1])
            return self._decide(visit, found.report)
        return found

    async def _decide_with_place(self, visit: _Visit, found: ServerExamination) -> ServerExamination:
        # The user may be limited to one connection.
        visit.take_connection().close()
        place = await self.find_place(visit.login, found.info, PlaceRequest(), seconds=PLACE_PROGRESS_SECONDS)
        if visit.keeps and place.outcome is Outcome.FOUND:
            visit.connection, visit.info = await self.reach(visit.login, found.info)
        return self._decide(visit, replace(found.report, info=visit.info, place=place))

    async def _decide_with_comparison(self, visit: _Visit, found: ServerExamination, until: float) -> ServerExamination:
        def find_seconds_left() -> float:
            return max(0, until - trio.current_time())

        login, info = visit.login, found.info
        supposed = found.relay_source_state.with_accepted(found.source_decision.compares_without or GtidSet())
        unused = visit.take_connection()
        self.comparing += visit.keeps
        try:
            tables = allot_seconds(supposed, info, visit.context())
            proof = await self._compare_transactions(login, supposed, info, unused, find_seconds_left(), tables)
            if proof and proof.has_met_anonymous and self._lacks_anonymous_part(supposed, info):
                await self._list_anonymous_part(login, supposed, info, find_seconds_left() / 2)
                supposed = replace(supposed, anonymous_part=self._get_anonymous_part(supposed, info) or AnonymousPart())
                unused, _ = await self.reach(login, info)
                proof = await self._compare_transactions(login, supposed, info, unused, find_seconds_left(), tables)
        finally:
            self.comparing -= visit.keeps
        if visit.keeps and proof is not None and not proof.has_mismatch_or_refusal:
            visit.connection, info = await self.reach(login, info)
            visit.info = info
        return self._decide(visit, replace(await self._build_server_report(info), proof=proof))

    def _get_anonymous_part(self, known: RelaySourceState, info: SourceInfo) -> AnonymousPart | None:
        reader = self._anonymous_readers.get(info.server_instance_key)
        is_valid = reader is not None and not reader.is_outdated(info) and may_have_anonymous_part(known, info)
        return reader.part if reader is not None and is_valid else None

    def _lacks_anonymous_part(self, known: RelaySourceState, info: SourceInfo) -> bool:
        part = self._get_anonymous_part(known, info)
        return may_have_anonymous_part(known, info) if part is None else bool(part.unread_from)

    def _should_list_anonymous_part(
        self, found: ServerExamination, context: SourceDecisionContext, *, keeps: bool
    ) -> bool:
        """Return whether the server is about to take over at a switch, and its anonymous transactions are unknown."""
        known, info, decision = found.relay_source_state, found.report.info, found.source_decision
        if info is None or not (decision.awaits_comparison or decision.allows_replication):
            return False
        if keeps and known.is_at_unproven_switch:
            # No comparison will meet them, and the failover's listing may be with another leader.
            return self._lacks_anonymous_part(known, info)
        if is_current_source(info, known.source):
            return False
        is_moved = found.report.address == known.choice.address and not known.has_settled_on(info)
        return (is_moved or context.is_failover) and self._lacks_anonymous_part(known, info)

    async def _list_anonymous_part(
        self, login: SourceLoginParameters, known: RelaySourceState, info: SourceInfo, seconds: float
    ) -> None:
        if self._get_anonymous_part(known, info) is None:
            make_room(self._anonymous_readers)
            self._anonymous_readers[info.server_instance_key] = AnonymousPartReader(known, info)
        await self._anonymous_readers[info.server_instance_key].read(self._access(login, info), seconds)

    def _should_requery_lagging_server(self, found: ServerExamination, context: SourceDecisionContext) -> bool:
        """Return whether the server lacks some of the relay's transactions, so that it should be queried again after a
        short pause.

        If the decision is only that transactions must still be compared, check what the decision would be after a
        successful comparison.
        """
        if found.source_decision.code == SourceDecisionCode.UNCOMPARED:
            supposed = replace(found.report, proof=HistoryComparison())
            return decide_source_action(found.relay_source_state, supposed, context).code in _LAGGING_DECISION_CODES
        return found.source_decision.code in _LAGGING_DECISION_CODES

    async def _build_server_report(self, info: SourceInfo) -> CandidateServerReport:
        return CandidateServerReport(
            address=info.address, info=info, replicates_from_relay=await self._replicates_from_relay(info)
        )

    async def _replicates_from_relay(self, info: SourceInfo) -> bool:
        """Return whether the database server is a replica of this relay.

        The relay's cached list of connected replicas may be seconds old, so the server's own replica status takes
        precedence.
        """
        # Look a Galera node up by its server id, which is all that the list of replicas has for it.
        is_galera = info.is_galera
        uuid = derive_server_identity("", info.server_id) if is_galera else info.server_uuid.lower()
        if info.replication in {"stopped", "none"} or uuid not in map(str.lower, self.host.attached()):
            return False
        if info.replication == "running" or info.read_only:
            return True
        if info.replication == "unseen" and create_server_gtid_comparer(info).find_local_writes_missing_at_relay(
            self.relay.state.executed
        ):
            return False
        # The cached list says that this server is a replica of the relay, but the server is writable and may have just
        # been promoted. So ask all nodes for a fresh list of their replicas.
        if self.host.attached_now is not None:
            with trio.move_on_after(REPLICA_LIST_WAIT_SECONDS_MAX):
                return uuid in map(str.lower, await self.host.attached_now())
            # A member is silent, so the answer is unknown, and each server keeps its role.
            choice = self.relay.state.choice
            return choice is None or choice.server_uuid != info.server_uuid.lower()
        return True

    async def _check_mode_switch_and_privilege(self, visit: _Visit, *, registers: bool) -> None:
        """Raise an error if the configured change of mode is impossible, or, with `registers`,
        if the MySQL user lacks the replication privilege.
        """
        if reason := explain_impossible_mode_change(self.relay.state, visit.login.config):
            raise ReplicationImpossibleError(reason)
        if registers:
            assert visit.connection is not None
            await register_with_temporary_server_id(visit.connection)

    async def _compare_transactions(
        self,
        login: SourceLoginParameters,
        known: RelaySourceState,
        info: SourceInfo,
        connection: SourceConnection,
        compare_seconds: float,
        table_seconds: float,
    ) -> HistoryComparison | None:
        """Compare the content of the server's recent transactions with the relay's copies, for at most
        `compare_seconds`. Return the result, or None if nothing is certain by then.

        The comparison uses and closes `connection` before it opens another, because the MySQL user may be limited to
        one connection.
        """
        unused = [(connection, info)]
        access = self._access(login, info)

        async def reach() -> tuple[SourceConnection, SourceInfo]:
            return unused.pop() if unused else await access.reach()

        prover = TransactionHistoryComparer(
            self.relay,
            known,
            replace(access, reach=reach),
            bookmarks=self._bookmarks_of(info),
            table_seconds=table_seconds,
        )
        try:
            with trio.move_on_after(compare_seconds):
                await prover.run(
                    lambda: login.spare_connection_fallback is not None and login.spare_connection_fallback.is_short
                )
        finally:
            if unused:
                connection.close()
        if prover.proof is not None and known.is_at_takeover_gap:
            # No reader that knows the old columns gets past that gap.
            return replace(prover.proof, other_columns={})
        return prover.proof
