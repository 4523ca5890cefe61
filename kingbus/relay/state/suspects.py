"""Remembers which database servers are "suspect", meaning that their rows may differ from the source's, for example
after a crash or filtered replication.

Such a server's GTID set and settings can look right, so the reason is stored in the Raft log under the server's UUID.
The mark outlives a restart, a new address and `kingbus instance remove`. The functions here edit a copy of the
`SourceChoice` record, which the caller then proposes through Raft.

It also records the replicas that have received only some tables from the relay, because their kingbus user has a table
filter. Such a replica's GTID set is complete, so nothing on the replica shows that it lacks data and must not become
the source. The record is stored in `SourceChoice`, and stays until an operator removes it.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from kingbus.base.errors import KingbusError
from kingbus.base.pb.command_pb2 import FilteredReplica, ServerRecord, SourceChoice
from kingbus.mysql.servers.facts import ServerDurabilityReport
from kingbus.relay.state.ahead_readers import forget_ahead_reader, has_diverged
from kingbus.relay.state.choice import copy_with_next_revision, decode_optional_gtid_set, remove_matching_entries

SERVER_HISTORY_RECORDS_MAX: Final = 256
SUSPECT_REASON_CHARS_MAX: Final = 300
WIPED_SERVER_REASON: Final = "it was wiped, or was found to lack tables"
ROW_MISMATCH_REASON_PREFIX: Final = "a comparison found"
"""The first words of the reason that is recorded when `kingbus instance verify` finds that a database server's rows
differ from another server's.
"""
APPLIER_REASON_PREFIX: Final = "its applier has stopped at data that differs"
LOST_TRANSACTIONS_REASON: Final = "it has transactions that the source has lost, and has replaced with others"
MAYBE_LOST_TRANSACTIONS_REASON: Final = "unless it was rebuilt, it has transactions that the source has lost"
_FILTER_REASON_PREFIX: Final = "it has replicated with"
_TABLES_REASON_PREFIX: Final = "the server has replicated as user"
SKIPPED_TRANSACTIONS_REASON: Final = "its recovery has left transactions out"
"""The reason that is recorded for distrusting a server's rows after a point-in-time recovery of the server skipped
transactions. Unlike all other reasons, this reason does not block a manual promotion, because promoting the recovered
server may be the purpose of the recovery.
"""

POSSIBLE_CRASH_WARNING: Final = "it has restarted without durable flushing, and nobody could see yet whether it crashed"
"""The warning for a server that restarted with unsafe flush settings, until somebody has checked whether the server
crashed. The warning blocks the server's promotion, but is no permanent mark, because a check with more privileges can
clear the warning.
"""

TABLE_FILTERED_REPLICAS_MAX: Final = 1000
"""The maximum number of replicas that can be recorded as having received only some tables. At the limit, further such
replicas are refused: dropping an old record instead could let a server with incomplete data be promoted.
"""


class SuspicionKind(Enum):
    """Why a server is suspect, as far as the advice depends on it."""

    ROWS_DIFFER = auto()
    APPLIER_FAILED = auto()
    TRANSACTIONS_LEFT_OUT = auto()
    POSSIBLE_CRASH = auto()
    OTHER = auto()


def classify_suspicion(reason: str) -> SuspicionKind:
    """Return the kind of a mark. The Raft log stores only its reason, so these words are a format, and must stay."""
    if reason.startswith((ROW_MISMATCH_REASON_PREFIX, LOST_TRANSACTIONS_REASON)):
        return SuspicionKind.ROWS_DIFFER
    if reason.startswith(APPLIER_REASON_PREFIX):
        return SuspicionKind.APPLIER_FAILED
    if reason == POSSIBLE_CRASH_WARNING:
        return SuspicionKind.POSSIBLE_CRASH
    return SuspicionKind.TRANSACTIONS_LEFT_OUT if reason == SKIPPED_TRANSACTIONS_REASON else SuspicionKind.OTHER


class TooManySuspectServersError(KingbusError):
    """Raised when the list of server records is full, and every server in it is still in use."""


def find_server_record(choice: SourceChoice, identity: str, address: str = "") -> ServerRecord:
    """Return the cluster's record of a database server's restarts and possible data loss. The server is looked up by
    `identity` (its UUID), or by `address` if `identity` is empty. Returns a blank record if there is none.
    """
    name, value = ("identity", identity) if identity else ("address", address)
    found = (each for each in choice.servers if value and getattr(each, name) == value)
    return next(found, ServerRecord(identity=identity))


def get_reason_rows_may_differ(choice: SourceChoice, identity: str) -> str:
    """Return the recorded reason why a database server's rows may differ from the source's, or "" if no reason is
    known.

    The reason is also derived from the lists `choice.filtered` and `choice.restored`, which were the only records in
    version 0.4.0. Those lists are still written, because a point-in-time recovery needs their tables and transactions.
    """
    if not identity:
        return ""
    reason = find_server_record(choice, identity).suspect
    if not reason and any(e.is_wiped and e.identity == identity for e in choice.instances):
        reason = WIPED_SERVER_REASON
    if identity == choice.server_uuid:
        return reason
    if has_diverged(choice, identity):
        reason = _merge_reasons(LOST_TRANSACTIONS_REASON, reason)
    if user := get_table_filter_user(choice, identity):
        tables = f"{_TABLES_REASON_PREFIX} {user}, who receives only some tables (--tables)"
        reason = _merge_reasons(reason, tables)
    if reason:
        return reason
    return SKIPPED_TRANSACTIONS_REASON if _did_restore_skip_transactions(choice, identity) else ""


def find_filter_cause(reason: str) -> str:
    """Return the part of a mark's reason that names a filter or skipped errors, or ""."""
    for prefix in (_FILTER_REASON_PREFIX, _TABLES_REASON_PREFIX):
        if prefix in reason:
            return reason[reason.index(prefix) :]
    return ""


