"""Converts a binlog file and position into a MariaDB GTID position.

A client that starts replicating at a file and position needs the GTID position in order to continue by GTID later.
"""

from typing import Final

from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition, split_domain_server_key
from kingbus.mysql.binlog.mariadb_order import last_sequence_by_server, mariadb_position_at_end
from kingbus.relay.log.served_rows import IndexedBatchMetadata, ReadableBinlog, decode_cached_gtid_set
from kingbus.relay.log.walk import BinlogFileBatchIterator

ENTRIES: Final = 512
"""The backward search for the last MariaDB GTIDs before a binlog position first covers this many Raft log entries. Each
further round goes back eight times as far.
"""


async def find_gtid_position_before(log: ReadableBinlog, file: FileRow, position: int) -> MariadbGtidPosition | None:
    """Return the MariaDB GTID position that corresponds to `position` in the binlog `file`: the last GTID of each
    domain among the transactions that begin before it.

    Return None if no stored event begins at that position, or if a gap hides the answer.
    Raises PurgedWhileReadingError.
    """
    state = log.state
    if position < file.cut_position or any(gap.start < position < gap.end for gap in file.gaps):
        return None
    before = GtidSet.decode(state.previous_gtids(file))
    begun = mariadb_position_at_end(before, file.fallen).last
    if file.follows_gap:
        # The relay's own position is from before the gap. The file's list has the source's, unless a skipped range has
        # moved it on.
        is_listed = not file.gaps and not file.cut_position
        listed = MariadbGtidPosition.from_gtid_set(GtidSet.decode(file.start.previous_gtids)).last
        begun, unknown = (listed, set[int]()) if is_listed else ({}, {*begun, *listed})
    else:
        unknown = set()
    row = await log.find_row(file, position)
    if row is None:
        return None if unknown else MariadbGtidPosition(begun)
    if position < row.batch_row.end_position and (await log.read_batch(row)).find_packet_at_position(position) is None:
        return None
    following = state.file(file.ordinal + 1)
    ended = state.executed
    if following is not None:
        ended = GtidSet.decode(state.previous_gtids(following))
    # Search only for the MariaDB domains that have transactions in this binlog file.
    domains = {split_domain_server_key(key)[0] for key in last_sequence_by_server(ended.subtract(before))}
    first, entries, found = row.index + 1, ENTRIES, dict[int, tuple[int, int]]()
    while domains - found.keys() and first > file.first_index:
        first, entries = max(first - entries, file.first_index), 8 * entries
        found = await _find_last_gtid_per_domain(BinlogFileBatchIterator(log, file, first=first, end=position))
    is_hidden = unknown - found.keys() or (file.follows_gap and not begun and not found)
    return None if is_hidden else MariadbGtidPosition({**begun, **found})


async def _find_last_gtid_per_domain(walk: BinlogFileBatchIterator) -> dict[int, tuple[int, int]]:
    """Map each MariaDB replication domain to its last (server id, sequence number) in the part of a binlog file that
    `walk` covers.

    The last batch of each domain is read, because the GTID set in a batch's metadata does not show the order of
    different servers' transactions.
    """
    newest: dict[int, IndexedBatchMetadata] = {}
    while (row := await walk.next_batch_metadata()) is not None:
        newest |= dict.fromkeys(
            MariadbGtidPosition.from_gtid_set(decode_cached_gtid_set(row.batch_row.gtids)).last, row
        )
    found = {}
    for domain, row in newest.items():
        runs = (await walk.read_batch(row)).list_gtid_ranges_before(row.batch_row.packets)
        found[domain] = MariadbGtidPosition({}).after(runs).last[domain]
    return found
