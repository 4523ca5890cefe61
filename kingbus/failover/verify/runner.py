"""Runs `kingbus instance verify`, which compares a replica's tables with those of the source or of another replica, and
stores the result in the relay cluster.
"""

import time
from contextlib import ExitStack, closing
from http import HTTPStatus
from typing import Final

from kingbus.admin.api.client import AdminApiError
from kingbus.base.errors import KingbusError
from kingbus.base.progress import ProgressBarUpdate
from kingbus.base.texts import add_channel_option_to_commands, escape_and_truncate, format_source_reseeded_command
from kingbus.failover.shared.member import ClusterConnection
from kingbus.failover.shared.relay import (
    build_server_observation,
    fetch_relay_and_source_names,
    get_source_address,
    send_server_observation,
)
from kingbus.failover.verify.comparison import DEFINITION, DataComparison, ObjectFinding, VerifyOptions, VerifyReport
from kingbus.failover.verify.pair import ComparedServerPair
from kingbus.failover.verify.tables import DIFFERENT, EQUAL, EXTRA, MISSING, NOT_COMPARED, TableComparisonResult
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.errors import ServerConnectionLostError
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.read_facts import look
from kingbus.mysql.servers.server import AdminServerConnection
from kingbus.relay.state.suspects import ROW_MISMATCH_REASON_PREFIX, find_filter_cause

_COMMIT_SECONDS_MAX: Final = 5.0
"""How long a source may take to commit a transaction that the relay has already stored."""
_OTHER_HISTORY: Final = "has other transactions than the relay under the same GTIDs"
_FINDING_TEXTS_BY_VERDICT: Final = {
    DIFFERENT: ROW_MISMATCH_REASON_PREFIX + " that {} differs",
    MISSING: ROW_MISMATCH_REASON_PREFIX + " that {} is missing",
    EXTRA: ROW_MISMATCH_REASON_PREFIX + " the extra table {}",
}


