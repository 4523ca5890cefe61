"""Remembers the GTID position of the backup from which a MariaDB source was restored.

That position is the source's `gtid_slave_pos`, and is in none of its binlog files. MariaDB serves a replica that stands
exactly there from the beginning of the domain, and so does the relay.

The position is stored among the source's variables, and does not count as purged. Otherwise a forgotten
`gtid_slave_pos` would lock out replicas that the source itself serves.
"""

from typing import Final

from kingbus.base.pb.command_pb2 import ReceiverSession
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition, split_domain_server_key

RESTORED_POSITION_KEY: Final = "restored_position"


def build_restored_variable(
    source: ReceiverSession | None, executed: GtidSet, applied: MariadbGtidPosition
) -> dict[str, str]:
    """Return the variable to store for a source whose `gtid_slave_pos` is `applied`.

    A stored GTID is kept if the relay's log (`executed`) begins right after it.
    """
    if not applied.last:
        return {}
    firsts = _first_sequences(executed)
    found = {
        domain: (server, sequence)
        for domain, (server, sequence) in applied.last.items()
        if firsts.get(domain) in {None, sequence + 1}
    }
    found |= position_before_log(source, executed).last
    return {RESTORED_POSITION_KEY: str(MariadbGtidPosition(found))} if found else {}


def position_before_log(source: ReceiverSession | None, executed: GtidSet) -> MariadbGtidPosition:
    """Return the stored GTIDs right after which their domains begin in the relay's log."""
    stored = "" if source is None else source.variables.get(RESTORED_POSITION_KEY, "")
    firsts = _first_sequences(executed) if stored else {}
    return MariadbGtidPosition(
        {
            domain: (server, sequence)
            for domain, (server, sequence) in MariadbGtidPosition.parse(stored).last.items()
            if firsts.get(domain) == sequence + 1
        }
    )


def _first_sequences(executed: GtidSet) -> dict[int, int]:
    firsts: dict[int, int] = {}
    for key, _, first, _ in executed.runs():
        domain = split_domain_server_key(key)[0]
        firsts[domain] = min(first, firsts.get(domain, first))
    return firsts
