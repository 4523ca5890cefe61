"""Says whether a copy tool may have filled a new source with transactions of its own, and what a left-out copy has.

Such a server has no transaction of the relay in its binary log, so the order of that log does not show what it wrote
before it took over.
"""

import contextlib
from collections.abc import Sequence
from typing import Final

import trio

from kingbus.base.errors import KingbusError
from kingbus.mysql.binlog.errors import SourceStreamError
from kingbus.mysql.binlog.event_types import GTID_EVENT_TYPES
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.header import EVENT_TYPE_OFFSET
from kingbus.mysql.binlog.mariadb_gtid import MARIADB
from kingbus.mysql.servers.copies import Copy
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.source.choice.content import ComparableTransactionPrefix, TransactionSampleBuilder
from kingbus.relay.source.choice.differences import find_possibly_errant_gtids, find_purged_own_gtids
from kingbus.relay.source.choice.dumps import ServerAccess, read_oldest_file_start, request_only
from kingbus.relay.source.choice.flavors import create_server_gtid_comparer
from kingbus.relay.source.choice.inputs import CandidateServerReport, RelaySourceState
from kingbus.relay.source.choice.samples import find_last_stored_transaction, find_stored_transaction
from kingbus.relay.state.choice import decode_optional_gtid_set, select_gtids_written_by

SEARCH_SECONDS_MAX: Final = 1.5
SEARCHED_TRANSACTIONS_MAX: Final = 1000
"""So many of the server's last transactions are read."""


async def find_copied_transactions(
    relay: ChannelBinlogReader, known: RelaySourceState, access: ServerAccess
) -> GtidSet | None:
    """Return the own transactions of a server that has nothing to compare, unless they follow the relay's.

    They do if the server has logged the relay's transactions before, and purged them. Merely listing these GTIDs is
    enough only at a server that logs nothing which it replicates, or that the cluster has on record.
    """
    info, sets = access.info, create_server_gtid_comparer(access.info)
    own = select_gtids_written_by(info.server_uuid, find_possibly_errant_gtids(known, info))
    accepted = select_gtids_written_by(info.server_uuid, known.accepted_errant_gtids)
    own, accepted = (each.subtract(sets.select_purged_gtids(each)) for each in (own, accepted))
    if not own or accepted or not known.executed or known.is_at_takeover_gap:
        return None
    shared = info.gtid_executed.intersect(known.executed)
    if not shared:
        return own
    if shared.subtract(info.gtid_purged) or shared.overlaps(await _read_oldest_previous_gtids(access)):
        return None
    is_listed = info.address != known.choice.address and info.address in known.config.addresses
    is_recorded = is_listed or any(each.identity == info.server_uuid.lower() for each in known.choice.instances)
    if info.logs_replica_updates and not is_recorded:
        return own
    if info.flavor != MARIADB:
        with trio.move_on_after(SEARCH_SECONDS_MAX), contextlib.suppress(KingbusError):
            last = await find_last_stored_transaction(relay, _has_application_changes)
            if last and _has_begun_before(last[0], await _read_last_transactions(access, own)):
                return own
    return None


async def _read_oldest_previous_gtids(access: ServerAccess) -> GtidSet:
    """Read what the server had logged before its oldest file. That has no GTID which was only added to a variable."""
    with contextlib.suppress(SourceStreamError):
        return decode_optional_gtid_set((await read_oldest_file_start(access)).file_start.previous_gtids)
    return GtidSet()


async def is_left_out_no_copy(relay: ChannelBinlogReader, known: RelaySourceState, access: ServerAccess) -> bool:
    """Return whether the transactions to leave out are shown to be no copy of those that are being given up."""
    given_up = decode_optional_gtid_set(known.choice.giving_up)
    if given_up and known.left_out_gtids:
        with trio.move_on_after(SEARCH_SECONDS_MAX), contextlib.suppress(KingbusError):
            firsts = [await find_stored_transaction(relay, uuid, tag, first) for uuid, tag, first, _ in given_up.runs()]
            if all(firsts) and (logged := await _read_last_transactions(access, known.left_out_gtids)):
                return not may_repeat([each[0] for each in firsts if each], logged)
    return False


