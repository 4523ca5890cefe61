"""The leader's routes that mark a database server as suspect, which means that its rows may differ from the source's,
and that clear the mark.
"""

import time
from collections.abc import Sequence
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from typing import Annotated, Any, Final, Literal

import trio
from pydantic import Field

from kingbus.admin.api.errors import ConflictError, NotFoundError
from kingbus.admin.api.schema import Data, HostPort, OfChannel
from kingbus.admin.channels import filtered_replicas
from kingbus.admin.channels.ahead_readers import AheadReaderOperations
from kingbus.admin.channels.models import NameServer
from kingbus.admin.channels.stored_source import StoredSourceSettings
from kingbus.admin.common.operation import LeaderRoute, LostReplyRetryRule
from kingbus.base.delay import own_delay
from kingbus.base.errors import KingbusError
from kingbus.base.pb.command_pb2 import SourceChoice, SourceConfig
from kingbus.base.texts import escape_and_truncate
from kingbus.failover.fitness import channel_connects_to
from kingbus.failover.node.models import ReasonText, ServerIdentity
from kingbus.mysql.servers.facts import ServerDurabilityReport
from kingbus.mysql.servers.replica_status import ReplicaStatus
from kingbus.mysql.servers.sighting import add_crash_evidence_from_binlogs, read_row_loss_risk_factors
from kingbus.relay.accounts.roles import AdminApiRole
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.source.choice.history import DivergenceKind, get_divergence_kind
from kingbus.relay.source.choice.logins import SourceLoginParameters
from kingbus.relay.source.receiver import BinlogReceiver
from kingbus.relay.state import suspects
from kingbus.relay.state.ahead_readers import find_ahead_reader, is_still_ahead
from kingbus.relay.state.instances import ROLE_SEEDING
from kingbus.relay.state.suspects import (
    SUSPECT_REASON_CHARS_MAX,
    TableComparisonResult,
    describe_data_loss_risk,
    find_server_record,
    get_table_filter_user,
)

SERVER_OBSERVE_SECONDS_MAX: Final = 3.0
_SettingsText = Annotated[str, Field(max_length=255)]


class ServerSighting(OfChannel):
    """A client's report of a database server's start time and settings, from which the leader decides whether the
    server may have lost rows.

    `lax_flushing` lists the settings with which a crash loses rows, and `omissions` lists the settings with which
    replication skips rows. `binlog` is the server's newest binlog file. `shutdown` says how the server has shut down
    since its recorded start. With `last-orderly`, `orderly_shutdowns` counts the latest clean shutdowns. `apply_error`
    is the number of an error that has stopped the applier and proves that the server's data differs.
    """

    address: HostPort
    identity: ServerIdentity
    started: Annotated[int, Field(ge=0, lt=1 << 63)]
    lax_flushing: _SettingsText = ""
    omissions: _SettingsText | None = None
    binlog: _SettingsText = ""
    shutdown: Literal["orderly", "last-orderly", "crash", "unproven"] | None = None
    orderly_shutdowns: Annotated[int, Field(ge=0, lt=1 << 31)] = 0
    apply_error: Annotated[int, Field(ge=0, lt=1 << 31)] = 0


class RecordVerification(OfChannel):
    """The result of `kingbus instance verify`, which compared the rows of the database server `identity` with those of
    the server `against`.

    `suspect_number` is the server's count of possible data losses before the comparison, so that a loss in the meantime
    is noticed. `is_complete` is true if every table was compared.
    """

    identity: ServerIdentity
    against: ServerIdentity
    suspect_number: Annotated[int, Field(ge=0, lt=1 << 63)] = 0
    difference: ReasonText = ""
    is_complete: bool = False


class SightingData(Data):
    """The leader's reply after a client has reported a database server's start time and flush settings. `suspect` says
    why the server's rows may differ from the source's, or is empty.

    The leader may need more facts to rule out a crash. If `wants_binlog` is true, repeat the report with the server's
    newest binlog file in `binlog`. Unless `shutdown_since` is null, also send `shutdown`, which says how the server has
    shut down since that binlog file.
    """

    suspect: str
    suspect_number: int
    is_stored: bool
    """Whether the reported start time and flush settings were saved in the Raft log. This is false while any node runs
    a kingbus version that cannot store them.
    """
    wants_binlog: bool
    shutdown_since: str | None