class ServerDataComparison(DataComparison):
    """One run of `kingbus instance verify`, which compares the tables of two database servers. The run blocks, and
    raises KingbusError only if the comparison cannot begin; later errors go into the report.
    """

    def __init__(self, member: ClusterConnection, options: VerifyOptions, bar: ProgressBarUpdate) -> None:
        self._member = member
        self._relay = member.api.get_binlog_syncer_status(channel=options.channel)
        self._relay_gtids = GtidSet.parse(self._relay["executed_gtid_set"]).subtract(
            GtidSet.parse(self._relay["given_up_gtid_set"])
        )
        self._source_address = get_source_address(self._relay)
        super().__init__(options, bar, options.reference_address or self._source_address, self._relay["mysql_user"])

    def run(self) -> VerifyReport:
        with ExitStack() as stack:
            servers, facts = self._connect(stack)
            if facts[1].uuid in self._relay["differing"]:
                raise _unfit_reference_error(f"{facts[1].address} {_OTHER_HISTORY}")
            suspect, suspect_number = self._report_start_times_and_filters(servers)
            source = self._connect_to_source(stack, servers, facts)
            if source is not None and (loss := self._describe_lost_transactions(source)):
                # A source that is not suspect is the measure in either place of the command.
                if source is servers[1] or (source is servers[0] and not suspect):
                    raise _unfit_reference_error(f"the source {source.address} {loss}")
                source = source if source in servers else None
            self._compare(ComparedServerPair(servers, source, self._bar, self._relay_gtids), facts)
        self._discard_differences_after_failover()
        self._report.recorded = self._record_result_in_cluster(facts, suspect, suspect_number)
        return self._report

    def _connect_to_source(
        self, stack: ExitStack, servers: list[AdminServerConnection], facts: list[DatabaseServerFacts]
    ) -> AdminServerConnection | None:
        """Return a connection to the replication source, reusing one of `servers` if it is the source. Return None if
        the source is down, because two replicas can be compared without the source.
        """
        if not self._options.reference_address:
            return servers[1]
        source = stack.enter_context(closing(self._options.account.create_server_connection(self._source_address)))
        try:
            identity = look(source, is_brief=True).uuid
        except ServerConnectionLostError:
            return None
        return next((it for it, own in zip(servers, facts, strict=True) if own.uuid == identity), source)

    def _describe_lost_transactions(self, source: AdminServerConnection) -> str:
        """Say what the source lacks of the relay's transactions, or return ""."""
        deadline = time.monotonic() + _COMMIT_SECONDS_MAX
        while missing := (facts := look(source, is_brief=True)).missing_gtids(self._relay_gtids):
            if time.monotonic() > deadline:
                # The relay pulls from no server that has lost transactions. A sound source can seem to lack some: a
                # commit may hang, or MariaDB may have deleted a GTID domain.
                status = self._member.api.get_binlog_syncer_status(channel=self._options.channel)
                if status["status"] == "running":
                    break
                return f"lacks transactions of the relay ({escape_and_truncate(str(missing), 200)})"
            time.sleep(0.1)
        return _OTHER_HISTORY if facts.uuid in self._relay["differing"] else ""

    def _report_start_times_and_filters(self, servers: list[AdminServerConnection]) -> tuple[str, int]:
        """Report the start times and replication filters of both compared servers to the relay cluster, which may then
        mark a server as possibly having different data from the source.

        Return why the verified server is suspect, and the number of its latest mark, so that a successful comparison
        does not clear a mark that is set later.
        """
        channel = self._options.channel
        ours = fetch_relay_and_source_names(self._member, channel)
        try:
            own, _ = (
                send_server_observation(self._member, channel, e, build_server_observation(look(e), ours))
                for e in servers
            )
        except AdminApiError as error:
            if error.status != HTTPStatus.FORBIDDEN:
                raise
            # The caller's admin API role is read-only, which allows comparing servers but not storing results.
            return "", 0
        return own["suspect"], own["suspect_number"]

    def _discard_differences_after_failover(self) -> None:
        """If a failover replaced the source during the comparison, set the report's error and mark all unequal tables
        as not compared. Replicas may then be ahead of the old source, so the differences prove nothing.
        """
        try:
            status = self._member.api.get_binlog_syncer_status(channel=self._options.channel)
            if get_source_address(status) == self._source_address:
                return
            self._report.error = "the source was replaced during the comparison; repeat the command"
        except AdminApiError as error:
            self._report.error = f"the relay does not say whether the source is the same: {error}"
        self._report.objects = [
            ObjectFinding(each.kind, each.name, NOT_COMPARED, self._report.error) for each in self._report.objects
        ]
        self._report.tables = [
            each if each.verdict == EQUAL else TableComparisonResult(each.table, NOT_COMPARED, self._report.error)
            for each in self._report.tables
        ]

    def _record_result_in_cluster(self, facts: list[DatabaseServerFacts], suspect: str, suspect_number: int) -> str:
        report = self._report
        findings = (
            _FINDING_TEXTS_BY_VERDICT[each.verdict].format(escape_and_truncate(each.table, 140))
            for each in report.tables
            if each.verdict in _FINDING_TEXTS_BY_VERDICT
        )
        difference = next(findings, "")
        is_complete = not (self._options.tables or report.error) and all(
            each.verdict != NOT_COMPARED for each in report.tables
        )
        if not (difference or is_complete):
            return "nothing was recorded in the cluster about this server's data, because not every table was compared"
        if not difference and (cause := explain_kept_mark(suspect, report.objects)):
            report.stays_suspect = True
            accept = format_source_reseeded_command(facts[0].uuid)
            return (
                f"the server stays suspect: {cause} differ or were not compared. Put them right and repeat the "
                "command, or accept the server as it is: "
                + add_channel_option_to_commands(accept, self._options.channel)
            )
        try:
            return self._member.api.put_instances_verification(
                {
                    "identity": facts[0].uuid,
                    "against": facts[1].uuid,
                    "suspect_number": suspect_number,
                    "difference": difference,
                    "is_complete": is_complete,
                },
                channel=self._options.channel,
            )
        except AdminApiError as error:
            return f"the cluster could not record the result: {error}"


def explain_kept_mark(suspect: str, objects: list[ObjectFinding]) -> str:
    """Name the objects that keep the mark `suspect` although all rows are equal, or return ""."""
    if objects and (cause := find_filter_cause(suspect)):
        return f"{cause}, which can leave out more than rows, and the listed objects"
    if suspect and any(each.kind == DEFINITION for each in objects):
        return "its rows are equal, but the listed definitions of tables"
    return ""


def _unfit_reference_error(reason: str) -> KingbusError:
    return KingbusError(
        f"{reason}, so no other server can be judged by its rows",
        hint="find a server that has all transactions: kingbus source candidates",
    )
