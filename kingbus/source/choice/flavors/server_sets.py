"""The questions about a server's GTID sets whose answers depend on its flavor.

In all of them `executed` is what the relay has, `source` the relay's last session, and `position`
the relay's MariaDB position where that may not be the highest numbers of `executed`.
"""

from abc import ABC, abstractmethod
from typing import ClassVar, Final, TypeAlias

from kingbus.binlog.gtid import GtidSet
from kingbus.binlog.mariadb_gtid import Position
from kingbus.pb.command_pb2 import ReceiverSession
from kingbus.servers.server_info import SourceInfo, is_present
from kingbus.state.choice import written_by

Gtid: TypeAlias = tuple[bytes, str, int]

ENDS_MAX: Final = 12
"""The most transactions to compare. Each needs a separate dump, for which a server reads a file."""


def own_of(info: SourceInfo, gtids: GtidSet) -> GtidSet:
    """The transactions of a set that have the GTIDs under which this server writes."""
    found = written_by(info.server_uuid, gtids)
    return found.union(written_by(info.group_name, gtids)) if info.group_name else found


class ServerSets(ABC):
    """What one server has reported, to be compared with what the relay has."""

    errant_effect: ClassVar[str]
    """What replicas would do with the server's errant transactions, after "Replicas would"."""
    takes_empty_transactions: ClassVar[bool]
    """Whether committing empty transactions fills a hole in its set."""

    def __init__(self, info: SourceInfo) -> None:
        self.info = info

    # -- what only the relay has --------------------------------------------------------------

    @abstractmethod
    def lacking(
        self, executed: GtidSet, source: ReceiverSession | None, position: Position | None = None
    ) -> GtidSet:
        """What the relay has and the server lacks, by the test that it applies to a replica."""

    @abstractmethod
    def overlooked(self, executed: GtidSet, purged: GtidSet, domains: frozenset[int]) -> GtidSet:
        """What a new source lacks beyond `lacking`. `purged` is what the relay has no files of,
        and `domains` are those that the last source has not deleted.
        """

    @abstractmethod
    def is_past(
        self,
        lacks: GtidSet,
        executed: GtidSet,
        source: ReceiverSession | None,
        position: Position | None,
    ) -> bool:
        """Whether the server has all that came after `lacks`, so that it will never get them."""

    @abstractmethod
    def in_place_of(self, lacks: GtidSet, executed: GtidSet) -> GtidSet:
        """The server's other transactions, if it could not send them once it took `lacks`."""

    def lost_by(
        self, executed: GtidSet, source: ReceiverSession | None, position: Position | None = None
    ) -> GtidSet:
        """Transactions that the server lacks and can never get.

        That is what the current source wrote itself, by the GTIDs, and no longer has, and what any
        server has `_passed`. Another server with a gap may be a replica that is still filling it,
        and the relay does not pull from it before that. A server without any GTID was just reset,
        and its gtid_purged may still be set. A Galera node may lag another node that wrote under
        the same server id.
        """
        info = self.info
        if not info.gtid_executed or info.is_galera:
            return GtidSet()
        lost = self._passed(executed, position)
        if is_present(info, source):
            own = self._written(executed).subtract(info.gtid_executed)
            lost = lost.union(own.subtract(info.gtid_owned))
        return lost

    @abstractmethod
    def _passed(self, executed: GtidSet, position: Position | None) -> GtidSet:
        """What the server lacks, and whose numbers it has used for other transactions."""

    # -- what only the server has -------------------------------------------------------------

    @abstractmethod
    def never_received(self, executed: GtidSet) -> GtidSet:
        """What the server has and the relay lacks."""

    def has_written(self, executed: GtidSet) -> GtidSet:
        """What the server has written, or is committing, that the relay lacks."""
        waiting = self.info.gtid_owned.subtract(executed)
        return own_of(self.info, self.never_received(executed).union(waiting))

    @abstractmethod
    def purged_gap(
        self, executed: GtidSet, before_start: GtidSet | None = None, needed: GtidSet | None = None
    ) -> GtidSet:
        """What the server has purged and the relay lacks.

        `before_start` came before the relay's newest file; `needed` lacks what was given up.
        """

    @abstractmethod
    def gap_behind(self, executed: GtidSet) -> GtidSet:
        """What a differing source has written after everything that the relay ever sent out.

        Once that counts as purged, a replica with the old rows lacks it and is refused, while a
        rebuilt replica has it. Empty while the source lacks anything that the relay has, because
        then the two kinds of replicas cannot be told apart.
        """

    @abstractmethod
    def errant_in(self, before: GtidSet, suspects: GtidSet, executed: GtidSet) -> GtidSet:
        """The `suspects` among what the server has `before` the relay's last transaction."""

    # -- which transactions to compare --------------------------------------------------------

    @abstractmethod
    def has_in_files(self, gtid: Gtid) -> bool:
        """Whether the server has a transaction with this GTID and has not purged it."""

    def own_ends(self, executed: GtidSet) -> list[Gtid]:
        """The last transactions that the server wrote itself: one for each tag or domain."""
        ends = {(uuid, tag): last for uuid, tag, _, last in self._written(executed).runs()}
        return [(uuid, tag, last) for (uuid, tag), last in ends.items()][:ENDS_MAX]

    @abstractmethod
    def hiding_earlier(self, executed: GtidSet) -> list[Gtid]:
        """The server's transactions in the relay whose numbers may hide earlier, errant ones."""

    @abstractmethod
    def _written(self, executed: GtidSet) -> GtidSet:
        """The transactions in a set that the server wrote itself, by their GTIDs."""

    # -- names --------------------------------------------------------------------------------

    @property
    @abstractmethod
    def replica_uuid(self) -> str:
        """The uuid that the server gives when it replicates; "" if it gives none."""

    @abstractmethod
    def named(self, gtids: GtidSet) -> str:
        """Name some of the server's transactions in a message."""

    @abstractmethod
    def describe_gap(
        self, missing: GtidSet, executed: GtidSet, position: Position | None
    ) -> tuple[str, str]:
        """The words after "has purged transactions", and the argument for `accept-gap`."""
