"""The safety checks of `kingbus instance add`, which points an existing database server at the kingbus relay as a
replica. This module does no I/O.

No error hint here tells the operator to erase a working replica. Only a server that does not replicate the source's
transactions at all is advised to take a new copy of the data.
"""

from collections.abc import Collection
from typing import Final

from kingbus.base.errors import KingbusError
from kingbus.base.texts import escape_and_truncate, quote_shell_word
from kingbus.failover.adoption import logged_load
from kingbus.failover.adoption.survey import AttachInspection
from kingbus.failover.rejoin.options import RewindCannotRestoreDataError
from kingbus.failover.shared.channels import ChannelOrigin, ClassifiedReplicationChannel
from kingbus.failover.shared.upstreams import list_channels_from_source
from kingbus.mysql.binlog.gtid import GTID_NUMBER_MAX, GtidSet, abbreviate_gtid_set
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition, make_domain_server_key
from kingbus.mysql.statements.statement import QualifiedTableName
from kingbus.relay.state.choice import select_gtids_written_by

_TABLE_LIST_TEXT_CHARS_MAX: Final = 300
_DO_NOT_MOVE_REPLICA_HINT: Final = "leave it where it is"


class TemporaryObstacleError(KingbusError):
    """The database server cannot be attached to the relay yet, but may be attachable within seconds, once its
    replication has caught up.
    """


def require_safe_to_attach_to_relay(
    survey: AttachInspection,
    channel: ClassifiedReplicationChannel | None,
    *,
    again: str,
    may_promote: bool,
    stays: bool = False,
    login: str = "--as USER",
) -> None:
    """Raise KingbusError unless `kingbus instance add` can safely make the inspected server replicate from kingbus.

    `channel` is the replication channel through which the server now gets the source's transactions, if any, and
    `stays` means that this channel needs no change. `again` is the operator's command line, for use in hints. Raises
    RewindCannotRestoreDataError if the server must be rebuilt from a new copy of the data.
    """
    if channel is None:
        _require_history_shared_with_source(survey)
    if may_promote and logged_load.is_own_work(survey.server_state, survey.foreign):
        _reject_own_transactions(survey, channel, again, login)
    if channel is not None:
        _require_channel_can_be_repointed(survey, channel, stays=stays)
    if channel is None or channel.origin is not ChannelOrigin.RELAY:
        _require_distinct_gtid_domains(survey)
        _require_relay_up_to_date(survey, channel)
    if channel is not None and channel.origin is ChannelOrigin.INDIRECT:
        _require_intermediates_bypassable(survey, channel)
    if not (stays and channel is not None and channel.replica_status.receives == "Yes"):
        _require_relay_has_needed_gtids(survey, channel)
    _reject_gtid_strict_mode_conflict(survey)
    if survey.foreign and may_promote:
        raise _foreign_transactions_error(survey, again)


def _foreign_transactions_error(survey: AttachInspection, again: str, advice: str = "") -> KingbusError:
    return KingbusError(
        f"{survey.server_state.address} has transactions that the source lacks, as from a second source or a local "
        f"statement, so it must never be promoted: {abbreviate_gtid_set(survey.foreign)}",
        hint=f"{advice and f'{advice}. Or, '}to attach the server with its present data, as a replica that is never "
        f"promoted, run: {again} --no-promote",
    )


def _reject_own_transactions(
    survey: AttachInspection, channel: ClassifiedReplicationChannel | None, again: str, login: str
) -> None:
    """Refuse a candidate that may only have logged its load, unless another replication error comes first."""
    error = channel.replica_status.apply_error if channel else None
    if error and error.number != logged_load.ER_GTID_STRICT_OUT_OF_ORDER:
        return
    advice = logged_load.advise(
        survey.server_state,
        survey.foreign,
        primary=survey.relay_state.source,
        primary_gtids=survey.source_history.source_gtids,
        login=login,
        is_blocked_by_strict_mode=survey.has_gtid_strict_mode and bool(_local_gtids_ahead_of_source(survey)),
        attach="" if channel else f"{again} --no-promote",
    )
    raise _foreign_transactions_error(survey, again, advice)