async def find_table_beyond_relay(relay: ChannelBinlogReader, known: RelaySourceState, access: ServerAccess) -> str:
    """Return a table in which the copy to leave out goes on after the relay's last change, or "" if none is found."""
    given_up = decode_optional_gtid_set(known.choice.giving_up)
    if given_up and known.left_out_gtids:
        with trio.move_on_after(SEARCH_SECONDS_MAX), contextlib.suppress(KingbusError):
            last = await find_last_stored_transaction(relay, _has_application_changes)
            if last and given_up.contains_gtid(*last[0].gtid):
                logged = await _read_last_transactions(access, known.left_out_gtids)
                return select_table_beyond(last[0], logged)
    return ""


def select_table_beyond(last: ComparableTransactionPrefix, logged: Sequence[ComparableTransactionPrefix]) -> str:
    """Return a table with rows that `logged` has after the copy of the relay's `last` change, or "".

    A tool that began only after that change copies table by table, so then only that change's table counts.
    """
    if not (last.is_complete and last.changes[-1].row_format):
        return ""
    change, later = last.changes[-1], list[bytes]()
    for each in reversed([it for sample in logged for it in sample.changes]):
        if (each.kind, each.table) == (change.kind, change.table) and change.data in each.data:
            later += [] if each.data.endswith(change.data) else [each.table]
            tables = [it for it in later if it == change.table or _has_begun_before(last, logged)]
            return tables[-1].decode(errors="replace") if tables else ""
        if each.table and not each.is_maintenance_or_heartbeat and each.table not in later:
            later.append(each.table)
    return ""


def may_repeat(originals: Sequence[ComparableTransactionPrefix], logged: Sequence[ComparableTransactionPrefix]) -> bool:
    """Return whether any of `logged` may be a copy: it changes data, and is not older than all `originals`."""
    since = min(map(_commit_time, originals))
    return any(_has_application_changes(each) and _commit_time(each) >= since for each in logged)


def find_copy_to_record(known: RelaySourceState, report: CandidateServerReport) -> Copy | None:
    """Return the copy that a failover waives, if it may have the rows of the transactions that are being given up.

    In doubt it is a copy. A reader that lags then gets what every other reader has got, instead of lacking rows.
    """
    info, originals = report.info, decode_optional_gtid_set(known.choice.giving_up)
    if info is None or info.flavor == MARIADB:
        return None
    own = find_purged_own_gtids(known, info).intersect(known.newly_accepted_gtids).union(known.left_out_gtids)
    has_replicated = info.gtid_executed.subtract(own).overlaps(known.executed)
    # Nobody can read what the server has purged.
    is_read = report.proof is not None and report.proof.is_left_out_no_copy
    is_no_copy = is_read and not own.overlaps(info.gtid_purged)
    originals = originals.subtract(info.gtid_executed)
    return Copy(own, originals) if own and originals and not (has_replicated and is_no_copy) else None


def _has_begun_before(last: ComparableTransactionPrefix, logged: Sequence[ComparableTransactionPrefix]) -> bool:
    return any(
        _has_application_changes(each) and each.changes[-1].table and _commit_time(each) < _commit_time(last)
        for each in logged
    )


def _has_application_changes(sample: ComparableTransactionPrefix) -> bool:
    return bool(sample.changes) and not sample.is_maintenance_or_heartbeat


def _commit_time(sample: ComparableTransactionPrefix) -> int:
    return sample.original_commit_microseconds or sample.event_timestamp * 1_000_000


async def _read_last_transactions(access: ServerAccess, own: GtidSet) -> list[ComparableTransactionPrefix]:
    """Read the last transactions of `own`. Return none unless all have arrived."""
    uuid, tag, first, last = list(own.runs())[-1]
    wanted = GtidSet()
    wanted.add(uuid, tag, max(first, last - SEARCHED_TRANSACTIONS_MAX + 1), last)
    builders: list[TransactionSampleBuilder] = []
    async with access.connect("a transaction of its own") as (dump, now):
        await dump.start(request_only(wanted, now))
        is_open = False
        while event := await dump.read_event():
            if event[EVENT_TYPE_OFFSET] in GTID_EVENT_TYPES:
                if len(builders) == wanted.count():
                    break
                builders.append(TransactionSampleBuilder(event, server_version=now.version))
                is_open = True
            elif is_open:
                is_open = builders[-1].add_event(event)
    return [each.build_transaction_sample for each in builders] if len(builders) == wanted.count() else []