def _merge_reasons(main: str, other: str) -> str:
    """Return the reason `main`, or else `other`, without losing a filter that `other` names.

    A filter can drop more than rows, so equal rows alone do not clear its mark.
    """
    cause = find_filter_cause(other)
    return f"{main}; {cause}" if main and cause and not find_filter_cause(main) else main or other


def describe_data_loss_risk(choice: SourceChoice, identity: str) -> str:
    """Return why a server's rows may differ from the source's, including a restart that may have been a crash, or "" if
    nothing is known.
    """
    return get_reason_rows_may_differ(choice, identity) or (
        POSSIBLE_CRASH_WARNING if find_server_record(choice, identity).unexamined else ""
    )


def _did_restore_skip_transactions(choice: SourceChoice, identity: str) -> bool:
    """Return whether a point-in-time recovery of this server skipped transactions that the source has applied, so that
    the server lacks their rows.
    """
    found = [each.left_out for each in choice.restored if each.server_uuid == identity]
    return bool(found) and not decode_optional_gtid_set(choice.left_out).union(
        decode_optional_gtid_set(choice.accepted)
    ).contains(decode_optional_gtid_set(found[0]))


def mark_server_suspect(choice: SourceChoice, identity: str, reason: str, address: str = "") -> None:
    """Record that the rows of the database server with the UUID `identity` may differ from the source's. An earlier
    reason is kept in preference to `reason`. Raises TooManySuspectServersError if there is no room for another record.
    """
    record = _find_or_add_server_record(choice, identity, address)
    record.suspect = _merge_reasons(record.suspect, reason)
    record.suspect_number += 1


def clear_suspect_mark(choice: SourceChoice, identity: str) -> None:
    """Remove all warnings that the rows of the database server with the UUID `identity` may differ from the source's.
    Call this once the server is known to have the right rows.
    """
    for record in choice.servers:
        if record.identity == identity:
            record.suspect = record.omissions = ""
            if record.unexamined:
                record.started, record.unexamined, record.binlog = record.unexamined, 0, ""
                record.has_more_unexamined, record.unexamined_count = False, 0
    for entry in choice.instances:
        if entry.identity == identity:
            entry.is_wiped = False
    remove_matching_entries(choice.filtered, "server_uuid", identity)
    if has_diverged(choice, identity):
        forget_ahead_reader(choice, identity)
    if identity != choice.server_uuid and _did_restore_skip_transactions(choice, identity):
        remove_matching_entries(choice.restored, "server_uuid", identity)


def reset_reseeded_server_record(choice: SourceChoice, identity: str) -> None:
    """Reset a database server's record of restarts, table comparisons and possible data loss, after the server's data
    has been replaced by a fresh copy from another server.
    """
    number = find_server_record(choice, identity).suspect_number
    clear_suspect_mark(choice, identity)
    forget_ahead_reader(choice, identity)
    remove_matching_entries(choice.restored, "server_uuid", identity)
    for record in choice.servers:
        # Advance `suspect_number`, so that the result of a `kingbus instance verify` that began before the server's
        # data was replaced is ignored.
        if record.identity == identity:
            record.CopyFrom(ServerRecord(identity=identity, suspect_number=number + 1))


