"""Chooses the nodes' reserve. No I/O."""

import math
from collections.abc import Sequence
from typing import Final

from kingbus.base.inputs.units import format_size
from kingbus.setup.folder.site import SetupError
from kingbus.setup.prepare.survey import Server

_GB: Final = 1 << 30
RESERVE_MIN: Final = 4 * _GB
_ABSENCE_SECONDS: Final = 3 * 86400
"""How long a replica may be away: a weekend."""


def choose_reserve(primary: Server, servers: Sequence[Server], wanted: int | None) -> int:
    """Check the reserve `wanted`, or estimate one for three days. Raises SetupError.

    The estimate is never based on more than the primary's binary logs take today, because a node may share its disk
    with a server.
    """
    file_size = max(int(each.variables.get("max_binlog_size", _GB)) for each in servers)
    if wanted is not None:
        if wanted < 3 * file_size:
            raise SetupError(
                f"--reserve must be at least {format_size(3 * file_size)}, three times the servers' max_binlog_size"
            )
        return wanted
    covered = min(primary.uptime, primary.retention_seconds or math.inf)
    written = primary.binlog_bytes * _ABSENCE_SECONDS / max(covered, _ABSENCE_SECONDS)
    return math.ceil(max(RESERVE_MIN, 3 * file_size + written * 4 / 3) / _GB) * _GB
