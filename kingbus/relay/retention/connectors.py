"""Decides which remembered connector a dump belongs to. This module does no I/O.

A connector is any reader but a database server or a relay. Nothing that it sends is both stable and unique: addresses
and UUIDs change at a restart, and several connectors may have one default server id. So a dump continues the record of
an absent connector with its server id and user, and two dumps that run at the same time are two connectors.

A node does not know for certain who is attached to the others. Its dump therefore takes the likeliest record at once,
and gives it back if an earlier dump turns out to be still running under that name.
"""

from collections.abc import Container, Iterable
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from kingbus.relay.state.retention import ConnectorDump, OldestBinlogNeededByReplica

RANDOM_SERVER_ID_MIN: Final = 1 << 24
"""tap-mysql draws a 32-bit server id for each run unless it is given one. People choose smaller ids."""
CHECK_AFTER_SECONDS: Final = (0.6, 4.0)
"""When, after a dump has got its name, the node asks the others whether they use that name too."""
PROVISIONAL_SECONDS: Final = 10.0
"""How long a dump may still have to give its name back. A later report comes from a node that was frozen or cut off,
and that has yet to notice that the connector has moved.
"""
_NAMESAKE_MARK: Final = " #"


def list_lookup_keys(name: str, last: ConnectorDump | None) -> list[str]:
    """List the keys of a record. A connector that may own the record has one of them among its `lookup_keys`."""
    key = name.partition(_NAMESAKE_MARK)[0]
    return [key, last.uuid] if last is not None and last.uuid else [key]


@dataclass(slots=True, kw_only=True, eq=False)
class Connector:
    """A connector's dump at this node, and the `name` under which its files are kept.

    `first_name` is the name unless another connector has it. `released_name` is the one that versions up to 0.7.0 use.
    """

    dump: ConnectorDump
    first_name: str
    released_name: str
    name: str
    named_at: float | None = None
    """When `choose_name` was first asked, on a monotonic clock."""
    is_replaced: bool = False
    """Whether a newer dump with the same server id or UUID has ended this one."""
    checks_left: list[float] = field(default_factory=lambda: list(CHECK_AFTER_SECONDS))

    @property
    def lookup_keys(self) -> list[str]:
        return list_lookup_keys(self.first_name, self.dump) + list_lookup_keys(self.released_name, None)

    def take_due_check(self, now: float) -> bool:
        """Return whether it is time to ask the other nodes about the name, and count that check as made."""
        if self.named_at is None or not self.checks_left or now - self.named_at < self.checks_left[0]:
            return False
        del self.checks_left[0]
        return True

    def may_own(self, name: str, last: ConnectorDump | None) -> bool:
        """Return whether the record with this name and last dump may be this connector's."""
        if name == self.first_name or name.startswith(self.first_name + _NAMESAKE_MARK):
            return True
        if name == self.released_name:
            return last is None or last.user == self.dump.user
        return bool(self.dump.uuid) and last is not None and last.uuid == self.dump.uuid

    def has_run_beside(self, report: OldestBinlogNeededByReplica, *, now: float, delay: float) -> bool:
        """Return whether the reported dump still ran after this one had begun.

        The report may look up to `delay` seconds newer than it is.
        """
        if self.named_at is None or report.is_no_longer_tracked:
            return False
        return now - report.seen_seconds_ago - delay > self.named_at

    def must_give_back(self, report: OldestBinlogNeededByReplica, *, now: float, delay: float) -> bool:
        """Return whether a report about this dump's name shows that an earlier dump has the better right to it."""
        is_provisional = self.named_at is not None and now - self.named_at < PROVISIONAL_SECONDS
        is_earlier = report.last_dump is not None and report.last_dump.id < self.dump.id
        return is_provisional and is_earlier and self.has_run_beside(report, now=now, delay=delay)


class AttachedConnector(NamedTuple):
    """A connector that is reading `file` from this node."""

    connector: Connector
    host: str
    file: str


def choose_name(
    connector: Connector,
    records: Iterable[OldestBinlogNeededByReplica],
    *,
    in_use: Container[str],
    host: str,
    index: int,
) -> str:
    """Return the name of the likeliest of the connector's possible `records` that is not `in_use`, or a new name.

    `index` is where the file begins that the connector is reading.
    """

    def distance(record: OldestBinlogNeededByReplica) -> tuple[bool, bool, bool, int, float]:
        uuid = record.last_dump.uuid if record.last_dump else record.replica
        has_uuid = bool(uuid) and uuid == connector.dump.uuid
        # In doubt, take the nearest record, which leaves the older files to the connector that is still away.
        return (
            not has_uuid,
            record.host != host,
            record.index > index,
            abs(index - record.index),
            -record.seen_seconds_ago,
        )

    if free := [each for each in records if each.replica not in in_use]:
        return min(free, key=distance).replica
    if connector.first_name not in in_use:
        return connector.first_name
    return f"{connector.first_name}{_NAMESAKE_MARK}{connector.dump.id % (1 << 32):x}"
