"""The leader's routes that mark a database server as suspect, which means that its rows may differ
from the source's, and that clear the mark.
"""

import time
from collections.abc import Sequence
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from typing import Any, Final

import trio

from kingbus.accounts.roles import AdminApiRole
from kingbus.admin.api import replies, schema
from kingbus.admin.api.errors import ConflictError, NotFoundError
from kingbus.admin.common.operation import LeaderRoute, LostReplyRetryRule
from kingbus.admin.failover import filtered_replicas
from kingbus.admin.failover.stored_source import StoredSourceSettings
from kingbus.errors import KingbusError
from kingbus.pb.command_pb2 import SourceChoice, SourceConfig
from kingbus.problems import HealthProblem
from kingbus.relay.channel_log import ChannelBinlogReader
from kingbus.servers.sighting import add_crash_evidence_from_binlogs, read_row_loss_risk_factors
from kingbus.source.choice.fitness import channel_connects_to, format_reseed_command
from kingbus.source.choice.inquiry import SourceLoginParameters
from kingbus.source.receiver import BinlogReceiver
from kingbus.state import suspects
from kingbus.state.filtered_replicas import get_table_filter_user
from kingbus.state.instances import ROLE_SEEDING, ROLE_SOURCE, DatabaseInstance
from kingbus.state.suspects import (
    ROW_MISMATCH_REASON_PREFIX,
    SUSPECT_REASON_CHARS_MAX,
    ServerDurabilityReport,
    TableComparisonResult,
    describe_data_loss_risk,
    find_server_record,
)
from kingbus.texts import (
    escape_and_truncate,
    format_instance_verify_command,
    format_source_reseeded_command,
    quote_shell_word,
)

SERVER_OBSERVE_SECONDS_MAX: Final = 3.0


class PossibleRowLossOperations:
    """The admin operations that track which database servers of a replication channel may have lost
    rows, for example in a crash with `sync_binlog=0`.
    """

    TAG = "source"

    def __init__(
        self, *, relay: ChannelBinlogReader, receiver: BinlogReceiver, stored: StoredSourceSettings
    ) -> None:
        self._relay = relay
        self._inquiry = receiver.inquiry
        self._records = receiver.records
        self._stored = stored
        self.servers_with_hidden_filters: set[str] = set()
        """The addresses of the MySQL servers at which the relay's account could not see the
        replication filters at the latest check. MariaDB shows its filters to every account.
        """

    def _current_source_choice(self) -> SourceChoice:
        return self._records.choice(self._relay.state.source_config or SourceConfig())

    async def check_server_for_row_loss(
        self, login: SourceLoginParameters, ours: frozenset[str]
    ) -> None:
        """Log in to a database server with the replication account, and save its start time, flush
        settings and replication filters, which show whether it may have lost rows. Errors are
        ignored.

        `ours` holds the addresses and UUIDs of the relay and its sources; only replication channels
        that connect to these are examined.
        """
        if not self._records.can_record_row_loss:
            return
        with trio.move_on_after(SERVER_OBSERVE_SECONDS_MAX), suppress(KingbusError):
            with closing(await self._inquiry.connect(login)) as connection:
                signs = await connection.run_queries_in_thread(
                    partial(read_row_loss_risk_factors, address=login.address)
                )
                if signs.are_filters_hidden:
                    self.servers_with_hidden_filters.add(login.address)
                else:
                    self.servers_with_hidden_filters.discard(login.address)
                links = [each for each in signs.links if channel_connects_to(each, ours)]
                sighting = replace(signs, links=links).to_server_observation()
                if (wanted := self._build_observation_reply(sighting)).wants_binlog:
                    add = partial(
                        add_crash_evidence_from_binlogs,
                        sighting=sighting,
                        since=wanted.shutdown_since,
                    )
                    sighting = await connection.run_queries_in_thread(add)
            await self._record_server_observation(sighting)

    def _build_observation_reply(self, sighting: ServerDurabilityReport) -> replies.SightingData:
        """Build the reply to a report of a database server's start time and settings. The reply
        says why the server may have lost rows, if at all, and whether details from its binary log
        are needed to rule out a crash.
        """
        choice = self._current_source_choice()
        record = find_server_record(choice, sighting.identity)
        since = record.binlog if suspects.needs_check_for_crash(record, sighting) else None
        is_noted = record.binlog and record.started == sighting.started
        is_wanted = since is not None or bool(sighting.lax_flushing and not is_noted)
        return replies.SightingData(
            suspect=describe_data_loss_risk(choice, sighting.identity),
            suspect_number=record.suspect_number,
            is_stored=self._records.can_record_row_loss,
            wants_binlog=self._records.can_record_row_loss and is_wanted,
            shutdown_since=since,
        )

    async def _record_server_observation(self, sighting: ServerDurabilityReport) -> None:
        entries = self._records.list_recorded_servers()
        if any(each.address == sighting.address and each.role == ROLE_SEEDING for each in entries):
            # Do not record crashes or unsafe settings of a server that is being rebuilt from a copy
            # of another server, because the copy will replace all its rows.
            return
        if self._records.can_record_row_loss:
            await self._records.update_source_choice(
                partial(suspects.note_sighting, sighting=sighting)
            )

    @LeaderRoute(
        "PUT",
        "/instances/sighting",
        name="note_sighting",
        role=AdminApiRole.OPERATE,
        summary="Report a database server's start time, flush settings and replication filters",
        description="If the report shows that the server may have lost rows, the leader "
        "marks it as suspect, which blocks its promotion.",
        reply_data_type=replies.SightingData,
    )
    async def note_sighting(self, request: schema.ServerSighting) -> dict[str, Any]:
        sighting = ServerDurabilityReport(**request.model_dump(exclude={"channel"}))
        await self._record_server_observation(sighting)
        return self._build_observation_reply(sighting).model_dump()

    @LeaderRoute(
        "PUT",
        "/instances/verification",
        name="record_verification",
        role=AdminApiRole.OPERATE,
        summary="Record the result of comparing the rows of two database servers",
        description="Returns a sentence for the operator about what the comparison changed "
        "in the servers' records.",
    )
    async def note_verification(self, request: schema.RecordVerification) -> str:
        self._require_row_loss_tracking()
        fields = request.model_dump(exclude={"channel"})
        fields["difference"] = escape_and_truncate(request.difference, SUSPECT_REASON_CHARS_MAX)
        said: list[str] = []
        await self._records.update_source_choice(
            lambda choice: said.append(
                suspects.record_table_comparison_result(
                    choice, TableComparisonResult(**fields), int(time.time())
                )
            )
        )
        return said[-1]

    @LeaderRoute(
        "PUT",
        "/binlog/syncer/reseeded",
        role=AdminApiRole.OPERATE,
        summary="Clear the mark that a database server may have lost rows",
        description="The relay does not check that the server really has all rows; use "
        "`kingbus instance verify HOST:PORT --as USER` for that.",
        retry_rule=LostReplyRetryRule(already_done_http_status=404),
    )
    async def note_reseeded(self, request: schema.NameServer) -> str:
        identity = request.server_uuid.lower()
        async with self._stored.lock:
            choice = self._current_source_choice()
            if not (
                describe_data_loss_risk(choice, identity) or get_table_filter_user(choice, identity)
            ):
                raise NotFoundError(
                    f"nothing to clear: the server {identity} is not on record as suspect "
                    "(possibly missing rows), or as a replica with --tables",
                    hint="kingbus instance list",
                )
            if self._relay.state.choice is not None and choice.address:
                await self._records.update_source_choice(
                    partial(suspects.clear_suspect_mark, identity=identity)
                )
            # No source has been recorded yet, so no server can be marked as having lost rows. Only
            # the mark of a replica that receives just some tables can exist.
            else:
                config = self._relay.state.source_config or SourceConfig()
                await filtered_replicas.forget_filtered_replica(self._records, config, identity)
        return ""

    def _require_row_loss_tracking(self) -> None:
        if not self._records.can_record_row_loss:
            raise ConflictError(
                "cannot record possible row loss: the relay has not pulled from a source yet, or "
                "a node's kingbus version is too old",
                hint="kingbus cluster upgrade-check",
            )


