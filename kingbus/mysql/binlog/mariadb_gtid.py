"""Represents MariaDB GTIDs (`domain-server-sequence`) and GTID positions.

A MariaDB GTID is stored like a MySQL GTID: the packed domain and server id replace the server uuid, and the sequence
number is the transaction number.

A GTID position is the last GTID of each domain, and implies all earlier transactions of that domain from any server.
`MariadbGtidPosition` compares sequence numbers, which is exact only if they always rise. Without `gtid_strict_mode`
they may fall; the module `mariadb_order` and `MariadbSkippedGtids` handle that case.
"""

import re
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from struct import Struct
from typing import Final, Protocol, TypeAlias

from kingbus.base.errors import KingbusError

MARIADB: Final = "mariadb"
MYSQL: Final = "mysql"
"""The flavor name of a MySQL source, as opposed to `MARIADB`. A relay that has no flavor recorded assumes MySQL."""

GTID_SEQUENCE_NUMBER_MAX: Final = (1 << 63) - 2
"""The highest MariaDB GTID sequence number that kingbus accepts. It equals MySQL's limit for transaction numbers,
although MariaDB itself allows up to 2^64 - 1.
"""

_MARIADB_KEY_PREFIX: Final = b"MariaDB\0"
_MARIADB_KEY_STRUCT: Final = Struct(">8sII")
_GTID_PATTERN: Final = re.compile(r"(\d{1,10})-(\d{1,10})-(\d{1,20})")
_U32_MAX: Final = 0xFFFF_FFFF

GtidRangeTuple: TypeAlias = tuple[bytes, str, int, int]
"""A range of consecutive GTIDs as (server uuid, tag, first number, last number). For MariaDB, the packed domain and
server id take the place of the uuid.
"""


class MalformedGtidPositionError(KingbusError):
    """A text is not a valid MariaDB GTID position, such as `0-1-5,1-2-7`."""


def make_domain_server_key(domain: int, server: int) -> bytes:
    """Pack a MariaDB domain id and server id into 16 bytes, so that a `GtidSet` can store MariaDB GTIDs under this key
    in place of a MySQL server uuid.
    """
    return _MARIADB_KEY_STRUCT.pack(_MARIADB_KEY_PREFIX, domain, server)


def is_mariadb_domain_server_key(uuid: bytes) -> bool:
    """Return whether this 16-byte key of a GTID set is a packed MariaDB domain and server id, as opposed to a MySQL
    server uuid.
    """
    return uuid[:8] == _MARIADB_KEY_PREFIX and len(uuid) == _MARIADB_KEY_STRUCT.size


def split_domain_server_key(key: bytes) -> tuple[int, int]:
    """Unpack the MariaDB (domain id, server id) from the 16-byte key that a GTID set uses in place of a server uuid."""
    _, domain, server = _MARIADB_KEY_STRUCT.unpack(key)
    return domain, server


def parse_gtid(text: str) -> tuple[int, int, int] | None:
    """Parse a GTID like `0-1-5` into domain, server and sequence number; None if it is invalid."""
    found = _GTID_PATTERN.fullmatch(text)
    if found is None:
        return None
    domain, server, sequence = (int(number) for number in found.groups())
    if domain > _U32_MAX or server > _U32_MAX or not 0 < sequence <= GTID_SEQUENCE_NUMBER_MAX:
        return None
    return domain, server, sequence


class _HasGtidRanges(Protocol):
    """The methods of `gtid.GtidSet` that this module needs to iterate over a set's GTIDs. A Protocol avoids a circular
    import.
    """

    def uuids(self) -> Collection[bytes]: ...
    def runs(self) -> Iterable[GtidRangeTuple]: ...