def _require_history_shared_with_source(survey: AttachInspection) -> None:
    """Check a server that is not replicating the source's transactions, such as a restored backup.
    Raise an error if it shares no GTID with the source, or if it replicates from a diverged copy of the source.
    """
    facts, known = survey.server_state, survey.source_history.source_gtids
    had = _applied_gtids(survey)
    if known and not had.overlaps(known):
        if survey.replication_channels or survey.foreign:
            raise KingbusError(
                f"{facts.address} has no transaction in common with the source of this relay",
                hint="check the server's address and --channel. To make the server replicate "
                "from this source as well, first load a dump of the source into it",
            )
        variable = "gtid_slave_pos" if facts.dialect.is_mariadb else "gtid_purged"
        raise RewindCannotRestoreDataError(
            "the server has no transaction in common with the source. If the server was restored from a backup of the "
            f"source, it is enough to set its {variable} to the GTIDs of that backup"
        )
    for other in (each for each in survey.replication_channels if each.gtids.overlaps(known)):
        raise KingbusError(
            f"the {other.label} of {facts.address} replicates from another primary, which was "
            "copied from the relay's source but has gone its own way since and has different data",
            hint="check --channel, which must name the channel of kingbus that relays the "
            "primary from which this server replicates",
        )


def _reject_gtid_strict_mode_conflict(survey: AttachInspection) -> None:
    """Raise KingbusError if a MariaDB server has `gtid_strict_mode` on and has written local transactions ahead of the
    source. Its SQL thread would stop at the source's next transaction.
    """
    facts = survey.server_state
    if survey.has_gtid_strict_mode and not facts.unlogged and (ahead := _local_gtids_ahead_of_source(survey)):
        raise KingbusError(
            f"{facts.address} has written {ahead} to its binary log itself, so with gtid_strict_mode its replication "
            "SQL thread would stop at the source's next transaction",
            hint="run on that server: SET GLOBAL gtid_strict_mode = OFF. Then repeat the command with --no-promote",
        )


def _local_gtids_ahead_of_source(survey: AttachInspection) -> str:
    """Return, as text, the GTIDs that a MariaDB server has written itself with sequence numbers that the source has not
    reached yet.
    """
    domains = MariadbGtidPosition.from_gtid_set(survey.source_history.source_gtids).last
    ahead = MariadbGtidPosition.from_gtid_set(survey.foreign).domains_ahead_of(
        survey.resume_gtid_position or MariadbGtidPosition({})
    )
    return str(MariadbGtidPosition({each: end for each, end in ahead.last.items() if each in domains}))


def _require_channel_can_be_repointed(
    survey: AttachInspection, channel: ClassifiedReplicationChannel, *, stays: bool
) -> None:
    facts, link = survey.server_state, channel.replica_status
    start = facts.dialect.statement_for_channel(facts.dialect.start, link.name)
    if link.apply_error:
        raise KingbusError(
            f"{facts.address} does not replicate: {link.apply_error}",
            hint=f"fix the replication error, and run this on the server before you repeat the command: {start}",
        )
    if facts.is_applier_blocked and not stays:
        raise sql_thread_lock_wait_error(facts.address)
    if link.is_by_gtid:
        return
    if not facts.dialect.is_mariadb:
        _require_gtid_set_without_gaps(survey, channel)
    if must_apply_relay_log_first(survey, channel) and (link.delay or link.receives != "Yes" or not link.applies):
        option = "MASTER_USE_GTID=slave_pos" if facts.dialect.is_mariadb else "MASTER_AUTO_POSITION=1"
        raise KingbusError(
            f"the {channel.label} of {facts.address} replicates by file and position, and cannot "
            "catch up now, so its position in the source's GTIDs is unknown",
            hint=f"let the replica catch up, and change its replication channel to {option}; then repeat the command",
        )


