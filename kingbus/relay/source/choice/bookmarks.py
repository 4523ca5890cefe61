"""Remembers places in a server's binary log, so that a comparison need not read a whole file.

A bookmark only says where to look, and is never evidence. The transaction is fetched and compared each time. If it is
not found from the bookmark, as after a reset, it is requested by its GTID.
"""

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, TypeAlias

from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.header import EventHeader
from kingbus.mysql.binlog.mariadb_gtid import MARIADB
from kingbus.mysql.protocol.versions import parse_server_version
from kingbus.mysql.servers.reader import ServerQueries
from kingbus.relay.source.choice.content import ComparableTransactionPrefix
from kingbus.relay.source.choice.flavors.server_sets import Gtid

ENDS_MAX: Final = 8
TRANSACTIONS_MAX: Final = 64
POSITION_MIN: Final = 1 << 20
"""Nearer to the start of a file, a bookmark saves nothing."""
_POSITION_MAX: Final = 0xFFFF_FFFF

BinlogPlace: TypeAlias = tuple[str, int]


@dataclass(frozen=True, slots=True, kw_only=True)
class Bookmark:
    """A position between two transactions."""

    file: str
    position: int
    last: Mapping[tuple[bytes, str], int]
    """By UUID and tag, the highest number that may lie before the position."""
    event: bytes = b""
    """The GTID event that was found here, if any."""
    preceding: GtidSet | None = None
    """What a dump by GTID showed before that event, or None if no such dump was read."""

    def is_at(self, gtid: Gtid) -> bool:
        return bool(self.event) and ComparableTransactionPrefix(event=self.event).gtid == gtid


class Bookmarks:
    """One server's bookmarks: where its binary log ended lately, and the fetched transactions."""

    def __init__(self) -> None:
        self._ends: deque[Bookmark] = deque(maxlen=ENDS_MAX)
        self._transactions: dict[Gtid, Bookmark] = {}

    def add_end(self, place: BinlogPlace, executed: GtidSet) -> None:
        """Record the end of the binary log. `executed` must have been read after `place`."""
        if all((each.file, each.position) != place for each in self._ends):
            self._ends.append(Bookmark(file=place[0], position=place[1], last=_last(executed)))

    def add_transaction(
        self, gtid: Gtid, place: BinlogPlace, executed: GtidSet, *, event: bytes, preceding: GtidSet | None
    ) -> None:
        """Record where a transaction begins, and forget the one that is unused the longest."""
        last = _last(executed) | {gtid[:2]: gtid[2] - 1}
        self._transactions.pop(gtid, None)
        self._transactions[gtid] = Bookmark(
            file=place[0], position=place[1], last=last, event=event, preceding=preceding
        )
        if len(self._transactions) > TRANSACTIONS_MAX:
            del self._transactions[next(iter(self._transactions))]

    def find(self, gtid: Gtid) -> Bookmark | None:
        """Return the nearest bookmark before a transaction, if it is worth using."""
        if exact := self._transactions.get(gtid):
            return exact
        earlier = [each for each in (*self._ends, *self._transactions.values()) if each.last.get(gtid[:2], 0) < gtid[2]]
        found = max(earlier, key=lambda e: (len(e.file), e.file, e.position), default=None)
        return found if found and POSITION_MIN <= found.position <= _POSITION_MAX else None

    def clear(self) -> None:
        self._ends.clear()
        self._transactions.clear()


def takes_bookmarks(version: str) -> bool:
    """Return whether bookmarks help. MariaDB 11.4 has its own index; MySQL 5.6 ignores them."""
    parsed = parse_server_version(version)
    return parsed.numbers < (11, 4) if parsed.is_mariadb else parsed.is_mysql_at_least(5, 7)


def query_binlog_end(server: ServerQueries, *, flavor: str) -> BinlogPlace | None:
    """Return where the server's binary log ends, or None if the account may not see it. Blocks."""
    if flavor == MARIADB:
        # These need no privilege, unlike SHOW MASTER STATUS.
        status = server.show_global_values("STATUS LIKE 'Binlog_snapshot%'")
        file = status.get("binlog_snapshot_file")
        return (file, int(status["binlog_snapshot_position"])) if file else None
    rows = server.run_first_accepted_statement("SHOW BINARY LOG STATUS", "SHOW MASTER STATUS")
    return (str(rows[0]["File"]), int(rows[0]["Position"])) if rows else None


def bookmark_at_source(stored: ComparableTransactionPrefix, file: str) -> Bookmark | None:
    """Return the place from which the source sent a transaction, if it is worth using."""
    header = EventHeader.decode(stored.event)
    mark = Bookmark(file=file, position=header.log_pos - header.size, last={}, event=stored.event)
    return mark if mark.position >= POSITION_MIN else None


def _last(gtids: GtidSet) -> dict[tuple[bytes, str], int]:
    return {(uuid, tag): last for uuid, tag, _, last in gtids.runs()}
