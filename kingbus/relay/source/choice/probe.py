"""Fetches the beginning of one transaction from a database server with a short binlog dump, by its GTID or from a
bookmark, so that the module `content` can compare it with the relay's copy.

From a bookmark, MySQL skips the transactions in between by itself. MariaDB takes either a file position or a GTID
position, so it sends them, and they are dropped here unparsed.
"""

import math
from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

import trio

from kingbus.mysql.binlog.errors import (
    FATAL_SERVER_ERROR_CODES,
    TEMPORARY_ERROR_CODES,
    AnonymousTransactionError,
    DuplicateReplicaIdError,
    MalformedEventError,
    exception_for_err_packet,
)
from kingbus.mysql.binlog.event_types import GTID_EVENT_TYPES, EventType
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.header import EVENT_TYPE_OFFSET
from kingbus.mysql.binlog.mariadb_gtid import (
    MARIADB,
    MariadbGtidPosition,
    is_mariadb_domain_server_key,
    make_domain_server_key,
    split_domain_server_key,
)
from kingbus.mysql.servers.errors import ServerError, SourceRefusedError, SourceUnreachableError
from kingbus.mysql.servers.server_info import SourceInfo
from kingbus.relay.source.choice.anonymous_part import AnonymousPart
from kingbus.relay.source.choice.bookmarks import Bookmark
from kingbus.relay.source.choice.content import ComparableTransactionPrefix, TransactionSampleBuilder
from kingbus.relay.source.choice.dumps import Dump, DumpRequest, ServerAccess, request_only
from kingbus.relay.source.choice.flavors.mariadb import binlog_gtid_position
from kingbus.relay.source.choice.flavors.server_sets import Gtid
from kingbus.relay.source.choice.own_transactions import LogPlace

PASSING_SECONDS_MAX: Final = 1.0
"""How long MariaDB may send other transactions. Then the server had better search by itself."""
_DUMP_REQUEST_ERROR_CODES: Final = frozenset((1236, 1773))
"""The MySQL errors with which a server rejects the range that a binlog dump requests. When a dump that fetches one
transaction for comparison gets such an error, normal replication from that server may still work.
"""


@dataclass(slots=True, kw_only=True)
class FetchedTransaction:
    """The result of requesting one transaction from a server's binary log, in order to compare it with the relay's
    copy.
    """

    transaction_sample: ComparableTransactionPrefix | None = None
    """The requested transaction, or None if the server did not send it."""
    preceding_gtids: GtidSet = field(default_factory=GtidSet)
    """The GTIDs that the server's binary log has before the requested transaction, used to find errant transactions.
    For MySQL these are limited to GTIDs that were also requested. For MariaDB they are the last GTID of each server id.
    """
    refusal: str = ""
    """Why the server did not send the transaction."""
    is_unreadable: bool = False
    """Whether the reason is a damaged or deleted binlog file."""
    has_met_anonymous: bool = False
    """Whether the reason is an anonymous transaction before it."""
    place: LogPlace | None = None
    """The server's file and position at which the transaction begins, if known."""


def build_transaction_fetch_request(
    gtid: Gtid, info: SourceInfo, executed: GtidSet, *, also: GtidSet, past: AnonymousPart | None = None
) -> DumpRequest:
    """Build a binlog dump request that fetches the server's copy of the transaction `gtid`, and does not wait for new
    events.

    The dump also shows which transactions of the GTID set `also` come before it, except those in the part `past`.
    """
    uuid, tag, number = gtid
    if info.flavor == MARIADB:
        start = _mariadb_position_before_gtid(uuid, number, info, executed)
        start = _rewind_before_suspects(start, also, info, executed, but=split_domain_server_key(uuid)[0])
        return DumpRequest(after=start)
    only = also.subtract(past.gtids if past else GtidSet())
    only.add(uuid, tag, number, number)
    return request_only(only, info, past)


def _mariadb_position_before_gtid(uuid: bytes, number: int, info: SourceInfo, executed: GtidSet) -> MariadbGtidPosition:
    """Return the MariaDB GTID position from which a binlog dump starts with the transaction (`uuid`, `number`): just
    before that transaction in its domain, and at the server's latest GTID in all other domains.
    """
    domain, _ = split_domain_server_key(uuid)
    last = dict(binlog_gtid_position(info).last)
    last.pop(domain, None)
    # Collect the GTIDs that could precede the wanted transaction. At equal sequence numbers the third element prefers
    # the transaction's own server id, because another server's GTID may lie later in the binlog.
    found = [(*MariadbGtidPosition.from_gtid_set(info.gtid_purged).last.get(domain, (0, 0)), True)]
    for key, _, first, end in executed.runs():
        if is_mariadb_domain_server_key(key) and split_domain_server_key(key)[0] == domain and first < number:
            found.append((split_domain_server_key(key)[1], min(end, number - 1), key == uuid))
    before = max(found, key=lambda each: each[1:])[:2]
    if before[1]:
        last[domain] = before
    return MariadbGtidPosition(last)


def _rewind_before_suspects(
    start: MariadbGtidPosition, suspects: GtidSet, info: SourceInfo, executed: GtidSet, *, but: int
) -> MariadbGtidPosition:
    """Move a position back to before `suspects` in all domains `but` one, because MariaDB skips them silently."""
    domains = MariadbGtidPosition.from_gtid_set(suspects).last.keys() - {but}
    passed = executed.intersect(info.gtid_executed).union(info.gtid_purged)
    for key, first in {key: first for key, _, first, _ in reversed(list(suspects.runs()))}.items():
        if first > 1:
            passed.add(key, "", first - 1, first - 1)
    earlier = MariadbGtidPosition.from_gtid_set(passed).last
    return MariadbGtidPosition(
        {each: end for each, end in start.last.items() if each not in domains}
        | {each: end for each, end in earlier.items() if each in domains}
    )