def sql_thread_lock_wait_error(address: str) -> TemporaryObstacleError:
    return TemporaryObstacleError(
        f"the applier of {address} waits for a lock of another session, so it could not be stopped for the move",
        hint="find the blocking session with SHOW PROCESSLIST on the replica, and repeat the "
        "command once that session has ended",
    )


def must_apply_relay_log_first(survey: AttachInspection, channel: ClassifiedReplicationChannel | None) -> bool:
    """Return whether a MariaDB replica must apply its whole relay log before it is switched to GTID replication. That
    is needed if it replicates by file and position, and its GTID position cannot be determined otherwise.
    """
    is_by_file = channel is not None and not channel.replica_status.is_by_gtid
    return is_by_file and survey.server_state.dialect.is_mariadb and survey.resume_gtid_position is None


def _require_gtid_set_without_gaps(survey: AttachInspection, channel: ClassifiedReplicationChannel) -> None:
    """Refuse a MySQL server that replicates by file and position and has gaps in its GTID set.

    Such gaps arise if the server was loaded without `gtid_purged`. With auto-positioning, the server would request old
    transactions that are already in its tables.
    """
    had = survey.server_state.executed.union(channel.received_gtids)
    holes = survey.source_history.source_gtids.subtract(had)
    for key, tag, _, last in select_gtids_written_by(survey.relay_state.source_uuid, had).runs():
        tail = GtidSet()
        tail.add(key, tag, last + 1, GTID_NUMBER_MAX)
        if not had.overlaps(tail):
            holes = holes.subtract(tail)
    if holes:
        error = (
            TemporaryObstacleError
            if _is_applying_without_delay(channel) and channel.replica_status.has_backlog
            else KingbusError
        )
        raise error(
            f"{survey.server_state.address} replicates by file and position, and its gtid_executed lacks "
            f"{abbreviate_gtid_set(holes)}, which it would get again",
            hint="if the replica is only lagging, let it catch up. If its tables already contain the missing "
            "transactions, add their GTIDs to its gtid_purged. Then repeat the command",
        )


def _require_distinct_gtid_domains(survey: AttachInspection) -> None:
    """Raise KingbusError if a MariaDB server also replicates from another primary in the same GTID domain as kingbus's
    source. MariaDB keeps only one replication position per domain.
    """
    domains = MariadbGtidPosition.from_gtid_set(survey.source_history.source_gtids).last.keys()
    for other in (each for each in survey.replication_channels if each.origin is ChannelOrigin.OTHER):
        if shared := sorted(domains & MariadbGtidPosition.from_gtid_set(other.gtids).last.keys()):
            raise KingbusError(
                f"the {other.label} of {survey.server_state.address} has another source in the same GTID domain "
                f"{shared[0]}, so the server cannot replicate from the relay by GTID",
                hint="check that --channel names the right channel of kingbus. Otherwise give "
                "each source server its own gtid_domain_id",
            )


def _require_relay_up_to_date(survey: AttachInspection, channel: ClassifiedReplicationChannel | None) -> None:
    """Raise KingbusError if the kingbus relay is not ready to serve this replica: the relay is not receiving from the
    source although the replica is, or it lacks transactions that the replica already has.
    """
    relay, address = survey.relay_state, survey.server_state.address
    if channel is not None and channel.replica_status.receives == "Yes" and relay.status != "running":
        why = f": {relay.error}" if relay.error else ""
        error = TemporaryObstacleError if relay.status == "connecting" else KingbusError
        raise error(
            f"{address} is replicating, but the relay is not receiving from the source: the "
            f"relay's receiver is {relay.status}{why}",
            hint="kingbus source status",
        )
    had = _applied_gtids(survey).union(channel.received_gtids) if channel else _applied_gtids(survey)
    if ahead := survey.server_state.missing_gtids(
        had.intersect(survey.source_history.source_gtids), had=relay.executed
    ):
        raise TemporaryObstacleError(
            f"the relay has not yet received these transactions of the source, which {address} "
            f"already has: {abbreviate_gtid_set(ahead)}",
            hint="kingbus source status",
        )


