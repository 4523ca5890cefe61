"""Tracks which transactions the relay received by binlog file and position, before the relay switched to GTID-based
replication.

That part of the binlog may contain transactions without GTIDs, so no GTID set shows whether a replica has them. The
part ends with a GTID in a file in which every transaction has a GTID (see `mode_change`). A replica that has all GTIDs
of the part has therefore read past the part, and only such a replica may use GTID auto-positioning.

The part's GTID set is stored among the source's settings, which are also archived. Each connection to the source passes
the set on to the next connection.
"""

from typing import Final

from kingbus.base.pb.command_pb2 import ReceiverSession
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.relay.state.restored_position import RESTORED_POSITION_KEY

PRE_GTID_MODE_GTIDS_KEY: Final = "gtids_by_position"


def gtids_by_position(source: ReceiverSession | None) -> GtidSet:
    """Return the GTIDs that the relay received while it replicated by binlog position, before it changed to GTID mode.

    The set is empty if the relay never changed its mode.
    """
    return GtidSet.parse(settings_for_next_connection(source).get(PRE_GTID_MODE_GTIDS_KEY, ""))


def settings_for_next_connection(source: ReceiverSession | None) -> dict[str, str]:
    """Return the stored settings that must be carried over when the relay reconnects to the source.

    These are the GTIDs that the relay received by binlog position before it switched to GTID auto-positioning, and the
    position of a restored MariaDB source.
    """
    if source is None:
        return {}
    keys = PRE_GTID_MODE_GTIDS_KEY, RESTORED_POSITION_KEY
    return {key: source.variables[key] for key in keys if key in source.variables}


def all_transactions_have_gtids(source: ReceiverSession | None) -> bool:
    """Return whether every transaction received so far, including over this connection to the source, is known to have
    a GTID.
    """
    return source is None or (source.mode != "position" and not settings_for_next_connection(source))