def _find_mariadb_predecessor(gtid: Gtid, info: SourceInfo, executed: GtidSet) -> Gtid | None:
    """Return the GTID that should precede `gtid` in its domain, if any."""
    domain, _ = split_domain_server_key(gtid[0])
    found = _mariadb_position_before_gtid(gtid[0], gtid[2], info, executed).last.get(domain)
    return None if found is None else (make_domain_server_key(domain, found[0]), "", found[1])


async def read_fetched_transaction(
    dump: Dump,
    expected: ComparableTransactionPrefix,
    shown: FetchedTransaction,
    *,
    sequences: Collection[int] = (),
    is_first: bool = False,
) -> None:
    """Read a binlog dump until the transaction with the GTID of `expected` has arrived, and store it, or the server's
    refusal, in `shown`. Partial results remain in `shown` if the task is cancelled.

    With `sequences`, MariaDB's transactions with other sequence numbers are passed unparsed. With `is_first`, no other
    transaction may come first.

    Raises SourceUnreachableError if the dump breaks off, and SourceRefusedError if the user may not request dumps.
    """
    reader: TransactionSampleBuilder | None = None
    while event := await dump.read_event(() if reader else sequences):
        kind = event[EVENT_TYPE_OFFSET]
        if kind == EventType.FORMAT_DESCRIPTION:
            continue
        if reader is not None and kind in GTID_EVENT_TYPES:
            break
        if (reader is not None or kind in GTID_EVENT_TYPES) and dump.has_wrong_checksum:
            shown.refusal = "the server's binary log is damaged: an event has a wrong checksum"
            shown.is_unreadable = True
            return
        if reader is not None:
            if not reader.add_event(event):
                break
        elif kind == EventType.GTID_LIST:
            shown.preceding_gtids.update(dump.decode_gtid_list())
        elif kind in GTID_EVENT_TYPES:
            found = ComparableTransactionPrefix(event=event)
            if found.gtid == expected.gtid:
                reader = TransactionSampleBuilder(event, server_version=dump.file_start.server_version)
                shown.place = dump.locate_event()
            elif is_first or (found.gtid[:2] == expected.gtid[:2] and found.gtid > expected.gtid):
                shown.refusal = f"it sent {found} instead"
                return
            else:
                shown.preceding_gtids.add(*found.gtid, found.gtid[2])
    if dump.refusal is not None:
        shown.refusal = _get_refusal_text_or_raise(dump.refusal, dump.address, expected)
        shown.is_unreadable = dump.is_file_unreadable
        shown.has_met_anonymous = isinstance(exception_for_err_packet(*dump.refusal), AnonymousTransactionError)
    elif reader is None:
        shown.refusal = "the server sent no such transaction"
    else:
        shown.transaction_sample = reader.build_transaction_sample


def _get_refusal_text_or_raise(
    refusal: tuple[int, str, str], address: str, expected: ComparableTransactionPrefix
) -> str:
    """Handle an ERR packet in a binlog dump that fetches one transaction for comparison. Return the error text if the
    server merely cannot send that transaction.

    Raise SourceUnreachableError for a temporary error, and SourceRefusedError if the server refuses binlog dumps
    altogether.
    """
    code, state, text = refusal
    reason = f"{address}: {expected} could not be compared: {text} (error {code})"
    error = exception_for_err_packet(code, state, text)
    if code in TEMPORARY_ERROR_CODES or isinstance(error, DuplicateReplicaIdError):
        raise SourceUnreachableError(reason, hint=error.hint)
    if code in FATAL_SERVER_ERROR_CODES - _DUMP_REQUEST_ERROR_CODES:
        raise SourceRefusedError(reason)
    return f"{text} (error {code})"


async def fetch_from_bookmark(
    access: ServerAccess, stored: ComparableTransactionPrefix, mark: Bookmark, executed: GtidSet
) -> FetchedTransaction | None:
    """Return the server's copy of `stored`, or None if it must be requested by its GTID."""
    gtid, shown = stored.gtid, FetchedTransaction()
    is_exact = mark.is_at(gtid)
    before, sequences, without = None, set(), None
    async with access.connect(stored) as (dump, info):
        if not is_exact and info.flavor == MARIADB:
            before = _find_mariadb_predecessor(gtid, info, executed)
            sequences = {gtid[2], (before or gtid)[2]}
        elif not is_exact:
            without = build_transaction_fetch_request(gtid, info, executed, also=GtidSet()).without
        seconds = PASSING_SECONDS_MAX if sequences else math.inf
        with trio.move_on_after(seconds), suppress(ServerError, MalformedEventError):
            await dump.start(DumpRequest(mark.file, mark.position, without))
            await read_fetched_transaction(dump, stored, shown, sequences=sequences, is_first=is_exact)
    if shown.transaction_sample is None:
        return None
    if is_exact:
        shown.preceding_gtids = mark.preceding or GtidSet()
        return shown if shown.transaction_sample.event == mark.event else None
    # A dump by GTID would have refused a binary log that lacks the predecessor.
    has_no_hole = (
        before is None or shown.preceding_gtids.contains_gtid(*before) or mark.last.get(before[:2]) == before[2]
    )
    return shown if has_no_hole else None