def _require_intermediates_bypassable(survey: AttachInspection, channel: ClassifiedReplicationChannel) -> None:
    """For a replica that gets the source's transactions through intermediate servers, raise KingbusError if bypassing
    them would change its data or block them. That is the case if they filter, delay or add transactions, or wait for
    this replica's semi-sync acknowledgements.
    """
    address, link = survey.server_state.address, channel.replica_status
    between = [each for each in channel.upstreams if each.facts.uuid not in survey.source_history.source_identifiers]
    own_filters = _split_replication_filters([*link.filters, *survey.server_state.filters])
    semi_sync = between[0].facts.semi_sync if between else None
    is_awaited = semi_sync and semi_sync.is_enabled and semi_sync.clients == semi_sync.required_ack_count
    if is_awaited and survey.acknowledges and link.receives == "Yes":
        raise KingbusError(
            f"the applier of {link.address} waits for the semi-sync acknowledgements of {address}",
            hint=f"switch semi-sync off at {link.address} first",
        )
    for upstream in between:
        facts, feeding = (upstream.facts, list_channels_from_source(upstream.facts, survey.source_history))
        filters = [each for one in feeding for each in one.filters] or list(facts.filters)
        filters += [f"{name}={value}" for name, value in (facts.binlog_filters or {}).items()]
        if filters and not _split_replication_filters(filters) <= own_filters:
            raise KingbusError(
                f"{address} replicates through {facts.address}, which leaves changes out: "
                f"{escape_and_truncate(', '.join(filters), _TABLE_LIST_TEXT_CHARS_MAX)}. The relay would send them all",
                hint=f"first give {address} the same replication filters as {facts.address}, "
                f"or {_DO_NOT_MOVE_REPLICA_HINT}",
            )
        if (delay := max((each.delay for each in feeding), default=0)) > link.delay:
            raise KingbusError(
                f"{address} replicates through {facts.address}, which applies with a delay of "
                f"{delay} s. The relay would send everything at once",
                hint=f"first give {address} a replication delay of {delay} s, or {_DO_NOT_MOVE_REPLICA_HINT}",
            )
    if survey.tables is None or survey.source_tables is None:
        return
    if not between and not own_filters and (missing := survey.source_tables - survey.tables):
        error = TemporaryObstacleError if _is_applying_without_delay(channel) else KingbusError
        raise error(
            f"{address} lacks tables of the source, and {link.address} cannot be asked whether it "
            f"filters them out: {_format_tables(missing)}",
            hint=f"allow the MySQL user of --as to log in at {link.address}, or wait until {address} has caught up",
        )
    _require_no_table_loses_updates(survey, channel)


def _require_no_table_loses_updates(survey: AttachInspection, channel: ClassifiedReplicationChannel) -> None:
    """Raise KingbusError if the replica's current upstream server also sends changes to tables that kingbus's source
    does not have. Those tables would stop being updated once the replica is pointed at kingbus.
    """
    assert survey.tables is not None, "the caller has checked that"
    assert survey.source_tables is not None, "the caller has checked that"
    gtids, tables = channel.gtids, survey.tables
    if channel.upstreams:
        tables &= channel.upstreams[0].tables
    elif len(survey.replication_channels) == 1:
        gtids = survey.foreign.subtract(select_gtids_written_by(survey.server_state.uuid, survey.foreign))
    is_fed = survey.source_history.has_other_writers(gtids) and channel.replica_status.receives == "Yes"
    if is_fed and (extra := tables - survey.source_tables):
        name = f" --for-channel {quote_shell_word(channel.replica_status.name)}" if channel.replica_status.name else ""
        raise KingbusError(
            f"the {channel.label} of {survey.server_state.address} also brings transactions that the relay lacks, and "
            f"these tables would no longer be updated: {_format_tables(extra)}",
            hint=f"{_DO_NOT_MOVE_REPLICA_HINT}. If the replica does not need those tables, stop its replication "
            f"channel, and run on it the statements that `kingbus replica sql --user USER{name}` prints; then repeat "
            "the command",
        )


