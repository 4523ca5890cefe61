"""Formats the GTIDs of the transactions that a point-in-time recovery skips (`--without`), for API requests and
messages. This module does no I/O.

Up to `SKIPPED_GTIDS_LISTED_MAX` GTIDs are listed individually. The transactions of a job that ran alongside other
writes are not consecutive, so their GTID set may be too long for a request, and is then compressed.
"""

from kingbus.admin.api.packed_gtids import compress_gtid_text, parse_compressed_gtid_text
from kingbus.mysql.binlog.gtid import GtidSet, iter_gtid_strings
from kingbus.recover.plan.roll_forward import SKIPPED_GTIDS_LISTED_MAX, parse_single_gtid
from kingbus.recover.search.question import format_transaction_gtids, transactions


def has_too_many_gtids_to_list(gtids: GtidSet) -> bool:
    return gtids.count() > SKIPPED_GTIDS_LISTED_MAX


def split_into_single_gtids_if_few(gtids: GtidSet) -> list[GtidSet]:
    """Split a GTID set into one set per transaction. If it has more than `SKIPPED_GTIDS_LISTED_MAX` transactions,
    return a list with just the whole set.
    """
    return [gtids] if has_too_many_gtids_to_list(gtids) else list(map(parse_single_gtid, iter_gtid_strings(gtids)))


def named(gtids: GtidSet) -> str:
    """Format a GTID set for a message as a comma-separated list, or as "<first GTID> and N more" if it has too many
    transactions to list.
    """
    if has_too_many_gtids_to_list(gtids):
        return f"{next(iter_gtid_strings(gtids))} and {gtids.count() - 1:,} more"
    return ", ".join(iter_gtid_strings(gtids))


def format_gtids_as_list(gtids: GtidSet) -> list[str]:
    """Format a GTID set as a list of strings for the admin API: one string per GTID, or a single string for the whole
    set if it has more than `SKIPPED_GTIDS_LISTED_MAX` transactions. The function `transactions` parses each string.
    """
    return [format_transaction_gtids(gtids)] if has_too_many_gtids_to_list(gtids) else list(iter_gtid_strings(gtids))


def encode_gtids_for_request(gtids: GtidSet) -> list[str]:
    """Format the GTIDs that a recovery must skip as a list of strings for an admin API request, compressing any long
    string. `decode_gtids_from_request` parses the result.
    """
    return [compress_gtid_text(text, transactions) for text in format_gtids_as_list(gtids)]


def decode_gtids_from_request(texts: list[str]) -> GtidSet:
    """Return the GTID set of the transactions that a recovery must skip, parsed from the strings in an admin API
    request.

    The strings may have been compressed by `encode_gtids_for_request`. Raises MalformedGtidSetError.
    """
    found = GtidSet()
    for text in texts:
        found.update(parse_compressed_gtid_text(text, transactions))
    return found