@dataclass(frozen=True, slots=True)
class MariadbGtidPosition:
    """The last GTID of each domain: domain -> (server, sequence number)."""

    last: Mapping[int, tuple[int, int]]

    @classmethod
    def parse(cls, text: str) -> MariadbGtidPosition:
        """Parse a position like `0-1-5,1-2-7`. If a domain is repeated, the higher number counts.

        Raises MalformedGtidPositionError.
        """
        last: dict[int, tuple[int, int]] = {}
        for part in text.split(","):
            if not part.strip():
                continue
            gtid = parse_gtid(part.strip())
            if gtid is None:
                raise MalformedGtidPositionError(
                    f"{part.strip()[:60]!r} is not a GTID of the form domain-server-sequence"
                )
            domain, server, sequence = gtid
            if domain not in last or last[domain][1] < sequence:
                last[domain] = server, sequence
        return cls(last)

    @classmethod
    def from_gtid_set(cls, gtids: _HasGtidRanges) -> MariadbGtidPosition:
        """Return the position made of the highest GTID of each domain in a set."""
        last: dict[int, tuple[int, int]] = {}
        if not any(map(is_mariadb_domain_server_key, gtids.uuids())):
            # Return early for a MySQL GTID set: it has no MariaDB domains, and looping over its possibly very many
            # intervals would waste time.
            return cls(last)
        for key, _, _, sequence in gtids.runs():
            if not is_mariadb_domain_server_key(key):
                continue
            domain, server = split_domain_server_key(key)
            if domain not in last or last[domain][1] < sequence:
                last[domain] = server, sequence
        return cls(last)

    def after(self, runs: Iterable[GtidRangeTuple]) -> MariadbGtidPosition:
        """Return the MariaDB GTID position that results from applying the GTID ranges `runs` after this position. The
        ranges must be in binlog order.
        """
        last = dict(self.last)
        for key, _, _, sequence in runs:
            if is_mariadb_domain_server_key(key):
                domain, server = split_domain_server_key(key)
                last[domain] = server, sequence
        return MariadbGtidPosition(last)

    def __str__(self) -> str:
        return ",".join(f"{domain}-{server}-{sequence}" for domain, (server, sequence) in sorted(self.last.items()))

    def sequence_in_domain(self, uuid: bytes) -> int:
        """Return this GTID position's sequence number in the MariaDB domain that `uuid`, a key from
        `make_domain_server_key`, belongs to. Return 0 for an unknown domain or a MySQL uuid.
        """
        if not is_mariadb_domain_server_key(uuid):
            return 0
        return self.last.get(split_domain_server_key(uuid)[0], (0, 0))[1]

    def is_at_or_past(self, other: MariadbGtidPosition) -> bool:
        """Return whether this position is at or past `other` in every domain."""
        return all(self.last.get(domain, (0, 0))[1] >= sequence for domain, (_, sequence) in other.last.items())

    def domains_ahead_of(self, other: MariadbGtidPosition) -> MariadbGtidPosition:
        """Return the part of this position for the domains in which it is ahead of `other`."""
        return MariadbGtidPosition(
            {domain: end for domain, end in self.last.items() if other.last.get(domain, (0, 0))[1] < end[1]}
        )

    # The following methods mirror those of `GtidSet`, so that the code that sends events to replicas can treat a
    # MariaDB GTID position like a MySQL GTID set.

    def contains(self, gtids: _HasGtidRanges) -> bool:
        """Return whether all GTIDs of a set are at or before this position."""
        return all(last <= self.sequence_in_domain(uuid) for uuid, _, _, last in gtids.runs())

    def meets(self, gtids: _HasGtidRanges) -> bool:
        """Return whether any GTID of a set is at or before this position."""
        return any(first <= self.sequence_in_domain(uuid) for uuid, _, first, _ in gtids.runs())

    def contains_gtid(self, uuid: bytes, _tag: str, number: int) -> bool:
        return number <= self.sequence_in_domain(uuid)

    def overlaps_range(self, uuid: bytes, _tag: str, first: int, _last: int) -> bool:
        """Return whether this MariaDB GTID position includes any transaction of a GTID range, which is the case if the
        range's `first` sequence number is at or below the position in the same domain.
        """
        return first <= self.sequence_in_domain(uuid)


