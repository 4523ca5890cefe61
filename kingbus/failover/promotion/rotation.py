"""Begins a new binlog file at the candidate, just before the relay switches to it.

A dump by GTIDs makes a server read its current file from the start, while no server takes writes.
"""

from contextlib import suppress
from typing import Final

from kingbus.failover.promotion.observations import PromotionObservations
from kingbus.mysql.servers.errors import ServerRefusedError
from kingbus.mysql.servers.reader import ServerQueries

SMALL_FILE_BYTES_MAX: Final = 8 << 20
"""A server reads a file of this size about as fast as it begins another."""


def rotate_large_binlog(candidate: ServerQueries, observed: PromotionObservations) -> None:
    """Close the candidate's binlog file if it is large. A refusal only costs time."""
    new = observed.new
    if new.missing_gtids(new.executed, had=observed.relay.executed):
        # The relay still needs this file or older ones, which a rotation may let expire.
        return
    with suppress(ServerRefusedError):
        status = candidate.ask(new.dialect.binlog_status_statement)
        if status and int(status[0]["Position"]) > SMALL_FILE_BYTES_MAX:
            candidate.ask("FLUSH NO_WRITE_TO_BINLOG BINARY LOGS")