def possible_row_loss_problem(
    entry: DatabaseInstance, entries: Sequence[DatabaseInstance]
) -> HealthProblem | None:
    """Return a health problem if this database server may have lost rows and is the source or may
    be promoted to source; otherwise None. Other replicas are not reported, because they may differ
    on purpose.
    """
    is_source = entry.role == ROLE_SOURCE
    is_candidate = entry.may_promote and entry.role != ROLE_SEEDING and not entry.is_wiped
    if not (entry.data_risk_reason and (is_source or is_candidate)):
        return None
    address, vouch = entry.address, format_source_reseeded_command(entry.identity)
    text = f"{'the source ' if is_source else ''}{address} is suspect: {entry.suspect}"
    sound = [
        e.address
        for e in entries
        if e.may_promote and e.role != ROLE_SEEDING and not e.data_risk_reason
    ]
    is_proven = entry.suspect.startswith(ROW_MISMATCH_REASON_PREFIX)
    if not entry.suspect:
        text = (
            f"{'the source ' if is_source else ''}{address} "
            f"may be suspect: {entry.data_risk_reason}"
        )
        action = "kingbus doctor --as USER"
        advice = (
            f"have that examined with a login that has REPLICATION CLIENT and REPLICATION SLAVE: "
            f"`{action}`. The relay examines it by itself if its own account has both. MariaDB "
            "also needs binlog_checksum=CRC32. If you know that the shutdown was orderly: "
            f"`{vouch}`"
        )
    elif not sound:
        text += "; no server is known to have all rows, so choose one of them, and only one"
        action = vouch
        advice = f"to choose this server, and accept its rows as they are: `{vouch}`"
    elif is_source:
        promote = f"kingbus source failover --to {quote_shell_word(sound[0])} --promote USER"
        verify = f"{format_instance_verify_command(address)} --against {quote_shell_word(sound[0])}"
        action = promote if is_proven else verify
        advice = (
            f"compare it with a replica: `{verify}`. If they differ, promote the replica: "
            f"`{promote}`. To accept the source's rows as they are: `{vouch}`"
        )
    else:
        action = (
            format_reseed_command(entry) if is_proven else format_instance_verify_command(address)
        )
        advice = (
            "compare its rows with the source's: "
            f"`{format_instance_verify_command(address)}`. If they differ, "
            f"rebuild it: `{format_reseed_command(entry)}`. To "
            f"accept its rows as they are: `{vouch}`"
        )
    code = "source-suspect" if is_source else "instance-suspect"
    return HealthProblem(code=code, subject=address, text=text, action=action, advice=advice)