class MariadbPositionTracker:
    """While a binlog is read in order, tracks for each MariaDB replication domain whether a target GTID position has
    been reached.

    As in MariaDB's `send_event_to_slave`, a domain reaches its target only at a transaction with the target's server id
    and at least its sequence number. The sequence numbers of other servers do not count.
    """

    __slots__ = ("_ends", "ahead")

    def __init__(self, position: MariadbGtidPosition) -> None:
        self.ahead = dict(position.last)
        """The MariaDB replication domains whose target GTID has not been read from the binlog yet, each mapped to that
        GTID's (server id, sequence number).
        """
        # For each MariaDB domain and server id, this holds the last sequence number that the binlog has before the
        # target GTID position.
        self._ends: dict[bytes, int] = {}

    def last_sequence_before_target(self, key: bytes) -> int:
        """Return the highest sequence number of the MariaDB domain and server `key` that lies at or before the target
        GTID position.

        Until the binlog reader has reached the target in that domain, every number counts as earlier, so
        `GTID_SEQUENCE_NUMBER_MAX` is returned.
        """
        if is_mariadb_domain_server_key(key) and split_domain_server_key(key)[0] in self.ahead:
            return GTID_SEQUENCE_NUMBER_MAX
        return self._ends.get(key, 0)

    def is_target_reached_in(self, gtids: _HasGtidRanges) -> bool:
        """Return whether the transactions in `gtids` reach the target GTID of any MariaDB domain in which the binlog
        reader has not reached its target yet.
        """
        return bool(self.ahead) and any(self._domain_reached_by_range(run) is not None for run in gtids.runs())

    def _domain_reached_by_range(self, run: GtidRangeTuple) -> int | None:
        if not is_mariadb_domain_server_key(run[0]):
            return None
        domain, server = split_domain_server_key(run[0])
        target = self.ahead.get(domain)
        return domain if target is not None and target[0] == server and target[1] <= run[3] else None

    def advance_over_transactions(self, runs: Iterable[GtidRangeTuple]) -> None:
        """Record that the binlog reader has passed these GTID ranges, and note each MariaDB domain whose target GTID
        they reach. The ranges must be in binlog order.
        """
        for run in runs:
            key, _, _, last = run
            if (domain := self._domain_reached_by_range(run)) is not None:
                self._ends[key] = self.ahead.pop(domain)[1]
            elif is_mariadb_domain_server_key(key) and split_domain_server_key(key)[0] in self.ahead:
                self._ends[key] = last

    def advance_to_file_start(self, before: _HasGtidRanges, position: MariadbGtidPosition) -> None:
        """Record that the binlog reader has arrived at the start of a file. `before` and `position` are the GTID set
        and the MariaDB GTID position that precede the file.

        The reader may not have seen all of those transactions: it may have started at this file, or an operator may
        have accepted that some are missing.
        """
        runs = list(before.runs()) if self.ahead else []
        for run in runs:
            if (domain := self._domain_reached_by_range(run)) is None:
                continue
            target = self.ahead.pop(domain)
            self._ends[run[0]] = target[1]
            if position.last.get(domain) == target:
                self._ends |= {key: end for key, _, _, end in runs if split_domain_server_key(key)[0] == domain}


class _GtidSetQueries(Protocol):
    """The methods of `gtid.GtidSet` that `MariadbSkippedGtids` calls."""

    def contains_range(self, uuid: bytes, tag: str, first: int, last: int) -> bool: ...
    def overlaps_range(self, uuid: bytes, tag: str, first: int, last: int) -> bool: ...


class MariadbSkippedGtids:
    """Decides which transactions are not sent to a MariaDB replica: everything up to the replica's GTID position
    (`had`), and everything after its START SLAVE UNTIL position (`until`).

    If `until` is given, a domain that it does not name is skipped completely. The answers are valid only for
    transactions that were already passed to `read` of both trackers, or that contain neither position (see
    `is_target_reached_in`).
    """

    __slots__ = ("given_up", "had", "places", "until")

    def __init__(self, had: MariadbGtidPosition, until: MariadbGtidPosition | None = None) -> None:
        self.given_up: _GtidSetQueries | None = None
        """The transactions that an operator declared lost with `kingbus source give-up`. They are never sent to the
        replica, whatever its GTID position.
        """
        self.had = MariadbPositionTracker(had)
        self.until = None if until is None else MariadbPositionTracker(until)
        self.places = (self.had,) if self.until is None else (self.had, self.until)

    def _last_sequence_to_send(self, uuid: bytes) -> int:
        return GTID_SEQUENCE_NUMBER_MAX if self.until is None else self.until.last_sequence_before_target(uuid)

    def _skips_whole_range(self, uuid: bytes, first: int, last: int) -> bool:
        if self.given_up is not None and self.given_up.contains_range(uuid, "", first, last):
            return True
        return last <= self.had.last_sequence_before_target(uuid) or first > self._last_sequence_to_send(uuid)

    def contains(self, gtids: _HasGtidRanges) -> bool:
        return all(self._skips_whole_range(uuid, first, last) for uuid, _, first, last in gtids.runs())

    def meets(self, gtids: _HasGtidRanges) -> bool:
        return any(self.overlaps_range(uuid, tag, first, last) for uuid, tag, first, last in gtids.runs())

    def contains_gtid(self, uuid: bytes, _tag: str, number: int) -> bool:
        return self._skips_whole_range(uuid, number, number)

    def overlaps_range(self, uuid: bytes, _tag: str, first: int, last: int) -> bool:
        if self.given_up is not None and self.given_up.overlaps_range(uuid, "", first, last):
            return True
        return first <= self.had.last_sequence_before_target(uuid) or last > self._last_sequence_to_send(uuid)