class PossibleRowLossOperations:
    """The admin operations that track which database servers of a replication channel may have lost rows, for example
    in a crash with `sync_binlog=0`.
    """

    TAG = "source"

    def __init__(
        self,
        *,
        relay: ChannelBinlogReader,
        receiver: BinlogReceiver,
        stored: StoredSourceSettings,
        ahead: AheadReaderOperations,
    ) -> None:
        self._ahead = ahead
        self._relay = relay
        self._inquiry = receiver.inquiry
        self._records = receiver.records
        self._stored = stored
        self.servers_with_hidden_filters: set[str] = set()
        """The addresses of the MySQL servers at which the relay's account could not see the replication filters at the
        latest check. MariaDB shows its filters to every account.
        """
        self.channels: dict[str, tuple[float, Sequence[ReplicaStatus]]] = {}
        """When this node last saw a server's replication channels, and what it saw, by address."""
        self.apply_errors: dict[str, int] = {}
        """The applier's error that this node's own latest check has recorded, by address."""

    def has_lost_transactions(self, identity: str) -> bool:
        """Return whether a server is on record for losing or replacing relayed transactions."""
        differs = self._records.differing().get(identity)
        return differs is not None and get_divergence_kind(differs) != DivergenceKind.WITHOUT_GTIDS

    def _current_source_choice(self) -> SourceChoice:
        return self._records.choice(self._relay.state.source_config or SourceConfig())

    async def check_server_for_row_loss(self, login: SourceLoginParameters, ours: frozenset[str]) -> None:
        """Log in to a database server with the replication account, and save its start time, flush settings and
        replication filters, which show whether it may have lost rows. Errors are ignored.

        `ours` holds the addresses and UUIDs of the relay and its sources; only replication channels that connect to
        these are examined.
        """
        if not self._records.is_source_chosen:
            return
        with own_delay.move_on_after(SERVER_OBSERVE_SECONDS_MAX), suppress(KingbusError):
            with closing(await self._inquiry.connect(login)) as connection:
                signs = await connection.run_queries_in_thread(
                    partial(read_row_loss_risk_factors, address=login.address)
                )
                if signs.are_filters_hidden:
                    self.servers_with_hidden_filters.add(login.address)
                else:
                    self.servers_with_hidden_filters.discard(login.address)
                if not signs.is_replica_status_hidden:
                    self.channels[login.address] = trio.current_time(), signs.links
                links = [each for each in signs.links if channel_connects_to(each, ours)]
                sighting = replace(signs, links=links).to_server_observation()
                if (wanted := self._build_observation_reply(sighting)).wants_binlog:
                    add = partial(add_crash_evidence_from_binlogs, sighting=sighting, since=wanted.shutdown_since)
                    sighting = await connection.run_queries_in_thread(add)
            error = sighting.apply_error
            if wanted.suspect and self.apply_errors.get(login.address) == error:
                # Do not write to the Raft log at each check of an applier that stays stopped.
                sighting = replace(sighting, apply_error=0)
            await self._record_server_observation(sighting)
            self.apply_errors[login.address] = error

    def _build_observation_reply(self, sighting: ServerDurabilityReport) -> SightingData:
        """Build the reply to a report of a database server's start time and settings. The reply says why the server may
        have lost rows, if at all, and whether details from its binary log are needed to rule out a crash.
        """
        choice = self._current_source_choice()
        record = find_server_record(choice, sighting.identity)
        since = record.binlog if suspects.needs_check_for_crash(record, sighting) else None
        is_noted = record.binlog and record.started == sighting.started
        is_wanted = since is not None or bool(sighting.lax_flushing and not is_noted)
        return SightingData(
            suspect=describe_data_loss_risk(choice, sighting.identity),
            suspect_number=record.suspect_number,
            is_stored=self._records.is_source_chosen,
            wants_binlog=self._records.is_source_chosen and is_wanted,
            shutdown_since=since,
        )

    async def _record_server_observation(self, sighting: ServerDurabilityReport) -> None:
        entries = self._records.list_recorded_servers()
        if any(each.address == sighting.address and each.role == ROLE_SEEDING for each in entries):
            # Do not record crashes or unsafe settings of a server that is being rebuilt from a copy of another server,
            # because the copy will replace all its rows.
            return
        if self._records.is_source_chosen:
            await self._records.update_source_choice(lambda choice: suspects.note_sighting(choice, sighting))

    @LeaderRoute(
        "PUT",
        "/instances/sighting",
        name="note_sighting",
        role=AdminApiRole.OPERATE,
        summary="Report a database server's start time, flush settings and replication filters",
        audit_words="report the settings of a server",
        is_promotion_step=True,
        description="If the report shows that the server may have lost rows, the leader "
        "marks it as suspect, which blocks its promotion.",
        reply_data_type=SightingData,
    )
    async def note_sighting(self, request: ServerSighting) -> dict[str, Any]:
        sighting = ServerDurabilityReport(**request.model_dump(exclude={"channel"}))
        await self._record_server_observation(sighting)
        return self._build_observation_reply(sighting).model_dump()

    @LeaderRoute(
        "PUT",
        "/instances/verification",
        name="record_verification",
        role=AdminApiRole.OPERATE,
        summary="Record the result of comparing the rows of two database servers",
        audit_words="compare/compared the rows of two servers",
        description="Returns a sentence for the operator about what the comparison changed in the servers' records.",
    )
    async def note_verification(self, request: RecordVerification) -> str:
        self._require_row_loss_tracking()
        source = self._current_source_choice().server_uuid
        if source in {request.identity, request.against} and self.has_lost_transactions(source):
            return "the comparison is not recorded, because the source has lost transactions that the relay has"
        await self._ahead.review()
        ahead = find_ahead_reader(self._relay.state.choice, request.identity)
        if ahead and ahead.is_diverged and not request.difference and is_still_ahead(ahead, self._relay.state.executed):
            return (
                "the server stays suspect, because it has GTIDs that the source has yet to use, and would skip those "
                "transactions; rebuild it"
            )
        fields = request.model_dump(exclude={"channel"})
        fields["difference"] = escape_and_truncate(request.difference, SUSPECT_REASON_CHARS_MAX)
        said: list[str] = []
        await self._records.update_source_choice(
            lambda choice: said.append(
                suspects.record_table_comparison_result(choice, TableComparisonResult(**fields), int(time.time()))
            )
        )
        return said[-1]

    @LeaderRoute(
        "PUT",
        "/binlog/syncer/reseeded",
        role=AdminApiRole.OPERATE,
        summary="Clear the mark that a database server may have lost rows",
        audit_words="declare/declared the rows of a suspect server complete",
        description="The relay does not check that the server really has all rows; use "
        "`kingbus instance verify HOST:PORT --as USER` for that.",
        retry_rule=LostReplyRetryRule(already_done_http_status=404),
    )
    async def note_reseeded(self, request: NameServer) -> str:
        identity = request.server_uuid.lower()
        # A node may refuse a diverged replica a moment before the regular review marks it.
        await self._ahead.review()
        async with self._stored.lock:
            choice = self._current_source_choice()
            if not (describe_data_loss_risk(choice, identity) or get_table_filter_user(choice, identity)):
                raise NotFoundError(
                    f"nothing to clear: the server {identity} is not on record as suspect "
                    "(possibly missing rows), or as a replica with --tables",
                    hint="kingbus instance list",
                )
            if self._relay.state.choice is not None and choice.address:
                await self._records.update_source_choice(partial(suspects.clear_suspect_mark, identity=identity))
            # No source has been recorded yet, so no server can be marked as having lost rows. Only the mark of a
            # replica that receives just some tables can exist.
            else:
                config = self._relay.state.source_config or SourceConfig()
                await filtered_replicas.forget_filtered_replica(self._records, config, identity)
        return ""

    def _require_row_loss_tracking(self) -> None:
        if not self._records.is_source_chosen:
            raise ConflictError(
                "cannot record possible row loss: the relay has not pulled from a source yet",
                hint="kingbus source status",
            )