def needs_check_for_crash(record: ServerRecord, sighting: ServerDurabilityReport) -> bool:
    """Return whether kingbus must find out if a database server's last shutdown was a crash.

    That is the case if the newly observed start time differs from the recorded one, and the server's flush settings
    allow a crash to lose committed rows.
    """
    is_lax = bool(record.lax_flushing or sighting.lax_flushing)
    return is_lax and _has_restarted(record, sighting) is True


def _has_restarted(record: ServerRecord, sighting: ServerDurabilityReport) -> bool | None:
    """Return whether the server has restarted since its recorded start, or None if unknown."""
    return record.started != sighting.started if record.started and sighting.started else None


def _count_restarts(record: ServerRecord, started: int) -> int | None:
    """Count the unexamined starts up to `started`. Return None if they were not all counted."""
    if record.has_more_unexamined and not record.unexamined_count:
        return None
    return (record.unexamined_count or bool(record.unexamined)) + (record.unexamined != started)


def note_sighting(choice: SourceChoice, sighting: ServerDurabilityReport) -> None:
    """Store a database server's observed start time, flush settings and replication filters, and mark the server as
    suspect if they show that the server may lack rows.

    A restart with unsafe flush settings is recorded as `unexamined` until somebody has checked whether the server
    crashed.
    """
    identity, known = sighting.identity, find_server_record(choice, sighting.identity)
    omissions = known.omissions if sighting.omissions is None else sighting.omissions
    if identity == choice.server_uuid:
        # Ignore replication filters on the source, because the source's rows are the reference for all other servers.
        omissions = ""
    elif omissions != known.omissions:
        # Mark the server as possibly lacking rows even if its replication filter was just removed. The filter may have
        # dropped changes while `kingbus instance verify` was comparing the tables.
        reason = f"{_FILTER_REASON_PREFIX} {omissions or known.omissions}"
        mark_server_suspect(choice, identity, reason, sighting.address)
    # A recovery that leaves transactions out expects applier errors, and has a mark of its own.
    if sighting.apply_error and not (
        identity == choice.server_uuid or _did_restore_skip_transactions(choice, identity)
    ):
        reason = f"{APPLIER_REASON_PREFIX} (error {sighting.apply_error})"
        mark_server_suspect(choice, identity, reason, sighting.address)
    record = _find_or_add_server_record(choice, identity, sighting.address)
    record.omissions = omissions
    if not sighting.started:
        # Keep the last known start, so that a later report can still reveal a crash.
        record.lax_flushing = record.lax_flushing or sighting.lax_flushing
        return
    if needs_check_for_crash(record, sighting):
        restarts = _count_restarts(record, sighting.started)
        if sighting.shutdown is None:
            if restarts != 1:
                record.has_more_unexamined, record.unexamined_count = True, restarts or 0
            record.unexamined = sighting.started
            # Durable settings that come later say nothing about this restart.
            record.lax_flushing = record.lax_flushing or sighting.lax_flushing
            return
        is_each_shown = restarts is not None and restarts <= max(sighting.orderly_shutdowns, 1)
        if sighting.shutdown != "orderly" and not (sighting.shutdown == "last-orderly" and is_each_shown):
            settings = record.lax_flushing or sighting.lax_flushing
            unproven = "restarted without a sign of an orderly shutdown"
            event = "crashed" if sighting.shutdown == "crash" else unproven
            mark_server_suspect(
                choice, identity, f"the server has {event} while it had {settings}, so it may have lost rows"
            )
    if record.started != sighting.started or not record.binlog:
        record.binlog = sighting.binlog
    record.started, record.lax_flushing = sighting.started, sighting.lax_flushing
    record.unexamined, record.has_more_unexamined, record.unexamined_count = 0, False, 0


