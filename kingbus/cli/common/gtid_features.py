"""Refuses a command that needs GTIDs at a relay without them, before the command does anything else."""

from typing import TYPE_CHECKING

from kingbus.base.errors import KingbusError
from kingbus.base.gtid_texts import SWITCH_GTIDS_ON_HINT, describe_need_for_gtids

if TYPE_CHECKING:
    from kingbus.admin.api.client import AdminClient


def require_gtids(api: AdminClient, channel: str, feature: str, *, instead: str = "") -> None:
    """Raise KingbusError if the channel pulls by file and position. `instead` says what works without GTIDs."""
    if api.get_binlog_server_nodes(channel=channel).get("by_position"):
        hint = "; ".join(filter(None, [instead, SWITCH_GTIDS_ON_HINT]))
        raise KingbusError(describe_need_for_gtids(feature), hint=hint)