def _require_relay_has_needed_gtids(survey: AttachInspection, channel: ClassifiedReplicationChannel | None) -> None:
    """Before a server is pointed at kingbus, raise an error if it still needs transactions that kingbus cannot send,
    for example because they are purged.

    Transactions in the server's own relay log count as still needed, because changing the source or a restart may
    discard that log.
    """
    facts, applied = survey.server_state, _applied_gtids(survey)
    if must_apply_relay_log_first(survey, channel):
        # The replica's GTID position is unknown until it has applied its relay log. This check runs again at that
        # point.
        return
    if lost := facts.missing_gtids(select_gtids_written_by(facts.uuid, survey.relay_state.executed), had=applied):
        # The server has lost transactions that it once wrote as the source, so it needs a new copy of the data.
        # Replication cannot bring them back, because a replica skips events that carry its own server id.
        raise RewindCannotRestoreDataError(
            f"the server has lost transactions that it wrote while it was the source: {abbreviate_gtid_set(lost)}"
        )
    missing = facts.missing_gtids(survey.relay_purged_gtids, had=applied)
    if channel is None:
        if missing:
            raise RewindCannotRestoreDataError(
                f"the relay no longer has {abbreviate_gtid_set(missing)}, and the server still needs these transactions"
            )
    else:
        if not facts.dialect.is_mariadb:
            missing.update(channel.received_gtids.subtract(applied).subtract(survey.source_history.source_gtids))
        if missing:
            error = TemporaryObstacleError if _is_applying_without_delay(channel) else KingbusError
            raise error(
                f"{facts.address} has not yet applied {abbreviate_gtid_set(missing)}, which the relay cannot send",
                hint="repeat the command once the replica has applied those transactions from its current source",
            )
    if stray := _gtids_unknown_to_relay_and_source(survey):
        error = TemporaryObstacleError if channel is not None and _is_applying_without_delay(channel) else KingbusError
        raise error(
            f"{facts.address} would continue replicating after the GTID {stray}, which is no transaction of the source",
            hint="repeat the command once the replica has applied another transaction of the source",
        )


def _gtids_unknown_to_relay_and_source(survey: AttachInspection) -> str:
    """Return the GTIDs in a MariaDB server's replication position that neither kingbus nor its source has, as
    comma-separated text. The server could not resume from such a GTID.
    """
    known = survey.source_history.source_gtids.union(survey.relay_state.executed)
    domains, ends = (
        MariadbGtidPosition.from_gtid_set(known).last,
        survey.resume_gtid_position.last if survey.resume_gtid_position else {},
    )
    return ",".join(
        f"{domain}-{writer}-{number}"
        for domain, (writer, number) in ends.items()
        if domain in domains and not known.contains_gtid(make_domain_server_key(domain, writer), "", number)
    )


def _applied_gtids(survey: AttachInspection) -> GtidSet:
    """Return the GTIDs that the server would report as already applied when it connects to a source: its executed GTID
    set, or on MariaDB its replication position.
    """
    if survey.resume_gtid_position is None:
        return survey.server_state.executed
    return GtidSet.parse(str(survey.resume_gtid_position))


def _is_applying_without_delay(channel: ClassifiedReplicationChannel) -> bool:
    return channel.replica_status.applies and not channel.replica_status.delay


def _split_replication_filters(filters: Collection[str]) -> set[tuple[str, str]]:
    """Split replication filters such as `replicate_do_db=a,b` into (option, name) pairs, so that two servers' filters
    can be compared. `binlog_*` options count as the matching `replicate_*` options.
    """
    pairs = (each.lower().partition("=") for each in filters)
    return {(kind.replace("binlog_", "replicate_"), name) for kind, _, names in pairs for name in names.split(",")}


def _format_tables(tables: Collection[QualifiedTableName]) -> str:
    return escape_and_truncate(", ".join(sorted(map(str, tables))), _TABLE_LIST_TEXT_CHARS_MAX)