def mark_servers_with_extra_rows(before: SourceChoice, choice: SourceChoice) -> None:
    """Mark the other database servers as suspect when a server whose point-in-time recovery skipped transactions
    becomes the source.

    Those servers may have applied the skipped transactions, and so have rows that the source lacks. Servers whose own
    recovery skipped the same transactions are not marked.
    """
    if not (added := decode_optional_gtid_set(choice.left_out).subtract(decode_optional_gtid_set(before.left_out))):
        return
    alike = {e.server_uuid for e in choice.restored if decode_optional_gtid_set(e.left_out).contains(added)}
    known = {e.identity for e in choice.instances} | {e.identity for e in choice.servers}
    for identity in sorted(known - alike - {"", choice.server_uuid}):
        mark_server_suspect(
            choice,
            identity,
            "the server may have applied transactions that a point-in-time recovery of the source skipped",
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class TableComparisonResult:
    """The result of `kingbus instance verify`, which compares the tables of two database servers.
    `RecordVerification` in the admin API describes the fields.
    """

    identity: str
    against: str
    suspect_number: int
    difference: str
    is_complete: bool


def record_table_comparison_result(choice: SourceChoice, result: TableComparisonResult, now: int) -> str:
    """Store the result of comparing two servers' tables (`kingbus instance verify`), by marking a server as suspect or
    as verified. Returns a sentence for the operator that says what was recorded.
    """
    if doubt := describe_data_loss_risk(choice, result.against):
        return (
            "the comparison is not recorded, because the reference server is suspect and may "
            f"have wrong rows itself: {doubt}"
        )
    candidates = {e.identity for e in choice.instances if e.may_promote and e.role != "seeding"}
    if result.against not in {choice.server_uuid, *candidates}:
        return (
            "the comparison is not recorded, because the reference server is neither the source "
            "nor a candidate for promotion"
        )
    was_suspect = bool(describe_data_loss_risk(choice, result.identity))
    if result.difference:
        # If the source and a replica have different rows, mark the replica as wrong, unless the source's rows were
        # already in doubt.
        is_source = result.identity == choice.server_uuid and not was_suspect
        differing = result.against if is_source else result.identity
        mark_server_suspect(choice, differing, result.difference)
        record = find_server_record(choice, differing)
        record.suspect, record.verified_at = _merge_reasons(result.difference, record.suspect), 0
        return f"the {'other ' if is_source else ''}server is recorded as suspect, because the compared tables differ"
    if not result.is_complete:
        return "the server is not recorded as verified, because not all of its tables were compared"
    record = _find_or_add_server_record(choice, result.identity)
    if record.omissions:
        return f"the server's rows are still not trusted, because the server still replicates with {record.omissions}"
    if record.suspect_number != result.suspect_number:
        return (
            "the comparison is not recorded, because a new doubt about the server's rows arose "
            "while it ran; repeat the command"
        )
    clear_suspect_mark(choice, result.identity)
    record.verified_at = now
    return "all compared tables match, so the server is recorded as verified" + (
        ", and is no longer suspected of having wrong rows" if was_suspect else ""
    )


def _find_or_add_server_record(choice: SourceChoice, identity: str, address: str = "") -> ServerRecord:
    """Return the record of a database server's restarts and possible data loss, adding a blank record if there is none.
    Raises TooManySuspectServersError if the list is full and no record can be dropped.
    """
    if all(each.identity != identity for each in choice.servers):
        if len(choice.servers) >= SERVER_HISTORY_RECORDS_MAX:
            _drop_oldest_unmanaged_record(choice)
        choice.servers.add(identity=identity)
    for each in choice.servers:
        if address and (each.identity == identity or each.address == address):
            each.address = address if each.identity == identity else ""
    return find_server_record(choice, identity)


def _drop_oldest_unmanaged_record(choice: SourceChoice) -> None:
    """Make room by dropping the record of a server that the cluster no longer manages.

    Records without a doubt go first, then those of servers whose address another server has taken, then the oldest.
    Raises TooManySuspectServersError if every server is still managed.
    """
    kept = {choice.server_uuid, *(each.identity for each in choice.instances)}
    kept |= {each.server_uuid for each in choice.retired if each.awaits_rejoin}
    addresses = {each.address for each in choice.instances}
    gone = [e for e in choice.servers if e.identity not in kept and e.address not in addresses]
    if not gone:
        raise TooManySuspectServersError(
            f"the cluster already keeps records of {len(choice.servers)} database servers, and "
            "none of the records can be dropped",
            hint="remove a server that no longer exists: kingbus instance remove HOST:PORT",
        )
    choice.servers.remove(min(gone, key=lambda e: (bool(e.suspect or e.unexamined), bool(e.address))))


def get_table_filter_user(choice: SourceChoice | None, key: str) -> str:
    """Return the name of the kingbus user through whose table filter the replica with the server UUID `key` has
    received only some tables. Returns "" if no filtered replication is recorded for that replica.
    """
    found = choice.filtered if choice is not None else ()
    return next((each.user for each in found if each.server_uuid == key), "")


def record_table_filtered_replica(
    choice: SourceChoice, key: str, user: str, tables: Sequence[str] = (), since: bytes = b""
) -> SourceChoice:
    """Record that the replica with the identity `key` has received only some tables, because it logged in as `user`,
    who has a table filter.

    Returns the next revision of `choice`. If `user` is empty, the replica's record is removed instead.
    """
    found = copy_with_next_revision(choice)
    del found.filtered[:]
    found.filtered.extend(each for each in choice.filtered if each.server_uuid != key)
    if user:
        found.filtered.append(FilteredReplica(server_uuid=key, user=user, tables=tables, since=since))
    return found
